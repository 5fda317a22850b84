package backup

import (
	"errors"
	"os"
	"testing"

	"github.com/holdfast-db/holdfast/internal/archive"
	"github.com/holdfast-db/holdfast/internal/archive/restore"
)

func TestVerifyLeavesSpaceForPostgres(t *testing.T) {
	s, scratch := &Service{Options: Options{DataDir: t.TempDir()}}, t.TempDir()
	catalog := &archive.Catalog{Backups: []archive.Backup{{ID: "huge", Info: archive.Info{Size: 1 << 60}}}}
	if _, err := s.verify(t.Context(), nil, catalog, scratch, "huge", nil); !errors.Is(err, restore.ErrNoSpace) {
		t.Errorf("got %v, want a refusal before the archive is read", err)
	}
	if left, _ := os.ReadDir(scratch); len(left) > 0 {
		t.Errorf("left behind: %v", left)
	}
}
