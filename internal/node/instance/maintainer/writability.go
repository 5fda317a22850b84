package maintainer

import (
	"context"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/alarm"
	"github.com/holdfast-db/holdfast/internal/node/instance/session"
	"github.com/holdfast-db/holdfast/internal/node/instance/wraparound"
	"github.com/holdfast-db/holdfast/internal/postgres/extension"
	"github.com/holdfast-db/holdfast/internal/postgres/pgsession"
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
	preloads  bool // a library can vanish without a reload
}

// sessionSettingsSQL asks the files, because the agent's sessions override these settings.
const sessionSettingsSQL = `SELECT coalesce((SELECT sourcefile FROM pg_file_settings
		WHERE lower(name) = 'default_transaction_read_only' AND applied AND setting ~* '^(on|t|y|1)' ORDER BY seqno DESC LIMIT 1), ''),
	EXISTS (SELECT FROM pg_file_settings WHERE lower(name) IN ('session_preload_libraries', 'local_preload_libraries') AND applied AND setting <> '')`

// check runs in each round of the maintainer. After an error the alarms stay as they were.
func (w *writability) check(ctx context.Context, conn *pgx.Conn, primary bool, loadedAt time.Time) error {
	changed := !loadedAt.Equal(w.loadedAt) || primary != w.primary
	due := time.Since(w.checkedAt) >= writabilityInterval
	if changed || w.noLogins || w.preloads && due {
		if err := w.checkSettings(ctx, conn, primary); err != nil {
			return err
		}
	}
	text := ""
	if !changed && !w.alarmed && !due {
		return nil
	} else if primary {
		var err error
		if text, err = wraparound.Check(ctx, conn); err != nil {
			return err
		}
	}
	w.board.Set(alarm.Wraparound, text)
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
	w.board.Set(alarm.ReadOnly, readOnly)
	w.board.Set(alarm.LoginsFail, noLogins)
	w.noLogins, w.preloads = noLogins != "", preloads
	return nil
}

// tryPreloads starts a session with the libraries that clients' sessions load, and says if that fails.
func tryPreloads(ctx context.Context, like *pgx.Conn) string {
	cfg := like.Config()
	delete(cfg.RuntimeParams, "session_preload_libraries")
	delete(cfg.RuntimeParams, "local_preload_libraries")
	c, err := pgsession.Open(ctx, cfg)
	if err == nil {
		session.Close(c)
	}
	if why := extension.LoadError(err); why != "" {
		return "no client can log in, because a library in session_preload_libraries or local_preload_libraries does not load: " + why
	}
	return ""
}
