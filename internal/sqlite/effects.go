package sqlite

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/holdfast-db/holdfast/internal/sqlite/dbfile"
	"github.com/holdfast-db/holdfast/internal/sqlite/guard"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
	"github.com/holdfast-db/holdfast/internal/sys/priority"
)

// The role loop reaches files and processes only through these three interfaces. They report
// facts and carry out orders, and decide nothing, so the simulator can replace them.

// disk is the database file while it has no role.
type disk interface {
	present() bool
	inUse() bool
	// fence makes the transactions of other programs fail, until this host is the primary again.
	fence() error
	// writable fails if the disk is full, read-only or stuck, or if the state directory is gone.
	writable() error
	// inspect fills in what the file says about itself.
	inspect(ctx context.Context, e *evidence) error
	// requireEqual compares the file with a restore of p.
	requireEqual(ctx context.Context, p replica.Point) error
	// admitMembers checks the other files of a directory.
	admitMembers(ctx context.Context, catalog evidence) error
	// stagedEnd returns the upload that has the file's last commit, if Litestream prepared one.
	stagedEnd(ctx context.Context, by proof) (replica.Position, bool)
	setAside(label string) error
	// remove deletes the file that was set aside under label, or the database itself for "".
	remove(label string) error

	openCopy(s *standby) standbyCopy
	openWriter(ctx context.Context, p *primary) (writer, error)
}

// standbyCopy is the file of a standby. It saves its position in the state directory.
type standbyCopy interface {
	usable() bool
	checkFile(always bool) error
	lastVerified() time.Time // when checkFile last read every page
	advance(ctx context.Context, limit uint64) error
	restore(ctx context.Context, database string, p replica.Point) error
	// canLead fails if this host lacks the space or the program to be the primary.
	canLead(ctx context.Context) error
	// checkReaders fails if a transaction would block a promotion.
	checkReaders() error
	hold() error // locks readers out
	release()
	// makeWritable returns the bases of the files that have one, by their names in a directory or by "".
	// at is the position of the held copy.
	makeWritable(at replica.Position) (map[string]*base, error)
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
	close()
	// afterClose returns the revision of the file without its WAL, and whether another program can write to it.
	afterClose() (checkpointed int64, otherWriter bool)
}

type localDisk struct{ *node }

func (d localDisk) present() bool                   { return exists(d.Path) }
func (d localDisk) inUse() bool                     { return dbfile.InUse(d.Path) }
func (d localDisk) openCopy(s *standby) standbyCopy { return newFileCopy(d.database, s.markUnready) }

func (localDisk) admitMembers(context.Context, evidence) error { return nil }

func (d localDisk) fence() error {
	_, err := dbfile.Fence(d.Path)
	return err
}

func (d localDisk) remove(label string) error {
	if label == "" {
		return d.discard()
	}
	return removeDatabase(d.Path + "." + label)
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

func (w localWriter) close() { w.db.Close() }

func (w localWriter) afterClose() (checkpointed int64, otherWriter bool) {
	checkpointed, _ = dbfile.CheckpointedRevision(w.Path)
	return checkpointed, dbfile.HasWriter(w.Path) || slices.ContainsFunc(w.monitor.files.list(), func(f *member) bool { return dbfile.HasWriter(f.Path) })
}
