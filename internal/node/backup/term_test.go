package backup

import (
	"errors"
	"io/fs"
	"testing"
)

func TestFlushFailsWhileTheArchiveCannotBeOpened(t *testing.T) {
	broken := &term{ctx: t.Context(), startErr: fs.ErrPermission}
	if err := broken.flush(t.Context()); !errors.Is(err, fs.ErrPermission) {
		t.Errorf("got %v, want the reason why nothing is archived", err)
	}
}
