package sqlite

import (
	"context"
	"fmt"
	"os/exec"
	"time"

	"github.com/holdfast-db/holdfast/internal/sqlite/dbfile"
	"github.com/holdfast-db/holdfast/internal/sqlite/guard"
	"github.com/holdfast-db/holdfast/internal/sqlite/plan"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
	"github.com/holdfast-db/holdfast/internal/sys/priority"
)

// The role loop reaches files and processes only through these three interfaces. They report
// facts and carry out orders, and decide nothing, so the simulator can replace them.

// disk is the host's files, and what a role needs of its machine.
type disk interface {
	present() bool
	// writable fails if the disk is full, read-only or stuck, or if the state directory is gone.
	writable() error
	// checkPrograms fails if Litestream or the application could not start.
	checkPrograms(ctx context.Context) error
	// inspect fills in what the file says about itself.
	inspect(ctx context.Context, e *evidence) error
	// requireEqual compares the file with a restore of p.
	requireEqual(ctx context.Context, p replica.Point) error
	// carryOut takes the files through the plan.
	carryOut(ctx context.Context, r plan.Request) error
	// sealedEnd returns the upload that has the last commit of the files, if they are sealed at one.
	sealedEnd(ctx context.Context) (replica.Position, bool)
	// moveAside removes the journals of a missing file.
	moveAside() error

	openCopy(markUnready func()) standbyCopy
	openWriter(ctx context.Context, p *primary) (writer, error)
}

// standbyCopy is the file of a standby. It saves its position in the state directory.
type standbyCopy interface {
	usable() bool
	checkFile(ctx context.Context, always bool) error
	lastVerified() time.Time // when checkFile last read every page
	advance(ctx context.Context, limit uint64) error
	// enter moves a file that is at the base of an epoch into that epoch.
	enter(epoch uint64) error
	restore(ctx context.Context, database string, p replica.Point) error
	// canLead fails if this host lacks the space or the access to be the primary.
	canLead(ctx context.Context) error
	// checkReaders fails if a transaction would block a promotion.
	checkReaders() error
	hold() error // locks readers out
	release()
	// bases returns the bases of the files that have one, by their names in a directory or by "".
	// at is the position of the held copy.
	bases(at replica.Position) map[string]*base
	close()
}

// writer is the file of a primary, its Litestream and its application.
type writer interface {
	prepareWrites() error
	inPlace() error // fails if the file was moved or replaced
	// check returns what keeps the primary from committing or from replicating.
	check(m *monitor) error
	pinWAL(e *replica.Epoch, txid uint64, beforeResume func()) bool
	prepareEpoch(e *replica.Epoch, txid uint64) error
	stageFirst(e *replica.Epoch, b *base) (increment []byte, err error)
	heartbeat(m *monitor) replica.Heartbeat
	// replicate runs m's uploads and checks until ctx ends.
	replicate(ctx context.Context, m *monitor)
	startLitestream() error
	syncLitestream(ctx context.Context, upload bool) (txid uint64, err error)
	spawn() (*process, error)
	// flush gives up after patience without progress.
	flush(patience time.Duration) error
	// flushLocked follows flush before a seal. It uploads again, and lets no later commit in.
	flushLocked(patience time.Duration) error
	close()
	// These two follow close.
	hasOtherWriter() bool
	checkpointedRevision() int64 // of the file without its WAL
}

type localDisk struct{ *node }

func (d localDisk) present() bool { return d.fileOwner.present(d.Force) }

func (d localDisk) inspect(ctx context.Context, e *evidence) error { return d.inspectAll(ctx, e) }

func (d localDisk) carryOut(ctx context.Context, r plan.Request) error { return d.carryOutAll(ctx, r) }

func (d localDisk) checkPrograms(ctx context.Context) error {
	if _, err := exec.LookPath(d.Litestream); err != nil {
		return err
	}
	return checkCommand(ctx, d.Exec, d.Environ)
}

func (d localDisk) openCopy(markUnready func()) standbyCopy {
	if d.directory != nil {
		return newDirectoryCopy(d.directory, markUnready)
	}
	return newFileCopy(d.database, markUnready)
}

func (localDisk) openWriter(ctx context.Context, p *primary) (_ writer, err error) {
	p.checkpointed, _ = dbfile.CheckpointedRevision(p.Path)
	p.db, err = dbfile.Open(ctx, p.Path)
	return localWriter{p}, err
}

type localWriter struct{ *primary }

func (w localWriter) prepareWrites() error                    { return w.db.PrepareWrites() }
func (localWriter) check(m *monitor) error                    { return m.checks.result(m.check, 0, fitnessPoll) }
func (localWriter) heartbeat(m *monitor) replica.Heartbeat    { return m.heartbeat() }
func (localWriter) replicate(ctx context.Context, m *monitor) { m.replicate(ctx) }

func (w localWriter) inPlace() error {
	if !w.dir.inPlace() {
		return fmt.Errorf("%s %w", w.dir.path(""), errStateLost)
	}
	w.checkOverwritten()
	_, err := w.db.WAL()
	if err == nil && w.monitor != nil {
		err = w.monitor.files.inPlace()
	}
	return err
}

func (w localWriter) spawn() (*process, error) {
	app, err := startGuarded(guard.Spec{Command: w.Exec, Until: w.lease.deadline(), Environ: w.Environ, Stdin: w.Stdin, Stdout: w.Stdout, Stderr: w.Stderr, Lock: w.dir.handle})
	if err == nil && w.Precede != nil {
		go w.restrain(app)
	}
	return app, err
}

// restrain keeps the application from taking the CPU time that its own lease needs.
func (w localWriter) restrain(app *process) {
	const wakeUps = 20 // that a renewal may need
	stop := background(context.Background(), func(ctx context.Context) {
		if priority.Restrain(ctx, app.pid, w.FenceAfter/wakeUps) {
			w.Log.Warn("lowered the application's priority until it restarts, because its load endangered the lease: run fewer workers, or give holdfast CAP_SYS_NICE")
		}
	})
	<-app.exited
	stop()
}

// startLitestream starts Litestream for the monitor's epoch.
func (w localWriter) startLitestream() (err error) {
	spec := litestreamSpec{
		program: w.Litestream, path: w.Path, dir: w.dir, access: w.Bucket, epoch: w.monitor.epoch.Number,
		retention: w.Retention, environ: w.Environ, output: w.Stderr,
	}
	if w.litestream, err = spec.start(); err != nil {
		return err
	}
	w.litestreamPID.Store(int64(w.litestream.pid))
	return nil
}

func (w localWriter) syncLitestream(ctx context.Context, upload bool) (uint64, error) {
	return syncLitestream(ctx, w.dir, w.Path, upload)
}

func (w localWriter) close()               { w.db.Close() }
func (w localWriter) hasOtherWriter() bool { return w.hasWriter() }

func (w localWriter) checkpointedRevision() int64 {
	revision, _ := dbfile.CheckpointedRevision(w.Path)
	return revision
}
