package sqlite

import (
	"context"
	"errors"
	"fmt"
	"os"
	"time"

	"github.com/holdfast-db/holdfast/internal/sqlite/dbfile"
	"github.com/holdfast-db/holdfast/internal/sqlite/plan"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
)

// fileCopy is the standby of one file. It saves its position in the state directory.
type fileCopy struct {
	*database
	markUnready func()       // called before the file becomes unreadable
	file        *dbfile.Copy // nil until there is one
	torn        bool
	verified    time.Time // when every page was last read

	readerCheck time.Time
	readerErr   error
}

func newFileCopy(d *database, markUnready func()) *fileCopy {
	return &fileCopy{database: d, markUnready: markUnready}
}

func (c *fileCopy) lastVerified() time.Time { return c.verified }

func (c *fileCopy) usable() bool { return c.file != nil && !c.torn }
func (c *fileCopy) hold() error  { return c.file.Hold() }

// minBase is the size below which a snapshot costs less than the requests for a base.
const minBase = 1 << 20

// base is a position in the bucket that a promoted file equals, so that it needs no snapshot.
type base struct {
	replica.Base
	stamp   dbfile.Stamp
	trusted []replica.Verified // by the last primary
}

// bases returns the base of a held file at that position, by the name "", if it has one.
func (c *fileCopy) bases(at replica.Position) map[string]*base {
	if b := c.stampBase(replica.Base{Position: at}); b != nil {
		return map[string]*base{"": b}
	}
	return nil
}

// stampBase returns nil if the held file needs a snapshot.
func (c *fileCopy) stampBase(at replica.Base) *base {
	if c.file.Touched() || at.Epoch == 0 || fileSize(c.Path) < minBase { // nothing fences plain Litestream
		return nil
	}
	stamp, err := c.file.Stamp()
	if err != nil {
		c.Log.Warn("uploading a snapshot", "reason", err)
		return nil
	}
	return &base{Base: at, stamp: stamp}
}

// enter moves a file that is at the base of an epoch into that epoch.
func (c *fileCopy) enter(epoch uint64) error {
	next := c.dir.state
	next.Position.Epoch = epoch
	return c.dir.save(next)
}

func (c *fileCopy) release() {
	if c.file != nil {
		c.file.Release()
	}
}

func (c *fileCopy) canLead(ctx context.Context) error {
	info, err := os.Stat(c.Path)
	if err != nil {
		return err
	}
	if err := mayWrite(c.Path); err != nil {
		return err
	}
	return c.owner.makeRoom(ctx, info.Size(), "the first snapshot")
}

// checkReaders seldom waits again for a transaction that has outlasted one attempt, because that delays other readers.
func (c *fileCopy) checkReaders() error {
	if !c.file.Locked() {
		c.readerErr = nil
	} else if c.readerErr == nil || time.Since(c.readerCheck) > 10*time.Second {
		c.readerErr, c.readerCheck = c.file.Hold(), time.Now()
		c.file.Release()
	}
	return c.readerErr
}

func (c *fileCopy) close() {
	if c.file != nil {
		c.file.Close()
		c.file = nil
	}
}

// checkFile verifies every page if asked to, or if another program may have changed the file. It keeps a copy of one that was changed.
func (c *fileCopy) checkFile(ctx context.Context, always bool) error {
	if !always && c.file != nil && !c.file.Touched() && (c.torn || !c.dir.Updating) {
		return c.file.TendJournals()
	}
	c.torn = false
	if err := c.open(ctx); err != nil || c.file == nil {
		return err
	}
	if c.dir.discarded() {
		c.markUnready()
		c.torn = true
		return nil
	}
	c.file.Sum, c.file.SchemaOffset = c.dir.Checksum, c.dir.SchemaOffset
	intact, err := c.file.Intact()
	switch {
	case err != nil:
		c.close()
		return err
	case intact:
		c.verified = time.Now()
		return c.setUpdating(false)
	}
	c.markUnready()
	if c.dir.Updating {
		c.Log.Warn("standby is torn by an interrupted update, restoring again")
		c.torn = true
		return nil
	}
	c.close()
	if fileSize(c.Path) > 0 { // otherwise a reader that came early has created it
		c.Log.Error("standby was modified or damaged, restoring again", "path", c.Path)
	}
	if err := c.carryOut(ctx, plan.Request{Event: plan.Repair}); err != nil {
		return err
	}
	return c.checkFile(ctx, false)
}

// open seals and opens the file at the path, if that is a standby's. An open file that is still sealed keeps the lock of a promotion.
func (c *fileCopy) open(ctx context.Context) error {
	if c.dir.Role != roleStandby {
		return nil
	}
	if !isRegular(c.Path) {
		c.close()
		return c.moveAside()
	}
	content, err := dbfile.ReadContent(c.Path)
	if err != nil {
		return err
	}
	if c.file != nil && !c.file.Replaced() && content != dbfile.Writable {
		return nil
	}
	c.close()
	if err := c.carryOut(ctx, plan.Request{Event: plan.Start}); err != nil {
		return err
	}
	c.file, err = dbfile.OpenCopy(c.Path, 0)
	return err
}

func (c *fileCopy) setUpdating(updating bool) error {
	next := c.dir.state
	if next.Updating, next.Source = updating, source(c.Bucket); next == c.dir.state {
		return nil
	}
	return c.dir.save(next)
}

// update changes the file between two saves of the state, so that a crash is noticed.
func (c *fileCopy) update(next state, change func() error) error {
	if err := c.setUpdating(true); err != nil {
		return err
	}
	if err := change(); errors.Is(err, dbfile.ErrLocked) || errors.Is(err, dbfile.ErrWritable) {
		return errors.Join(err, c.setUpdating(c.torn))
	} else if err != nil {
		return err
	}
	c.torn, next.Updating, next.Checksum, next.SchemaOffset = false, false, c.file.Sum, c.file.SchemaOffset
	return c.dir.save(next)
}

func (c *fileCopy) restore(ctx context.Context, database string, p replica.Point) error {
	c.markUnready()
	c.dir.removeStaging()
	return c.withRestored(ctx, p, func(file string) error {
		sum, err := dbfile.MakeCopy(file)
		if err != nil {
			return err
		}
		if err := c.checkFile(ctx, false); err != nil {
			return err
		}
		next := state{Role: roleStandby, Source: source(c.Bucket), Database: database, Position: p.Position, Checksum: sum}
		if c.file != nil {
			return c.update(next, func() error { return c.file.Overwrite(file, sum) })
		}
		if err := c.dir.save(next); err != nil {
			return err
		}
		if err := c.install(file); errors.Is(err, ErrRefused) { // the next poll keeps it
			return fmt.Errorf("another program created %s during the restore", c.Path)
		} else if err != nil {
			return err
		}
		return c.checkFile(ctx, true)
	})
}
