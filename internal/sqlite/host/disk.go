package host

import (
	"context"
	"errors"
	"fmt"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"github.com/holdfast-db/holdfast/internal/sqlite/application"
	"github.com/holdfast-db/holdfast/internal/sqlite/commitlog"
	"github.com/holdfast-db/holdfast/internal/sqlite/dbfile"
	"github.com/holdfast-db/holdfast/internal/sqlite/localfile"
	"github.com/holdfast-db/holdfast/internal/sqlite/plan"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
	"github.com/holdfast-db/holdfast/internal/sqlite/statedir"
)

// The roles reach files only through these interfaces. They report facts and carry out orders, so the simulator can replace them.

// Disk is the host's files, and what a role needs of its machine.
type Disk interface {
	Present() bool
	// Writable fails if the disk is full, read-only or stuck, or if the state directory is gone.
	Writable() error
	// CheckPrograms fails if the application could not start.
	CheckPrograms(ctx context.Context) error
	// Inspect fills in what the file says about itself.
	Inspect(ctx context.Context, e *plan.Evidence) error
	// RequireEqual compares the file with a restore of p.
	RequireEqual(ctx context.Context, p replica.Point) error
	// CarryOut takes the files through the plan.
	CarryOut(ctx context.Context, r plan.Request) error
	// SealedEnd returns the upload that has the last commit of the files, if they are sealed at one.
	SealedEnd(ctx context.Context) (replica.Position, bool)
	// MoveAside removes the journals of a missing file.
	MoveAside() error

	// RecoveredEnd returns the last commit in the WAL of a database, by its name in a directory or by "".
	RecoveredEnd(name string) dbfile.WALPosition
	// LastUpload returns how much of the WAL Litestream's last local file of an epoch has.
	LastUpload(epoch uint64) dbfile.WALPosition
	// HasWriter reports whether another program has one of the files open for writing. None may be open in this process.
	HasWriter() bool
	FlushWALs() error
	TempFile() (*os.File, error)
	OpenCopy(markUnready func()) StandbyCopy
}

// StandbyCopy is the file of a standby. It saves its position in the state directory.
type StandbyCopy interface {
	Usable() bool
	Databases() int
	CheckFile(ctx context.Context, always bool) error
	LastVerified() time.Time // when CheckFile last read every page
	Advance(ctx context.Context, limit uint64) error
	// Enter moves a file that is at the base of an epoch into that epoch.
	Enter(epoch uint64) error
	Restore(ctx context.Context, database string, p replica.Point) error
	// CanLead fails if this host lacks the space or the access to be the primary.
	CanLead(ctx context.Context) error
	// CheckReaders fails if a transaction would block a promotion.
	CheckReaders() error
	Hold() error // locks readers out
	Release()
	// Missing returns what the copy, which has the bucket's state at end, lacks of a log.
	Missing(ctx context.Context, log *commitlog.Contents, end replica.Point) (localfile.Tail, error)
	// Uploads describes the databases for a comparison with a log, by their names in a directory or by "".
	Uploads() (map[string]commitlog.Upload, error)
	// Rehearse applies a tail to scratch copies, and checks those.
	Rehearse(ctx context.Context, tail localfile.Tail) error
	// Replay applies a tail to the held copy. Only Bases and Close may follow.
	Replay(ctx context.Context, tail localfile.Tail) error
	// Bases returns the bases of the files that have one, by their names in a directory or by "".
	// at is the position of the held copy.
	Bases(at replica.Position) map[string]*localfile.Base
	Close()
}

type LocalDisk struct{ *Host }

func (d LocalDisk) Present() bool { return d.Owner.Present(d.Force) }

func (d LocalDisk) Inspect(ctx context.Context, e *plan.Evidence) error { return d.InspectAll(ctx, e) }

func (d LocalDisk) CarryOut(ctx context.Context, r plan.Request) error { return d.CarryOutAll(ctx, r) }

func (d LocalDisk) LastUpload(epoch uint64) dbfile.WALPosition {
	return dbfile.PositionOf(d.Dir.LastStaged(epoch))
}

func (d LocalDisk) HasWriter() bool { return d.Owner.HasWriter() }

func (d LocalDisk) TempFile() (*os.File, error) { return d.Dir.TempFile() }

func (d LocalDisk) CheckPrograms(ctx context.Context) error {
	return application.CheckCommand(ctx, d.Exec, d.Environ)
}

func (d LocalDisk) OpenCopy(markUnready func()) StandbyCopy {
	if d.Directory != nil {
		return localfile.NewDirectoryCopy(d.Directory, markUnready)
	}
	return localfile.NewFileCopy(d.File, markUnready)
}

func (d LocalDisk) Writable() error {
	if !d.Dir.InPlace() || !d.Dir.HasDoorbell() {
		return fmt.Errorf("%s %w", d.Dir.Path(""), statedir.ErrLost)
	}
	return d.probe.Result(func() error {
		err := d.Dir.TryWrite()
		if errors.Is(err, unix.ENOSPC) && d.RemoveReplicated() {
			err = d.Dir.TryWrite()
		}
		if err != nil {
			return fmt.Errorf("cannot write to %s: %w", d.Home, err)
		}
		return nil
	}, probeRest, 0)
}
