package localfile

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/holdfast-db/holdfast/internal/sqlite/dbfile"
	"github.com/holdfast-db/holdfast/internal/sqlite/layout"
	"github.com/holdfast-db/holdfast/internal/sqlite/plan"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
	"github.com/holdfast-db/holdfast/internal/sqlite/statedir"
	"github.com/holdfast-db/holdfast/internal/sys/fileops"
)

// sealPatience is how long the steps Seal and Unseal wait for a transaction.
const sealPatience = time.Second

// change is one request for one file, with the results of its steps so far.
type change struct {
	*File
	request plan.Request
	// includes reports whether the history has the file's state at a position. It is nil if nothing can show that.
	includes func(context.Context, replica.Position) (bool, error)

	commits      plan.Commits
	end          replica.Position // that the file equals, if its commits are plan.InHistory
	id           string           // the standby's state.Database at that position
	kept         bool
	checkpointed bool
}

// CarryOut takes the file through the plan. It must not be open in this process.
func (d *File) CarryOut(ctx context.Context, r plan.Request) error {
	return (&change{File: d, request: r}).run(ctx)
}

func (c *change) run(ctx context.Context) error {
	const maxSteps = 20 // more mean that another program keeps replacing the file
	for range maxSteps {
		file, err := c.observe()
		if err != nil {
			return err
		}
		step := plan.Next(c.request, file)
		if step == plan.Done {
			return nil
		}
		if err := c.do(ctx, step); err != nil {
			return fmt.Errorf("%s %s: %w", step, c.Path, err)
		}
		if c.owner.AfterStep != nil {
			c.owner.AfterStep(step)
		}
	}
	return fmt.Errorf("%s keeps changing: stop the program that replaces it", c.Path)
}

func (c *change) observe() (f plan.File, err error) {
	f = plan.File{Role: c.Role(), SealAtStart: c.owner.Dir.SealAtStart, Commits: c.commits, Kept: c.kept, Checkpointed: c.checkpointed}
	if !layout.IsRegular(c.Path) {
		f.Debris = slices.ContainsFunc([]string{"", "-wal", "-shm", "-journal"}, func(suffix string) bool { return fileops.MayExist(c.Path + suffix) })
		return f, nil
	}
	if f.Content, err = dbfile.ReadContent(c.Path); err != nil {
		return f, err
	}
	header, _ := dbfile.ReadHeader(c.Path) // a file without one is no database
	isNew := c.isInCatalog() && c.Dir.LastEpoch() == 0
	isCopy := header.Copied && layout.FileSize(c.Path+"-wal") == 0 // until its first checkpoint, a primary's own file has that header too
	f.Backup = !isNew && (header.Rollback || isCopy)
	f.Vouched = c.Dir.Updating || fileops.MayExist(c.Dir.Path(statedir.EndFile))
	return f, nil
}

// Role takes that of a member without a state from its catalog.
func (d *File) Role() plan.Role {
	switch {
	case d.Dir.Discarded():
		return plan.Discarded
	case d.Dir.Role == replica.RoleStandby:
		return plan.Standby
	case d.owner.Dir.Role == replica.RolePrimary:
		return plan.Primary
	}
	return plan.Unmanaged
}

func (c *change) do(ctx context.Context, step plan.Step) (err error) {
	switch step {
	case plan.Distrust:
		return c.distrust()
	case plan.Seal:
		c.commits, c.kept = plan.Unassessed, false // it was writable until now
		return c.seal(c.request.Watched)
	case plan.Checkpoint:
		c.checkpointed = true
		return dbfile.Checkpoint(context.WithoutCancel(ctx), c.Path)
	case plan.Promote:
		return c.Dir.Forget()
	case plan.Unseal:
		return c.unseal()
	case plan.Assess:
		return c.assess(ctx)
	case plan.Keep:
		c.kept = true
		return c.keep(ctx, c.request.Event == plan.Repair, c.commits == plan.Stray)
	case plan.MoveAside:
		return c.MoveAside()
	case plan.Continue:
		return c.continueAsStandby(ctx)
	case plan.Discard:
		return c.discard()
	case plan.Remove:
		c.Log.Info("database was deleted on the primary")
		return RemoveDatabase(c.Path)
	}
	return errors.New("unknown step")
}

