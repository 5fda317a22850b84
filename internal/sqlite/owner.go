package sqlite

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
	"github.com/holdfast-db/holdfast/internal/sqlite/plan"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
)

// lockPatience is how long a stop waits for another program's write transaction.
const lockPatience = 5 * time.Second

// fileOwner has a host's database files. Nothing else seals, overwrites, moves or deletes them.
type fileOwner struct {
	*database            // the file, or the directory's catalog
	directory *directory // nil for a single file

	mayOffload  func() bool       // reports whether kept files may move to the bucket
	reportStray func(path string) // tells people of commits that only the file at path has
	afterStep   func(plan.Step)   // lets the simulator cut the power; optional

	offloading sync.Mutex
	writeLocks map[string]*dbfile.WriteLock // by path, from a primary's last upload until the seal
}

// newFileOwner returns the owner of a resolved path. The caller locks the state directory.
func newFileOwner(path string, access bucket.Options, r *replica.Replica, log *slog.Logger) *fileOwner {
	o := &fileOwner{writeLocks: map[string]*dbfile.WriteLock{}}
	o.database = &database{Path: path, Log: log, Bucket: access, replica: r, shown: path, home: filepath.Dir(path), owner: o}
	r.Layout = replica.SingleFile
	if root := rootOf(path); root != "" {
		o.shown, o.home, o.directory, r.Layout = root, root, &directory{root, o.database}, replica.Directory
	}
	return o
}

// present reports whether the host has a database. In a directory without a catalog, the databases
// count if holdfast has never seen them or force is set, so that they are not replaced unasked.
func (o *fileOwner) present(force bool) bool {
	if exists(o.Path) {
		return true
	}
	return o.directory != nil && (o.dir.Role == "" || force) && len(o.directory.databases()) > 0
}

// inspectAll is inspect for a file or a directory.
func (o *fileOwner) inspectAll(ctx context.Context, e *evidence) (err error) {
	if o.directory == nil {
		return o.inspect(ctx, e)
	}
	e.empty = true
	if exists(o.Path) {
		err = o.inspect(ctx, e)
	}
	e.empty = e.empty && len(o.directory.databases()) == 0
	return err
}

// carryOutAll takes the file, or each database of a directory and then its catalog, through the plan.
// A primary's databases each have their own Lead, when it opens them.
func (o *fileOwner) carryOutAll(ctx context.Context, r plan.Request) error {
	switch {
	case r.Event == plan.Follow:
		return o.follow(ctx, r)
	case r.Event == plan.Lead:
		return o.carryOut(ctx, r)
	case r.Event == plan.Stop && !r.Seals():
		return nil
	}
	defer o.releaseWrites()
	var failures []error
	for _, name := range o.directory.managed() {
		err := o.directory.withMember(dbfile.Entry{Name: name}, func(m *database) error { return m.carryOut(ctx, r) })
		failures = append(failures, err)
	}
	err := o.carryOut(ctx, r) // the others are sealed although one has failed
	return errors.Join(append(failures, err)...)
}

// lockWrites keeps other programs from committing to a database until a Stop seals it. db is the primary's connection.
func (d *database) lockWrites(db *dbfile.DB) error {
	l, err := db.OpenWriteLock()
	if err != nil {
		return err
	}
	d.owner.writeLocks[d.Path] = l // closing it now would drop the locks of this process's connection
	return l.Acquire(lockPatience)
}

func (o *fileOwner) releaseWrites() {
	for _, l := range o.writeLocks {
		l.Close()
	}
	clear(o.writeLocks)
}

// sealedEnd returns the upload that has the last commit of every file, if they are all sealed at one.
func (o *fileOwner) sealedEnd(ctx context.Context) (replica.Position, bool) {
	end, known := o.recordedEnd()
	if !known || o.directory == nil {
		return end, known
	}
	entries, err := o.directory.entries(ctx)
	if err != nil {
		return end, false
	}
	for _, name := range o.directory.databases() {
		entry := entryNamed(entries, name)
		if entry.TXID == 0 {
			return end, false
		}
		var equal bool
		_ = o.directory.withMember(entry, func(m *database) error { // after an error, equal is false
			at, known := m.recordedEnd()
			equal = known && at == positionOf(entry)
			return nil
		})
		if !equal {
			return end, false
		}
	}
	return end, true
}

// hasWriter reports whether another program has one of the files open for writing. None may be open in this process.
func (o *fileOwner) hasWriter() bool {
	inUse := func(name string) bool { return dbfile.HasWriter(filepath.Join(o.home, name)) }
	return dbfile.HasWriter(o.Path) || slices.ContainsFunc(o.directory.managed(), inUse)
}
