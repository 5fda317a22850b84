package backup

import (
	"errors"
	"testing"

	"github.com/holdfast-db/holdfast/internal/archive/archiveapi"
	"github.com/holdfast-db/holdfast/internal/node/api"
)

func TestCatchUpNeedsThePrimarysWord(t *testing.T) {
	const url = "file:///archive/orders"
	if err := vouchesFor(api.ArchiveStatus{URL: url, StoredLSN: 100}, url, 100); err != nil {
		t.Error(err)
	}
	if err := vouchesFor(api.ArchiveStatus{URL: url}, url, 100); err == nil || errors.Is(err, ErrNotInArchive) {
		t.Errorf("a new primary, which will know soon: %v", err)
	}
	for name, primary := range map[string]api.ArchiveStatus{
		"another archive": {URL: url + "2", StoredLSN: 100},
		"diverged":        {URL: url, StoredLSN: 100, SharedArchiveStatus: api.SharedArchiveStatus{Diverged: &archiveapi.Divergence{}}},
	} {
		if err := vouchesFor(primary, url, 100); !errors.Is(err, ErrNotInArchive) {
			t.Errorf("%s: %v", name, err)
		}
	}
}
