package backup

import (
	"strings"
	"testing"

	"github.com/holdfast-db/holdfast/internal/archive"
	"github.com/holdfast-db/holdfast/internal/config"
)

// The manual lets operators empty the archive from before a major upgrade.
func TestEmptiedArchiveWithASuccessorIsInUse(t *testing.T) {
	c := &config.Node{Cluster: "shop"}
	c.Archive.URL = "file://" + t.TempDir()
	if err := CheckUnused(t.Context(), c); err != nil {
		t.Fatalf("an empty archive: %v", err)
	}
	a, err := archive.Open(t.Context(), ArchiveOptions(c.Archive), c.Cluster)
	if err == nil {
		err = a.SetSuccessor(t.Context(), "shop-pg18")
	}
	if err != nil {
		t.Fatal(err)
	}
	if err := CheckUnused(t.Context(), c); err == nil || !strings.Contains(err.Error(), "shop-pg18 holds the backups") {
		t.Errorf("got %v, want a refusal that names the successor", err)
	}
}