func (d *File) distrust() error {
	if err := d.Dir.Remove(statedir.EndFile); err != nil {
		return err
	}
	if !d.Dir.Updating {
		return nil
	}
	next := d.Dir.State
	next.Updating = false
	return d.Dir.Save(next)
}

// seal also records the upload that the file equals. watched says that no copy can have overwritten the file unnoticed.
func (d *File) seal(watched bool) error {
	stamp, intact := d.LoadStamp()
	changed := changeTime(d.Path)
	var wal dbfile.WALPosition
	err := d.withWriteLock(d.owner.writeLocks[d.Path], func(l *dbfile.WriteLock) (err error) {
		wal, err = l.Seal()
		return err
	})
	if err != nil {
		return err
	}
	if !d.isCatalog() {
		d.Log.Info("sealed the database", "path", d.Path)
	}
	if wal.Frames == 0 && intact {
		wal = stamp.WAL
	}
	marker, err := dbfile.PeekMarker(d.Path) // this also rebuilds the WAL index, which a reader without write access cannot do
	staged := d.Dir.LastStaged(marker.Epoch)
	unchanged := watched || intact || !isAfter(changed, staged)
	if err == nil && staged.MaxTXID > 0 && dbfile.PositionOf(staged) == wal && unchanged && !d.WasOverwritten() {
		d.recordEnd(marker, uint64(staged.MaxTXID))
	}
	return nil
}

func (d *File) unseal() error {
	if err := d.withWriteLock(nil, (*dbfile.WriteLock).Unseal); err != nil {
		return err
	}
	if d.isCatalog() {
		return nil
	}
	d.Log.Info("unsealed the database", "path", d.Path)
	if dbfile.HasWriter(d.Path) {
		openers := dbfile.WriteOpeners(d.Path)
		d.owner.updateSealReaders(openers)
		d.Log.Warn("another program has the database open: if it has read the sealed file, it cannot write until it reconnects", "path", d.Path, "processes", fmt.Sprint(openers))
	}
	return nil
}

// withWriteLock changes the seal, and keeps an intact stamp intact. l is an earlier lock on the file, or nil.
func (d *File) withWriteLock(l *dbfile.WriteLock, change func(*dbfile.WriteLock) error) (err error) {
	if l == nil || !l.InPlace() {
		if l, err = dbfile.OpenWriteLock(d.Path); err != nil {
			return err
		}
	}
	defer l.Close()
	if err := l.Acquire(sealPatience); err != nil {
		return err
	}
	stamp, intact := d.LoadStamp()
	if err := change(l); err != nil {
		return err
	}
	if intact && stamp.Stopped {
		stamp.Changed = changeTime(d.Path)
		d.saveStamp(stamp)
	}
	return nil
}

// continueAsStandby makes a file that equals a position in the history a standby's.
func (c *change) continueAsStandby(ctx context.Context) error {
	if err := dbfile.MergeWAL(ctx, c.Path); err != nil {
		return err
	}
	sum, err := dbfile.Checksum(c.Path)
	if err != nil {
		return err
	}
	if err := c.Dir.Save(statedir.State{Role: replica.RoleStandby, Source: statedir.Source(c.Bucket), Database: c.id, Position: c.end, Checksum: sum}); err != nil {
		return err
	}
	c.Dir.RemoveStaging()
	c.Log.Info("continuing from the local file", "path", c.Path, "epoch", c.end.Epoch, "txid", c.end.TXID)
	return nil
}

// discard deletes nothing. It records that FileCopy.Restore may overwrite the file.
func (d *File) discard() error {
	next := statedir.State{Role: replica.RoleStandby, Source: statedir.Source(d.Bucket), Database: d.Dir.Database, Position: d.Dir.Position, Updating: true}
	if err := d.Dir.Save(next); err != nil {
		return err
	}
	d.Dir.RemoveStaging()
	return nil
}
