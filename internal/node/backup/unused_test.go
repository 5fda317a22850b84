package backup

import (
	"errors"
	"strings"
	"testing"

	"github.com/holdfast-db/holdfast/internal/archive"
	"github.com/holdfast-db/holdfast/internal/config"
)

// The manual lets operators empty the archive from before a major upgrade.
func TestEmptiedArchiveWithASuccessorIsInUse(t *testing.T) {
	c := &config.Node{Cluster: "shop"}
	c.Archive.URL = "file://" + t.TempDir()
	if err := CheckUnused(t.Context(), c, 0); err != nil {
		t.Fatalf("an empty archive: %v", err)
	}
	a, err := archive.Open(t.Context(), archiveOptions(c.Archive), c.Cluster)
	if err == nil {
		err = a.SetSuccessor(t.Context(), "shop-pg18")
	}
	if err != nil {
		t.Fatal(err)
	}
	if err := CheckUnused(t.Context(), c, 0); err == nil || !strings.Contains(err.Error(), "shop-pg18 holds the backups") {
		t.Errorf("got %v, want a refusal that names the successor", err)
	}
}

func TestOnlyAnAdoptedServerContinuesAnArchive(t *testing.T) {
	for _, x := range []struct {
		owner   string
		adopted uint64
		used    bool
	}{{"", 7, false}, {"", 8, true}, {"", 0, true}, {"another CA", 7, true}, {"another CA", 0, true}} {
		written, missing := &config.Node{Cluster: "shop"}, "file://"+t.TempDir()+"/missing"
		written.Archive.URL = "file://" + t.TempDir()
		a, err := archive.Open(t.Context(), archiveOptions(written.Archive), "shop")
		if err == nil {
			_, err = a.Claim(t.Context(), archive.Identity{SystemID: 7, SegmentSize: 16 << 20, Owner: x.owner})
		}
		if err != nil {
			t.Fatal(err)
		}
		copied := &config.Node{Cluster: "shop"}
		copied.Archive.URL, copied.Archive.CopyTo.URL = missing, written.Archive.URL
		for _, c := range []*config.Node{written, copied} {
			if err := CheckUnused(t.Context(), c, x.adopted); errors.As(err, new(*UsedError)) != x.used || !x.used && err != nil {
				t.Errorf("%+v: %v", x, err)
			}
		}
	}
}
