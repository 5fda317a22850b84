package maintainer

import (
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/holdfast-db/holdfast/internal/alarm"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgenv"
	"github.com/holdfast-db/holdfast/internal/node/instance/session"
)

func TestAlarmNeedsLastingRefusals(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		board := alarm.NewBoard(slog.New(slog.DiscardHandler))
		mt := &Maintainer{Env: pgenv.New(t.Context(), pgenv.Config{Alarms: board}, pgenv.User{}, nil)}
		alarmAfter := func(err error, d time.Duration) string {
			mt.report(err)
			time.Sleep(d)
			mt.report(err)
			return board.Active()[alarm.AgentSQL]
		}
		if text := alarmAfter(&pgconn.PgError{Code: session.CannotConnectNow}, time.Minute); text != "" {
			t.Errorf("a server that is starting raises %q", text)
		}
		locked := &pgconn.PgError{Code: "28000"}
		if text := alarmAfter(locked, time.Second); text != "" {
			t.Errorf("a short refusal raises %q", text)
		}
		if text := alarmAfter(locked, sqlAlarmAfter); !strings.Contains(text, "holdfast restart") {
			t.Errorf("a lasting lockout raises %q", text)
		}
		if text := alarmAfter(nil, 0); text != "" {
			t.Errorf("after a good round the alarm is %q", text)
		}
	})
}
