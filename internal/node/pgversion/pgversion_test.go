package pgversion

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/config"
)

func TestArchiveNameFollowsTheSavedRelease(t *testing.T) {
	c := &config.Node{Cluster: "orders", State: t.TempDir()}
	if name := ArchiveName(c); name != "orders" {
		t.Errorf("before an upgrade, the archive is %q", name)
	}
	saved := File{Format: Format, Release: cluster.Release{Major: 17, System: "2", FirstSystem: "1"}}
	if err := saved.Save(c); err != nil {
		t.Fatal(err)
	}
	if name := ArchiveName(c); name != "orders-pg17" {
		t.Errorf("after an upgrade, the archive is %q", name)
	}
}

func TestNewerFileIsRefused(t *testing.T) {
	c := &config.Node{State: t.TempDir()}
	if err := os.WriteFile(filepath.Join(c.State, "postgres-version.json"), []byte(`{"format":2}`), 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := Load(c); err == nil {
		t.Error("a file of a later format was accepted")
	}
}

func TestMissingProgramsAreNamed(t *testing.T) {
	_, err := File{Release: cluster.Release{Major: 99}}.FindPrograms(t.Context(), &config.Node{})
	if err == nil || !strings.Contains(err.Error(), "PostgreSQL 99") {
		t.Errorf("got %v", err)
	}
}
