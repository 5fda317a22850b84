package instance

import (
	"context"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/node/alarm"
	"github.com/holdfast-db/holdfast/internal/node/instance/wraparound"
)

var (
	alarmWraparound = alarm.Define("wraparound")
	// AlarmReadOnly is raised on a primary whose configuration makes transactions read-only.
	AlarmReadOnly = alarm.Define("read-only")
)

const writabilityInterval = 15 * time.Second

// writability raises the alarms about a primary whose clients cannot write, now or soon.
type writability struct {
	board *alarm.Board

	checkedAt time.Time
	loadedAt  time.Time // of the configuration at that check
	alarmed   bool
}

// readOnlySQL asks the files, because the agent's sessions override the setting.
const readOnlySQL = `SELECT coalesce((SELECT sourcefile FROM pg_file_settings
	WHERE lower(name) = 'default_transaction_read_only' AND applied AND setting ~* '^(on|t|y|1)' ORDER BY seqno DESC LIMIT 1), '')`

// check runs in each round of the maintainer. After an error the alarms stay as they were.
func (w *writability) check(ctx context.Context, conn *pgx.Conn, primary bool, loadedAt time.Time) error {
	if !primary { // the next primary checks in its first round
		*w = writability{board: w.board}
		w.board.Set(alarmWraparound, "")
		w.board.Set(AlarmReadOnly, "")
		return nil
	}
	if !loadedAt.Equal(w.loadedAt) {
		var file, text string
		if err := conn.QueryRow(ctx, readOnlySQL).Scan(&file); err != nil {
			return err
		}
		if file != "" {
			text = "default_transaction_read_only is on in " + file + ", so clients cannot write, and connection strings with target_session_attrs=read-write find no server"
		}
		w.board.Set(AlarmReadOnly, text)
	} else if !w.alarmed && time.Since(w.checkedAt) < writabilityInterval {
		return nil
	}
	text, err := wraparound.Check(ctx, conn)
	if err != nil {
		return err
	}
	w.board.Set(alarmWraparound, text)
	w.checkedAt, w.loadedAt, w.alarmed = time.Now(), loadedAt, text != ""
	return nil
}
