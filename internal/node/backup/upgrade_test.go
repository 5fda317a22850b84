package backup

import (
	"strings"
	"testing"

	"github.com/holdfast-db/holdfast/internal/archive"
	"github.com/holdfast-db/holdfast/internal/config"
)

func TestFromArchiveRefusesTheEndOfASupersededArchive(t *testing.T) {
	var o archive.Options
	o.URL = "file://" + t.TempDir()
	old, err := archive.Open(t.Context(), o, "shop")
	if err == nil {
		err = checkCurrent(t.Context(), old, config.FromArchive{})
	}
	if err != nil {
		t.Fatal(err)
	}
	s := New(Options{Cluster: "shop-pg18", Predecessors: []string{"shop"}, StateDir: t.TempDir()}, config.Archive{})
	if err := s.markPredecessors(t.Context(), o); err != nil {
		t.Fatal(err)
	}
	if err := checkCurrent(t.Context(), old, config.FromArchive{}); err == nil || !strings.Contains(err.Error(), o.URL+"/shop-pg18:") {
		t.Errorf("want a refusal that names the new archive, got %v", err)
	}
	if err := checkCurrent(t.Context(), old, config.FromArchive{ToTime: "2026-03-01 12:00"}); err != nil {
		t.Error(err)
	}
}
