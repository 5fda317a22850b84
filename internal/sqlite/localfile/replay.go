package localfile

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"github.com/holdfast-db/holdfast/internal/sqlite/commitlog"
	"github.com/holdfast-db/holdfast/internal/sqlite/dbfile"
	"github.com/holdfast-db/holdfast/internal/sqlite/layout"
	"github.com/holdfast-db/holdfast/internal/sqlite/plan"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
)

// maxReplayedBase is the most by which a promoted file may differ from its base. Beyond that it gets a snapshot.
const maxReplayedBase = 4 << 20

// Tail is the changes that the files of a standby lack, by their names in a directory or by "".
type Tail map[string]commitlog.Changes

// Missing returns what a file that has the bucket's state at end lacks of a log.
func (c *FileCopy) Missing(_ context.Context, log *commitlog.Contents, end replica.Point) (Tail, error) {
	c.upload.At = dbfile.PositionOf(end.Header) // this process may have applied no upload
	return MissingFromFile(log, end)
}

// MissingFromFile is FileCopy.Missing, which needs no file.
func MissingFromFile(log *commitlog.Contents, end replica.Point) (Tail, error) {
	all, err := log.After(end.Position)
	if err != nil || len(all[""]) == 0 {
		return nil, err
	}
	missing, err := all[""].Missing(dbfile.PositionOf(end.Header))
	return Tail{"": missing}, err
}

// Replay applies a tail to the held file. That then is at no position in the bucket, so only a promotion may follow.
func (c *FileCopy) Replay(_ context.Context, tail Tail) error { return c.replay(tail[""]) }

// replay leaves the file marked as torn, so that a standby restores it again after a crash.
func (c *FileCopy) replay(changes commitlog.Changes) (err error) {
	if len(changes) == 0 {
		return nil
	}
	if err := c.setUpdating(true); err != nil {
		return err
	}
	if c.replayed, err = c.file.Replay(changes.Apply); err != nil {
		return fmt.Errorf("apply the commit log to %s: %w", c.Path, err)
	}
	last := changes[len(changes)-1]
	replayedBytes := int64(len(c.replayed)) * layout.FileSize(c.Path) / int64(max(last.Pages, 1))
	c.needsSnapshot = changes[0].Whole || replayedBytes > maxReplayedBase
	next := c.Dir.State
	next.Replayed = true
	return c.Dir.Save(next)
}

// Rehearse applies a tail to a copy of the held file, and checks the result.
func (c *FileCopy) Rehearse(ctx context.Context, tail Tail) error { return c.rehearse(ctx, tail[""]) }

func (c *FileCopy) rehearse(ctx context.Context, changes commitlog.Changes) error {
	if len(changes) == 0 {
		return nil
	}
	return c.withScratch(func(scratch *os.File) error {
		if !changes[0].Whole {
			if err := c.file.CopyTo(scratch); err != nil {
				return fmt.Errorf("copy %s for a check: %w", c.Path, err)
			}
		}
		if err := changes.Apply(dbfile.NewFile{File: scratch}); err != nil {
			return fmt.Errorf("apply the commit log to a copy of %s: %w", c.Path, err)
		}
		if err := dbfile.CheckIntegrity(ctx, scratch.Name()); err != nil {
			return fmt.Errorf("check %s with the commit log: %w", c.Path, err)
		}
		return nil
	})
}

// withScratch gives use an empty file in the state directory, and removes that afterwards.
func (c *FileCopy) withScratch(use func(*os.File) error) error {
	file, err := os.Create(c.Dir.Path("new"))
	if err != nil {
		return err
	}
	defer func() {
		_ = file.Close()
		_ = removeIfPresent(file.Name())
	}()
	return use(file)
}

// Rehearse checks one database at a time.
func (c *DirectoryCopy) Rehearse(ctx context.Context, tail Tail) error {
	for name, changes := range tail {
		m, err := c.member(name)
		if err != nil {
			return err
		}
		if err := m.rehearse(ctx, changes); err != nil {
			return err
		}
	}
	return nil
}

// Missing leaves out the changes to a database that the catalog has dropped.
func (c *DirectoryCopy) Missing(ctx context.Context, log *commitlog.Contents, end replica.Point) (Tail, error) {
	all, err := log.After(end.Position)
	if err != nil {
		return nil, err
	}
	tail := Tail{}
	for name, changes := range all {
		entry := entryNamed(c.entries, name)
		if entry.TXID == 0 && !changes[0].Whole {
			continue
		}
		at := entry.WAL
		if m := c.members[name]; entry.TXID > 0 && m.Dir.Position != positionOf(entry) { // compaction has left only a later point
			p, err := m.Replica.Near(ctx, m.Dir.Position, time.Time{})
			if err != nil {
				return nil, fmt.Errorf("%s: %w", name, err)
			}
			at = dbfile.PositionOf(p.Header)
		}
		if entry.TXID > 0 {
			c.members[name].upload.At = at // this process may have applied no upload
		}
		if tail[name], err = changes.Missing(at); err != nil {
			return nil, fmt.Errorf("%s: %w", name, err)
		}
	}
	return tail, c.others.readTail(log, end.Position)
}

// Replay also creates the databases that the bucket does not have yet.
func (c *DirectoryCopy) Replay(ctx context.Context, tail Tail) error {
	if err := c.others.replay(ctx, tail != nil); err != nil {
		return err
	}
	for name, changes := range tail {
		m, err := c.member(name)
		switch {
		case err != nil:
		case entryNamed(c.entries, name).TXID > 0:
			err = m.replay(changes)
		default:
			err = m.create(ctx, changes)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// create makes a standby's file from changes that begin with the whole database.
func (c *FileCopy) create(ctx context.Context, changes commitlog.Changes) error {
	if c.Dir.Role != replica.RoleStandby { // the file at its path, if any, never was a copy
		if err := c.CarryOut(ctx, plan.Request{Event: plan.Follow, Complete: true}); err != nil {
			return err
		}
	}
	return c.withScratch(func(file *os.File) error {
		if err := changes.Apply(dbfile.NewFile{File: file}); err != nil {
			return fmt.Errorf("create %s from the commit log: %w", c.Path, err)
		}
		return c.replaceWith(ctx, file.Name(), "", replica.Position{})
	})
}

// RecoveredEnd returns the last commit in the WAL of a database, by its name in a directory or by "".
func (o *Owner) RecoveredEnd(name string) dbfile.WALPosition {
	return dbfile.RecoveredEnd(filepath.Join(o.Shown, name))
}

// FlushWALs makes every commit durable. The databases may be open.
func (o *Owner) FlushWALs() error {
	failures := []error{dbfile.FlushWAL(o.Path)}
	if o.Directory != nil {
		for _, name := range o.Directory.candidates() {
			failures = append(failures, dbfile.FlushWAL(filepath.Join(o.Home, name)))
		}
	}
	return errors.Join(failures...)
}
