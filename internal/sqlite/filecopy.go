package sqlite

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"time"

	"github.com/holdfast-db/holdfast/internal/sqlite/dbfile"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
)

// fileCopy is the standbyCopy of one file.
type fileCopy struct {
	*database
	markUnready func()       // called before the file becomes unreadable
	file        *dbfile.Copy // nil until there is one
	torn        bool
	verified    time.Time // when every page was last read

	readerCheck, programsChecked time.Time
	readerErr, programsErr       error
}

func newFileCopy(d *database, markUnready func()) *fileCopy {
	return &fileCopy{database: d, markUnready: markUnready}
}

func (c *fileCopy) lastVerified() time.Time { return c.verified }

func (c *fileCopy) usable() bool { return c.file != nil && !c.torn }
func (c *fileCopy) hold() error  { return c.file.Hold() }

func (c *fileCopy) makeWritable(at replica.Position) (map[string]*base, error) {
	b, err := c.sealBase(replica.Base{Position: at})
	if b == nil {
		return nil, err
	}
	return map[string]*base{"": b}, nil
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
	if err := c.room(ctx, info.Size(), "the first snapshot"); err != nil {
		return err
	}
	return c.checkPrograms(ctx)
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

// checkFile verifies every page if asked to, or if another program may have changed the file.
func (c *fileCopy) checkFile(always bool) (err error) {
	if !always && c.file != nil && !c.file.Touched() && (c.torn || !c.dir.Updating) {
		return nil
	}
	if c.file != nil && c.file.Replaced() { // otherwise it keeps the lock of a promotion
		c.close()
	}
	if c.torn = false; !exists(c.Path) || c.dir.Role != roleStandby {
		return nil
	}
	if c.file == nil {
		if c.file, err = dbfile.OpenCopy(c.Path, 0); err != nil {
			return err
		}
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
	if c.torn = c.dir.Updating; c.torn {
		c.Log.Warn("standby is torn by an interrupted update, restoring again")
		return nil
	}
	c.close()
	if fileSize(c.Path) == 0 { // a reader that came early has created it
		return c.discard()
	}
	c.Log.Error("standby was modified or damaged, restoring again; readers must open it read-only, and reconnect now")
	c.strayWrite(c.Path + "." + modifiedLabel)
	if err := removeDatabase(c.Path + "." + modifiedLabel); err != nil {
		return err
	}
	return c.setAside(modifiedLabel)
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
	if err := change(); errors.Is(err, dbfile.ErrLocked) {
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
		if err := c.checkFile(false); err != nil {
			return err
		}
		next := state{Role: roleStandby, Source: source(c.Bucket), Database: database, Position: p.Position, Checksum: sum}
		if c.file != nil {
			return c.update(next, func() error { return c.file.Overwrite(file, sum) })
		}
		// A reader that came early may have created an empty file.
		if info, err := os.Stat(c.Path); err == nil && info.Size() == 0 {
			_ = os.Remove(c.Path)
		}
		if err := c.dir.save(next); err != nil {
			return err
		}
		if err := c.install(file); errors.Is(err, ErrRefused) { // the next poll sets it aside
			return fmt.Errorf("another program created %s during the restore", c.Path)
		} else if err != nil {
			return err
		}
		return c.checkFile(true)
	})
}

// checkPrograms fails if Litestream or the application could not start. A standby asks often, so it remembers the answer.
func (c *fileCopy) checkPrograms(ctx context.Context) error {
	if time.Since(c.programsChecked) > 2*time.Second {
		_, err := exec.LookPath(c.Litestream)
		if err == nil {
			err = c.checkCommand(ctx)
		}
		c.programsErr, c.programsChecked = err, time.Now()
	}
	return c.programsErr
}
