package backup

import (
	"testing"

	"github.com/holdfast-db/holdfast/internal/archive"
	"github.com/holdfast-db/holdfast/internal/config"
)

func TestFromArchiveFollowsAMajorUpgrade(t *testing.T) {
	var o archive.Options
	o.URL = "file://" + t.TempDir()
	var from config.FromArchive
	from.URL = o.URL + "/shop"
	wantSource := func(name string) {
		t.Helper()
		if a, _, err := openSource(t.Context(), from); err != nil || a.Cluster != name {
			t.Errorf("from_archive opens %+v (%v), want %s", a, err, name)
		}
	}
	wantSource("shop")
	s := New(Options{Cluster: "shop-pg18", Predecessors: []string{"shop"}, StateDir: t.TempDir()}, config.Archive{})
	if err := s.markPredecessors(t.Context(), o); err != nil {
		t.Fatal(err)
	}
	wantSource("shop-pg18")
	from.ToTime = "2026-03-01 12:00"
	wantSource("shop")
}
