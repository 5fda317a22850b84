package instance

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/holdfast-db/holdfast/internal/node/alarm"
	"github.com/holdfast-db/holdfast/internal/node/instance/wraparound"
)

var (
	alarmWraparound = alarm.Define("wraparound")
	// AlarmReadOnly is raised on a member whose configuration makes transactions read-only.
	AlarmReadOnly = alarm.Define("read-only")
	// AlarmLoginsFail is raised on a member whose configuration makes every client's login fail.
	AlarmLoginsFail = alarm.Define("logins-fail")
)

const writabilityInterval = 15 * time.Second

// writability raises the alarms about a member whose clients cannot write: now, soon, or once it
// is the primary.
type writability struct {
	board *alarm.Board

	checkedAt time.Time
	loadedAt  time.Time // of the configuration at that check
	primary   bool
	alarmed   bool
	noLogins  bool
}

// sessionSettingsSQL asks the files, because the agent's sessions override these settings.
const sessionSettingsSQL = `SELECT coalesce((SELECT sourcefile FROM pg_file_settings
		WHERE lower(name) = 'default_transaction_read_only' AND applied AND setting ~* '^(on|t|y|1)' ORDER BY seqno DESC LIMIT 1), ''),
	EXISTS (SELECT FROM pg_file_settings WHERE lower(name) IN ('session_preload_libraries', 'local_preload_libraries') AND applied AND setting <> '')`

// check runs in each round of the maintainer. After an error the alarms stay as they were.
func (w *writability) check(ctx context.Context, conn *pgx.Conn, primary bool, loadedAt time.Time) error {
	changed := !loadedAt.Equal(w.loadedAt) || primary != w.primary
	if changed || w.noLogins {
		if err := w.checkSettings(ctx, conn, primary); err != nil {
			return err
		}
	}
	text := ""
	if primary && !changed && !w.alarmed && time.Since(w.checkedAt) < writabilityInterval {
		return nil
	} else if primary {
		var err error
		if text, err = wraparound.Check(ctx, conn); err != nil {
			return err
		}
	}
	w.board.Set(alarmWraparound, text)
	w.checkedAt, w.loadedAt, w.primary, w.alarmed = time.Now(), loadedAt, primary, text != ""
	return nil
}

func (w *writability) checkSettings(ctx context.Context, conn *pgx.Conn, primary bool) error {
	var file, readOnly, noLogins string
	var preloads bool
	if err := conn.QueryRow(ctx, sessionSettingsSQL).Scan(&file, &preloads); err != nil {
		return err
	}
	if file != "" && primary {
		readOnly = "default_transaction_read_only is on in " + file + ", so clients cannot write, and connection strings with target_session_attrs=read-write find no server"
	} else if file != "" {
		readOnly = "default_transaction_read_only is on in " + file + ", so clients could not write after a failover to this member"
	}
	if preloads {
		noLogins = tryPreloads(ctx, conn)
	}
	w.board.Set(AlarmReadOnly, readOnly)
	w.board.Set(AlarmLoginsFail, noLogins)
	w.noLogins = noLogins != ""
	return nil
}

// tryPreloads starts a session with the libraries that clients' sessions load, and says if that fails.
func tryPreloads(ctx context.Context, like *pgx.Conn) string {
	cfg := like.Config()
	delete(cfg.RuntimeParams, "session_preload_libraries")
	delete(cfg.RuntimeParams, "local_preload_libraries")
	c, err := pgx.ConnectConfig(ctx, cfg)
	if err == nil {
		closeConn(c)
	}
	if refusal, ok := errors.AsType[*pgconn.PgError](err); ok && slices.Contains([]string{"58P01", "XX000", "42501", "55000"}, refusal.Code) {
		return "no client can log in, because a library in session_preload_libraries or local_preload_libraries does not load: " + refusal.Message
	}
	return ""
}
