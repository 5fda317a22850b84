package node

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"sync/atomic"

	"github.com/holdfast-db/holdfast/internal/cluster/change"
	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/node/backup"
	"github.com/holdfast-db/holdfast/internal/postgres/wal"
	"github.com/holdfast-db/holdfast/internal/sys/statefile"
)

// localFormat is the format of the agent's small JSON files.
const localFormat = 1

func localFile[T any](dir, name string) *statefile.File[T] {
	return &statefile.File[T]{Path: filepath.Join(dir, name), Format: localFormat}
}

// lineageFile is the lineage of the cluster state that this node has seen. It is stored
// because a learner has no Raft log.
type lineageFile struct {
	state string // the directory
	known atomic.Pointer[change.Lineage]
}

type storedLineage struct {
	Format  int            `json:"format"`
	Lineage change.Lineage `json:"lineage"`
}

// loadLineage ignores a damaged file: the next read of the cluster state rewrites it.
func loadLineage(state string) *lineageFile {
	f := &lineageFile{state: state}
	if s, _, _ := f.file().Load(); s.Lineage.Born != 0 {
		f.known.Store(&s.Lineage)
	}
	return f
}

func (f *lineageFile) get() (l change.Lineage) {
	if p := f.known.Load(); p != nil {
		l = *p
	}
	return l
}

func (f *lineageFile) file() *statefile.File[storedLineage] {
	return localFile[storedLineage](f.state, "lineage.json")
}

func (f *lineageFile) save() error { return f.file().Save(storedLineage{localFormat, f.get()}) }

// databaseMarker is kept beside the certificate, where it outlives the loss of the data and
// state directories.
type databaseMarker struct {
	Format int    `json:"format"`
	CA     uint64 `json:"ca"` // a hash: the files of another `cluster init` may replace the certificate
	Origin string `json:"origin,omitempty"`
}

// marker checks no format, because a newer marker must still prevent a bootstrap.
func (p *process) marker() *statefile.File[databaseMarker] {
	return &statefile.File[databaseMarker]{Path: filepath.Join(p.c.Identity, "bootstrapped.json")}
}

// rememberCluster stores what keeps this node from bootstrapping again. Neither file is required.
func (p *process) rememberCluster() {
	if err := p.lineage.save(); err != nil {
		p.log.Warn("cannot save the cluster's lineage", "err", err)
	}
	if p.memberID != "" || p.earlierDatabase() != "" {
		return
	}
	if err := p.marker().Save(databaseMarker{localFormat, founderID(p.ca, ""), originOf(p.c)}); err != nil {
		p.log.Info("cannot record the bootstrap beside the certificate", "err", err)
	}
}

// earlierDatabase returns why a blank node must not bootstrap, or "". A new from_archive is
// the operator's decision to start over.
func (p *process) earlierDatabase() string {
	if m, found, err := p.marker().Load(); !found || err != nil || m.CA != founderID(p.ca, "") || originOf(p.c) != "" && originOf(p.c) != m.Origin {
		return ""
	}
	return fmt.Sprintf("%s has been a member of a running cluster, and its data and state directories are empty: mount them, start another member, "+
		"or restore with from_archive. To create an empty database instead, remove %s", p.self, p.marker().Path)
}

// checkOwnArchiveUnused objects to a bootstrap if the cluster's archive holds another history.
//
// An archive that cannot be read is no objection, because a bucket outage must not keep a database
// down. The node that restores from_archive does wait: its own archive may have later commits.
func checkOwnArchiveUnused(ctx context.Context, c *config.Node, first bool) error {
	adopted, _ := wal.ReadControl(c.Postgres.Data) // zero without a data directory
	err := backup.CheckUnused(ctx, c, adopted.System)
	used, isUsed := errors.AsType[*backup.UsedError](err)
	if !isUsed {
		if first && c.FromArchive.URL != "" {
			return err
		}
		return nil
	}
	owner, _ := archiveOwner(c)
	switch {
	case used.Owner != "" && used.Owner == owner:
		return fmt.Errorf("%s holds this cluster's backups: start another member, or restore that URL with from_archive and another archive.url", used.URL)
	case used.Owner == "" && !first: // only the first node knows whether it adopts that server
		return nil
	}
	return err
}
