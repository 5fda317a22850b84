package localfile

import (
	"context"
	"errors"
	"fmt"
	"os"
	"time"

	"github.com/holdfast-db/holdfast/internal/sqlite/commitlog"
	"github.com/holdfast-db/holdfast/internal/sqlite/dbfile"
	"github.com/holdfast-db/holdfast/internal/sqlite/errkind"
	"github.com/holdfast-db/holdfast/internal/sqlite/layout"
	"github.com/holdfast-db/holdfast/internal/sqlite/plan"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
	"github.com/holdfast-db/holdfast/internal/sqlite/statedir"
)

// FileCopy is the standby of one file. It saves its position in the state directory.
type FileCopy struct {
	*File
	markUnready func()       // called before the file becomes unreadable
	file        *dbfile.Copy // nil until there is one
	torn        bool
	verified    time.Time // when every page was last read

	readerCheck time.Time
	readerErr   error

	upload commitlog.Upload // its Sum is nil after each change

	replayed      []uint32 // the pages that a promotion has changed
	needsSnapshot bool     // they are too many for a base
}

func NewFileCopy(d *File, markUnready func()) *FileCopy {
	return &FileCopy{File: d, markUnready: markUnready}
}

func (c *FileCopy) LastVerified() time.Time { return c.verified }

func (c *FileCopy) Usable() bool { return c.file != nil && !c.torn }
func (c *FileCopy) Hold() error  { return c.file.Hold() }

// minBase is the size below which a snapshot costs less than the requests for a base.
const minBase = 1 << 20

// Base is a position in the bucket that a promoted file equals, so that it needs no snapshot.
type Base struct {
	replica.Base
	Stamp    dbfile.Stamp
	Changed  []uint32           // the pages in which the file differs from it all the same
	Verified []replica.Verified // by the last primary
}

// Bases returns the base of a held file at that position, by the name "", if it has one.
func (c *FileCopy) Bases(at replica.Position) map[string]*Base {
	if b := c.stampBase(replica.Base{Position: at}); b != nil {
		return map[string]*Base{"": b}
	}
	return nil
}

// stampBase returns nil if the held file needs a snapshot.
func (c *FileCopy) stampBase(at replica.Base) *Base {
	if c.needsSnapshot || c.file.Touched() || at.Epoch == 0 || layout.FileSize(c.Path) < minBase { // nothing fences plain Litestream
		return nil
	}
	stamp, err := c.file.Stamp()
	if err != nil {
		c.Log.Warn("uploading a snapshot", "reason", err)
		return nil
	}
	return &Base{Base: at, Stamp: stamp, Changed: c.replayed}
}

func (c *FileCopy) Uploads() (map[string]commitlog.Upload, error) {
	u, err := c.takeUpload()
	return map[string]commitlog.Upload{"": u}, err
}

// takeUpload reads the file only if that has changed.
func (c *FileCopy) takeUpload() (u commitlog.Upload, err error) {
	if c.Usable() && c.upload.Sum == nil {
		c.upload.Pages, c.upload.Sum, err = c.file.PageSums()
	}
	u = c.upload
	c.upload.Since, c.upload.Changed = u.At, nil
	if !c.Usable() {
		return commitlog.Upload{}, nil
	}
	return u, err
}

// Databases returns their number.
func (c *FileCopy) Databases() int { return 1 }

// Enter moves a file that is at the base of an epoch into that epoch.
func (c *FileCopy) Enter(epoch uint64) error {
	next := c.Dir.State
	next.Position.Epoch = epoch
	return c.Dir.Save(next)
}

func (c *FileCopy) Release() {
	if c.file != nil {
		c.file.Release()
	}
}

func (c *FileCopy) CanLead(ctx context.Context) error {
	info, err := os.Stat(c.Path)
	if err != nil {
		return err
	}
	if err := layout.MayWrite(c.Path); err != nil {
		return err
	}
	return c.owner.makeRoom(ctx, info.Size(), "the first snapshot")
}

// CheckReaders seldom waits again for a transaction that has outlasted one attempt, because that delays other readers.
func (c *FileCopy) CheckReaders() error {
	if !c.file.Locked() {
		c.readerErr = nil
	} else if c.readerErr == nil || time.Since(c.readerCheck) > 10*time.Second {
		c.readerErr, c.readerCheck = c.file.Hold(), time.Now()
		c.file.Release()
	}
	return c.readerErr
}

func (c *FileCopy) Close() {
	if c.file != nil {
		c.file.Close()
		c.file, c.upload.Sum = nil, nil
	}
}

