package backup

import (
	"errors"
	"io/fs"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/postgres/xlog"
)

func TestFlushFailsWhileTheArchiveCannotBeOpened(t *testing.T) {
	broken := &term{ctx: t.Context(), startErr: fs.ErrPermission}
	if err := broken.flush(t.Context()); !errors.Is(err, fs.ErrPermission) {
		t.Errorf("got %v, want the reason why nothing is archived", err)
	}
}

// The primary writes one byte a second, and the standbys take half of that.
func TestWaitForSlowStandbysIsNeverUnderstated(t *testing.T) {
	var x source
	at := func(second xlog.LSN) time.Time { return time.Unix(1000+int64(second), 0) }
	for now := range xlog.LSN(100) {
		durable := now / 2
		x.wait.observe(now, durable, at(now))
		if since := x.WaitingSince(); now > 0 && (since.IsZero() || since.After(at(durable)) || since.Before(at(durable/2))) {
			t.Fatalf("at %d the quorum holds %d, but WAL waits since %v", now, durable, since)
		}
	}
	x.wait.observe(100, 100, at(101))
	if !x.WaitingSince().IsZero() {
		t.Error("WAL waits after the standbys have caught up")
	}
}
