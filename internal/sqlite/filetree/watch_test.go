package filetree

import (
	"testing"

	"golang.org/x/sys/unix"
)

func TestProbeOfInotifyLeavesNoEvent(t *testing.T) {
	w := newWatcher(t.TempDir())
	t.Cleanup(func() { _ = unix.Close(w.inotify) })
	if n, _ := unix.Read(w.inotify, w.buffer); w.gap != nil || n > 0 {
		t.Errorf("the gap is %v, and %d bytes of events are left", w.gap, n)
	}
}