// CheckFile verifies every page if asked to, or if another program may have changed the file. It keeps a copy of one that was changed.
func (c *FileCopy) CheckFile(ctx context.Context, always bool) error {
	if !always && c.file != nil && !c.file.Touched() && (c.torn || !c.Dir.Updating) {
		return c.file.TendJournals()
	}
	c.torn = false
	if err := c.open(ctx); err != nil || c.file == nil {
		return err
	}
	if c.Dir.Discarded() {
		c.markUnready()
		c.torn = true
		return nil
	}
	c.file.Sum, c.file.SchemaOffset = c.Dir.Checksum, c.Dir.SchemaOffset
	intact, err := c.file.Intact()
	switch {
	case err != nil:
		c.Close()
		return err
	case intact:
		c.verified = time.Now()
		return c.setUpdating(false)
	}
	c.markUnready()
	if c.Dir.Updating {
		c.Log.Warn("standby is torn by an interrupted update, restoring again")
		c.torn = true
		return nil
	}
	c.Close()
	if layout.FileSize(c.Path) > 0 { // otherwise a reader that came early has created it
		c.Log.Error("standby was modified or damaged, restoring again", "path", c.Path)
	}
	if err := c.CarryOut(ctx, plan.Request{Event: plan.Repair}); err != nil {
		return err
	}
	return c.CheckFile(ctx, false)
}

// open seals and opens the file at the path, if that is a standby's. An open file that is still sealed keeps the lock of a promotion.
func (c *FileCopy) open(ctx context.Context) error {
	if c.Dir.Role != replica.RoleStandby {
		return nil
	}
	if !layout.IsRegular(c.Path) {
		c.Close()
		return c.MoveAside()
	}
	content, err := dbfile.ReadContent(c.Path)
	if err != nil {
		return err
	}
	if c.file != nil && !c.file.Replaced() && content != dbfile.Writable {
		return nil
	}
	c.Close()
	if err := c.CarryOut(ctx, plan.Request{Event: plan.Start}); err != nil {
		return err
	}
	c.file, err = dbfile.OpenCopy(c.Path, 0)
	return err
}

func (c *FileCopy) setUpdating(updating bool) error {
	next := c.Dir.State
	next.Updating, next.Replayed, next.Source = updating, false, statedir.Source(c.Bucket)
	if next == c.Dir.State {
		return nil
	}
	return c.Dir.Save(next)
}

// update changes the file between two saves of the state, so that a crash is noticed.
func (c *FileCopy) update(next statedir.State, change func() error) error {
	if err := c.setUpdating(true); err != nil {
		return err
	}
	c.upload.Sum = nil
	if err := change(); errors.Is(err, dbfile.ErrLocked) || errors.Is(err, dbfile.ErrWritable) {
		return errors.Join(err, c.setUpdating(c.torn))
	} else if err != nil {
		return err
	}
	next.Replayed = false
	c.torn, next.Updating, next.Checksum, next.SchemaOffset = false, false, c.file.Sum, c.file.SchemaOffset
	return c.Dir.Save(next)
}

// Restore overwrites a standby's file with the state at p. Nothing else replaces a database's contents.
func (c *FileCopy) Restore(ctx context.Context, database string, p replica.Point) error {
	c.markUnready()
	c.Dir.RemoveStaging()
	c.upload = commitlog.Upload{}
	err := c.withRestored(ctx, p, func(file string) error { return c.replaceWith(ctx, file, database, p.Position) })
	if err == nil {
		c.upload.At = dbfile.PositionOf(p.Header)
	}
	return err
}

// replaceWith gives the standby's file the contents of a temporary one, which it may move.
func (c *FileCopy) replaceWith(ctx context.Context, file, database string, at replica.Position) error {
	sum, err := dbfile.MakeCopy(file)
	if err != nil {
		return err
	}
	if err := c.CheckFile(ctx, false); err != nil {
		return err
	}
	next := statedir.State{Role: replica.RoleStandby, Source: statedir.Source(c.Bucket), Database: database, Position: at, Checksum: sum}
	if c.file != nil {
		return c.update(next, func() error { return c.file.Overwrite(file, sum) })
	}
	if err := c.Dir.Save(next); err != nil {
		return err
	}
	if err := c.install(file); errors.Is(err, errkind.ErrRefused) { // the next poll keeps it
		return fmt.Errorf("another program created %s during the restore", c.Path)
	} else if err != nil {
		return err
	}
	return c.CheckFile(ctx, true)
}
