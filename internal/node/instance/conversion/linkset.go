package conversion

import (
	"cmp"
	"context"
	"errors"
	"io"
	"os"
	"path/filepath"
	"syscall"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/cluster/change"
	"github.com/holdfast-db/holdfast/internal/node/instance/linkset"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgupgrade"
	"github.com/holdfast-db/holdfast/internal/node/instance/session"
	"github.com/holdfast-db/holdfast/internal/postgres/wal"
	"github.com/holdfast-db/holdfast/internal/sys/atomicfile"
	"github.com/holdfast-db/holdfast/internal/sys/fileops"
)

// This file is the primary's part in linking its standbys. rebuild/link.go has theirs.

// LinkStandbys makes Run keep the files with which standbys can link their data.
func (c *Conversion) LinkStandbys() { c.links = true }

// linkOrigin is the old data directory before pg_upgrade, which starts a server on it.
type linkOrigin struct {
	stopped change.Stopped
	files   linkset.Before
}

// surveyForLinks returns nil if the standbys will clone.
func (c *Conversion) surveyForLinks() *linkOrigin {
	if !c.links || c.copies {
		return nil
	}
	old, o := c.old, &linkOrigin{}
	report, err := wal.Inspect(old.DataDir, wal.Options{})
	if err == nil {
		o.stopped = linkset.StoppedAt(report.Control, wal.ShutDown)
		o.stopped.End = report.End
		err = old.User.As(func() (err error) {
			o.files, err = linkset.Survey(old.DataDir, old.Major)
			return err
		})
	}
	if err != nil {
		old.Log.Warn("cannot list the old files, so the standbys will clone", "error", err)
		return nil
	}
	return o
}

// keepLinkSet fails only if the new directory is unusable. Without a set, the standbys clone.
func (c *Conversion) keepLinkSet(ctx context.Context, job pgupgrade.Job, files linkset.Before, source change.LinkSource) error {
	old, next := c.old, c.next
	if err := fileops.Remove(old.staging.LinkSetPath()); err != nil {
		return err
	}
	f, err := os.OpenFile(old.staging.LinkSetPath(), os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	defer f.Close()
	if err := atomicfile.SyncDir(filepath.Dir(f.Name())); err != nil {
		return err
	}
	if err := job.PrepareForStandbys(ctx, linkset.Slot); err != nil {
		return err
	}
	err = old.User.As(func() error { return files.Write(f, next.DataDir, next.Major, source) })
	if err = cmp.Or(err, f.Sync()); err != nil {
		old.Log.Warn("cannot keep the new version's files, so the standbys will clone", "error", err)
		return f.Truncate(0)
	}
	return nil
}

// HasLinkSet reports whether DiscardLinkSet has work to do.
func (up *Upgrader) HasLinkSet() bool { return fileops.Exists(up.staging.LinkSetPath()) }

// OffersLinks reports whether there is a set.
func (up *Upgrader) OffersLinks() bool {
	info, err := os.Lstat(up.staging.LinkSetPath())
	return err == nil && info.Size() > 0
}

// OpenLinkSet returns the set for a standby, or an error that wraps os.ErrNotExist.
func (up *Upgrader) OpenLinkSet() (io.ReadCloser, error) {
	if !up.OffersLinks() {
		return nil, os.ErrNotExist
	}
	return os.OpenFile(up.staging.LinkSetPath(), os.O_RDONLY|syscall.O_NOFOLLOW, 0)
}

// DiscardLinkSet releases the WAL and the files that were kept for standbys.
func (up *Upgrader) DiscardLinkSet(ctx context.Context) error {
	if up.postmaster.Current() == nil {
		return errors.New("the server is not running")
	}
	ctx, cancel := context.WithTimeout(ctx, session.QueryTimeout)
	defer cancel()
	err := up.sessions.WithNew(ctx, func(c *pgx.Conn) error {
		_, err := c.Exec(ctx, "SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots WHERE slot_name = $1", linkset.Slot)
		return err
	})
	if err != nil {
		return err
	}
	return fileops.Remove(up.staging.LinkSetPath())
}
