package measure

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/testutil/pgtest"
)

// TestBaseBackupMeanwhile: measuring in the data directory, as another user too, spoils no backup.
func TestBaseBackupMeanwhile(t *testing.T) {
	t.Parallel()
	s := pgtest.Start(t)
	data := s.Data
	ctx, cancel := context.WithCancel(context.Background())
	begun, done := make(chan struct{}), make(chan error, 1)
	go func() {
		_, err := Disk(ctx, data, time.Now(), Options{For: time.Minute, Steps: []Step{walStep}, Progress: func(int, int, Step) { close(begun) }})
		done <- err
	}()
	<-begun
	if found, _ := filepath.Glob(filepath.Join(data, "*holdfast*")); len(found) != 1 {
		t.Errorf("measures in %q", found)
	}
	copied := filepath.Join(s.Socket, "copy")
	if out, err := s.Command(t.Context(), "pg_basebackup", "-h", s.Socket, "-U", s.User, "-D", copied, "-c", "fast", "-X", "stream").CombinedOutput(); err != nil {
		t.Errorf("pg_basebackup: %v\n%s", err, out)
	}
	if _, err := os.Stat(filepath.Join(copied, "PG_VERSION")); err != nil {
		t.Error(err)
	}
	if found, _ := filepath.Glob(filepath.Join(copied, "*holdfast*")); len(found) > 0 {
		t.Errorf("the copy has %q", found)
	}
	cancel()
	if err := <-done; !errors.Is(err, context.Canceled) {
		t.Errorf("the measurement did not last until the backup had ended: %v", err)
	}
}
