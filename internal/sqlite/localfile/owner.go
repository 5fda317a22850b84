// Package localfile owns a host's database files. It carries out package plan's steps, updates a standby's
// copy, and restores. No other package seals, overwrites, moves or deletes a database.
package localfile

import (
	"context"
	"errors"
	"log/slog"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"github.com/holdfast-db/holdfast/internal/infra/bucket"
	"github.com/holdfast-db/holdfast/internal/sqlite/dbfile"
	"github.com/holdfast-db/holdfast/internal/sqlite/layout"
	"github.com/holdfast-db/holdfast/internal/sqlite/plan"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
	"github.com/holdfast-db/holdfast/internal/sys/fileops"
)

// parallelFiles is the number of a directory's databases that change at once.
const parallelFiles = 16

// lockPatience is how long a stop waits for another program's write transaction.
const lockPatience = 5 * time.Second

// Owner has a host's database files. Nothing else seals, overwrites, moves or deletes them.
type Owner struct {
	*File                // the file, or the directory's catalog
	Directory *Directory // nil for a single file

	MayOffload  func() bool       // reports whether kept files may move to the bucket
	ReportStray func(path string) // tells people of commits that only the file at path has
	AfterStep   func(plan.Step)   // lets the simulator cut the power; optional

	OtherFiles
	Replacement *Replacement // that becomes the newest state; usually nil

	offloading sync.Mutex
	writeLocks map[string]*dbfile.WriteLock // by path, from a primary's last upload until the seal
	readersMu  sync.Mutex                   // for the record of sealReaders
}

// NewOwner returns the owner of a resolved path. The caller locks the state directory.
func NewOwner(path string, access bucket.Options, r *replica.Replica, log *slog.Logger) *Owner {
	o := &Owner{writeLocks: map[string]*dbfile.WriteLock{}}
	o.File = &File{Path: path, Log: log, Bucket: access, Replica: r, Shown: path, Home: filepath.Dir(path), owner: o}
	r.Layout = replica.SingleFile
	if root := layout.RootOf(path); root != "" {
		o.Shown, o.Home, o.Directory, r.Layout = root, root, &Directory{root: root, catalog: o.File}, replica.Directory
	}
	return o
}

// Present reports whether the host has a database. In a directory without a catalog, the databases
// count if holdfast has never seen them or force is set, so that they are not replaced unasked.
func (o *Owner) Present(force bool) bool {
	if fileops.MayExist(o.Path) {
		return true
	}
	return o.Directory != nil && (o.Dir.Role == "" || force) && len(o.Directory.databases()) > 0
}

// InspectAll is inspect for a file or a directory.
func (o *Owner) InspectAll(ctx context.Context, e *plan.Evidence) (err error) {
	if o.Directory == nil {
		return o.inspect(ctx, e)
	}
	e.Empty = true
	if fileops.MayExist(o.Path) {
		err = o.inspect(ctx, e)
	}
	e.Empty = e.Empty && len(o.Directory.databases()) == 0
	return err
}

// CarryOutAll takes the file, or each database of a directory and then its catalog, through the plan.
// A primary's databases each have their own Lead, when it opens them.
func (o *Owner) CarryOutAll(ctx context.Context, r plan.Request) error {
	switch {
	case r.Event == plan.Follow:
		return o.follow(ctx, r)
	case r.Event == plan.Lead:
		return o.CarryOut(ctx, r)
	case r.Event == plan.Stop && !r.Seals():
		return nil
	}
	defer o.releaseWrites()
	members := o.Directory.CarryOut(ctx, r)
	catalog := o.CarryOut(ctx, r) // it is sealed although a database has failed
	return errors.Join(members, catalog)
}

// CarryOut takes each database but the catalog through the plan. d may be nil.
func (d *Directory) CarryOut(ctx context.Context, r plan.Request) error {
	return d.withMembers(entriesNamed(nil, d.sealable()), func(_ dbfile.Entry, m *File) error { return m.CarryOut(ctx, r) })
}

// LockWrites keeps other programs from committing to a database until a Stop seals it. db is the primary's connection.
func (d *File) LockWrites(db *dbfile.DB) error {
	l, err := db.OpenWriteLock()
	if err != nil {
		return err
	}
	d.owner.writeLocks[d.Path] = l // closing it now would drop the locks of this process's connection
	return l.Acquire(lockPatience)
}

func (o *Owner) releaseWrites() {
	for _, l := range o.writeLocks {
		l.Close()
	}
	clear(o.writeLocks)
}

// SealedEnd returns the upload that has the last commit of every file, if they are all sealed at one.
func (o *Owner) SealedEnd(ctx context.Context) (replica.Position, bool) {
	end, known := o.recordedEnd()
	if !known || o.Directory == nil {
		return end, known
	}
	entries, err := o.Directory.entries(ctx)
	if err != nil {
		return end, false
	}
	present := entriesNamed(entries, o.Directory.databases())
	if slices.ContainsFunc(present, func(e dbfile.Entry) bool { return e.TXID == 0 }) {
		return end, false
	}
	err = o.Directory.withMembers(present, func(e dbfile.Entry, m *File) error {
		if at, known := m.recordedEnd(); !known || at != positionOf(e) {
			return ErrStale
		}
		return nil
	})
	return end, err == nil
}

// HasWriter reports whether another program has one of the files open for writing. None may be open in this process.
func (o *Owner) HasWriter() bool {
	inUse := func(name string) bool { return dbfile.HasWriter(filepath.Join(o.Home, name)) }
	return dbfile.HasWriter(o.Path) || slices.ContainsFunc(o.Directory.sealable(), inUse)
}
