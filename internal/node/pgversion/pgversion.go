// Package pgversion records which PostgreSQL major version this node runs, and finds its programs.
package pgversion

import (
	"context"
	"fmt"
	"os"
	"path/filepath"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/postgres"
	"github.com/holdfast-db/holdfast/internal/postgres/localpg"
	"github.com/holdfast-db/holdfast/internal/sys/statefile"
)

// File is this node's copy of ClusterState.Release. One run of the agent acts under one
// release: it chooses the programs and the archive, and it is needed before Raft can be read.
type File struct {
	Format  int                 `json:"format"`
	Release cluster.Release     `json:"release"`
	Bins    map[int]string      `json:"bins"`              // the programs of each major version that this node has run
	Elected cluster.Incarnation `json:"elected,omitempty"` // the primary's data directory at the switch
	Sound   cluster.Incarnation `json:"sound,omitempty"`   // this node's, unless it had damaged pages then
}

// Format is the value of File.Format.
const Format = 1

func fileOf(c *config.Node) *statefile.File[File] {
	return &statefile.File[File]{Path: filepath.Join(c.State, "postgres-version.json"), Format: Format}
}

// Load returns the zero value on a node that has never had a major upgrade.
func Load(c *config.Node) (File, error) {
	f, _, err := fileOf(c).Load()
	return f, err
}

// Save replaces the file in the state directory.
func (f File) Save(c *config.Node) error { return fileOf(c).Save(f) }

// ArchiveName returns the name of the archive that this member last knew the cluster to use.
func ArchiveName(c *config.Node) string {
	f, _ := Load(c) // the archives name their successors too
	return f.Release.ArchiveName(c.Cluster)
}

// BinDir returns the directory of the PostgreSQL programs. After a major upgrade, postgres.bin
// counts only if it has the cluster's version.
func BinDir(ctx context.Context, c *config.Node) (string, error) {
	f, _ := Load(c) // the agent reports a damaged file
	if f.Release.Major == 0 {
		return postgres.BinDirFor(c.Postgres.Bin, c.Postgres.Data)
	}
	return f.FindPrograms(ctx, c)
}

// FindPrograms returns the directory with the programs of f.Release. It tries postgres.bin, the
// directory used last, the one named in the upgrade, and then the usual places.
func (f File) FindPrograms(ctx context.Context, c *config.Node) (string, error) {
	major := f.Release.Major
	for _, dir := range []string{c.Postgres.Bin, f.Bins[major], f.Release.Bin} {
		if _, err := os.Stat(dir); err != nil {
			continue
		}
		if in, err := localpg.Find(ctx, dir, major, c.Postgres.User); err == nil {
			return in.BinDir, nil
		}
	}
	in, err := localpg.Find(ctx, "", major, c.Postgres.User)
	if err != nil {
		return "", fmt.Errorf("the cluster runs PostgreSQL %d, which is not installed here: install it, or set postgres.bin to its programs", major)
	}
	return in.BinDir, nil
}
