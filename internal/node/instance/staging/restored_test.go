package staging

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/node/instance/restored"
)

// The kubelet evicts pods below 15 % free. The disk is a tmpfs of 1400 MB, of which 20 % are 280 MB.
func TestCopyLeavesAPodItsReserve(t *testing.T) {
	sa := newArea(t)
	disk := filepath.Dir(sa.DataDir)
	if err := unix.Mount("tmpfs", disk, "tmpfs", 0, "size=1400m"); err != nil {
		t.Skip("needs to mount a small disk:", err)
	}
	t.Cleanup(func() { _ = unix.Unmount(disk, unix.MNT_DETACH) })
	makeData(t, sa, "", "1")
	if err := errors.Join(os.Mkdir(sa.DataDir+"/pg_wal", 0o700), os.Mkdir(sa.DataDir+"/pg_tblspc", 0o700)); err != nil {
		t.Fatal(err)
	}
	errBegun := errors.New("the restore has begun")
	plan := restored.Plan{BackupBytes: 1040 << 20, Fill: func(context.Context, string, string, map[string]string) (api.RestoredCopy, error) {
		return api.RestoredCopy{}, errBegun
	}}
	if err := sa.Restore(t.Context(), plan); !errors.Is(err, errBegun) {
		t.Errorf("on a host: %v", err)
	}
	sa.InPod = true
	if err := sa.Restore(t.Context(), plan); !errors.Is(err, restored.ErrNoSpace) {
		t.Errorf("in a pod: %v", err)
	}
}
