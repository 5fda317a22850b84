package backup

import (
	"errors"
	"os"
	"testing"

	"github.com/holdfast-db/holdfast/internal/archive"
	"github.com/holdfast-db/holdfast/internal/archive/restore"
	"github.com/holdfast-db/holdfast/internal/config"
)

func TestVerifyLeavesSpaceForPostgres(t *testing.T) {
	s, scratch := &Service{Options: Options{DataDir: t.TempDir()}}, t.TempDir()
	catalog := &archive.Catalog{Backups: []archive.Backup{{ID: "huge", Info: archive.Info{Size: 1 << 60}}}}
	if _, err := s.verify(t.Context(), archive.Options{}, catalog, scratch, "huge", nil); !errors.Is(err, restore.ErrNoSpace) {
		t.Errorf("got %v, want a refusal before the archive is read", err)
	}
	if left, _ := os.ReadDir(scratch); len(left) > 0 {
		t.Errorf("left behind: %v", left)
	}
}

func TestVerifyStaysAboveTheKubeletsThreshold(t *testing.T) {
	const size = 100 << 30
	if host, pod := scratchReserve(size, false), scratchReserve(size, true); host != size/20 || pod <= size*15/100 {
		t.Errorf("%d GB stay free on a host, and %d GB in a pod", host>>30, pod>>30)
	}
	s := &Service{Options: Options{DataDir: "/proc", InPod: true}} // the data is on another file system
	catalog := &archive.Catalog{Backups: []archive.Backup{{ID: "huge", Info: archive.Info{Size: 1 << 60}}}}
	if _, err := s.verify(t.Context(), archive.Options{}, catalog, t.TempDir(), "huge", nil); !errors.Is(err, restore.ErrNoSpace) {
		t.Errorf("got %v, want a refusal", err)
	}
}

func TestCheckNeedsTheDirectoryOfAScheduledVerification(t *testing.T) {
	dir := t.TempDir()
	for scratch, want := range map[string]bool{dir: true, dir + "/missing": false} {
		c := &config.Node{Cluster: "shop", Archive: config.Archive{VerifyEvery: "7d", VerifyDir: scratch}}
		c.Archive.URL = "file://" + dir
		if err := Check(t.Context(), c, "owner", 0); (err == nil) != want {
			t.Errorf("%s: %v", scratch, err)
		}
	}
}
