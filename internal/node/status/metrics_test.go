package status

import (
	"bytes"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/holdfast-db/holdfast/internal/alarm"
	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/node/observe"
	"github.com/holdfast-db/holdfast/internal/node/process"
	"github.com/holdfast-db/holdfast/internal/node/proxyhub"
	"github.com/holdfast-db/holdfast/internal/node/store"
)

func TestAlarmReachesMetricsAndLog(t *testing.T) {
	var log bytes.Buffer
	p := &process.Process{Config: &config.Node{Cluster: "c", Node: "n", State: t.TempDir()}, Alarms: alarm.NewBoard(slog.New(slog.NewTextHandler(&log, nil)))}
	a := &Reporter{proc: p, store: &store.Store{}, obs: observe.New("n", p.Config.State, p.Alarms, nil), sources: Sources{Proxies: proxyhub.New(nil, nil, nil), PendingEdits: func() (bool, []string) { return false, nil },
		Certificates: func() []api.Certificate { return nil }, Flushing: func() bool { return false }, RecoveryAbandoned: func() string { return "" },
		Restored: func() *api.RestoredCopy { return nil }, Undone: func() *api.Undone { return nil }}}
	for _, step := range []struct{ text, value string }{{"", "0"}, {"first", "1"}, {"second", "1"}, {"", "0"}} {
		a.proc.Alarms.Set(alarm.HookFailed, step.text)
		if got := a.Local().Alarms["hook-failed"]; got != step.text {
			t.Errorf("status shows %q, want %q", got, step.text)
		}
		w := httptest.NewRecorder()
		a.MetricsHandler().ServeHTTP(w, httptest.NewRequestWithContext(t.Context(), http.MethodGet, "/metrics", nil))
		if want := `holdfast_alarm{cluster="c",kind="hook-failed",node="n"} ` + step.value; !strings.Contains(w.Body.String(), want) {
			t.Errorf("no %s in\n%s", want, w.Body)
		}
	}
	if strings.Count(log.String(), "\n") != 2 {
		t.Errorf("want one line for raising and one for clearing:\n%s", &log)
	}
}
