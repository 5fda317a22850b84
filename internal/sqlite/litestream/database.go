package litestream

import (
	"context"
	"errors"
	"log/slog"
	"math"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"time"
	"unicode/utf8"

	"github.com/benbjohnson/litestream"

	"github.com/holdfast-db/holdfast/internal/sqlite/dbfile"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
	"github.com/holdfast-db/holdfast/internal/sqlite/routine"
	"github.com/holdfast-db/holdfast/internal/sqlite/statedir"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

const (
	// expiryPeriod is the time between two applications of Litestream's retention of level 0.
	expiryPeriod = litestream.DefaultL0Retention / 2
	// firstCompactionDelay leaves the bucket to the first uploads of the other databases.
	firstCompactionDelay = time.Second
)

var errClosed = errors.New("the database is closed")

// database is one database in the child process. It has no timer.
type database struct {
	db       *litestream.DB
	store    *litestream.Store // is never opened, because that would start its timers
	stateDir *os.File
	resumes  bool // it had local files when it was opened

	// ctx ends with close, which waits for the jobs. Nothing else may interrupt a checkpoint between two read locks.
	ctx    context.Context
	cancel func()
	jobs   sync.RWMutex

	staging sync.Mutex // for resets
	resets  *dbfile.ResetGuard

	first      sync.Once
	compacting [litestream.SnapshotLevel + 1]sync.Mutex // by level; 0 stands for the expiry
	expiresAt  atomic.Pointer[time.Time]                // when its last increment has expired; nil before the first upload
}

func openDatabase(spec Spec, r *replica.Replica, retention time.Duration, check func(context.Context) error) (_ *database, err error) {
	d := &database{resets: dbfile.NewResetGuard(spec.Path)}
	if d.stateDir, err = os.Open(spec.StateDir); err != nil {
		return nil, err
	}
	path, err := usablePath(spec.Path, d.stateDir)
	if err != nil {
		return nil, errors.Join(err, d.stateDir.Close())
	}
	if spec.Stream > 0 {
		r = r.Streams(spec.Epoch)
	}
	d.ctx, d.cancel = context.WithCancel(context.Background())
	d.db = newDB(path, filepath.Join(spec.StateDir, replica.Dir(spec.Number())), &client{replica: r, epoch: spec.Number(), check: check})
	d.store = litestream.NewStore([]*litestream.DB{d.db}, litestream.DefaultCompactionLevels)
	d.store.SnapshotRetention = retention + SnapshotPeriod(retention) // a restore starts from the snapshot before its target
	d.store.SetL0Retention(0)                                         // see expireIncrements
	d.store.SetShutdownSyncTimeout(0)
	d.db.SetLogger(slog.With("db", spec.Path))
	if err := d.db.Open(); err != nil {
		d.close()
		return nil, err
	}
	_, last, _ := d.db.MaxLTX() // the first sync reports a failure
	d.resumes = last > 0
	return d, nil
}

func newDB(path, localFiles string, c litestream.ReplicaClient) *litestream.DB {
	db := litestream.NewDB(path)
	db.SetMetaPath(localFiles)
	db.TruncatePageN = math.MaxInt32 // that checkpoint blocks writers for as long as a reader stays
	db.Replica = litestream.NewReplicaWithClient(db, c)
	db.MonitorInterval, db.Replica.MonitorEnabled = 0, false // the replicator takes the place of both timers
	return db
}

// usablePath returns a path of the database that Litestream can put into a URI and into the label of a metric, neither of which it escapes.
func usablePath(path string, stateDir *os.File) (string, error) {
	if utf8.ValidString(path) && !strings.ContainsAny(path, "?#%") {
		return path, nil
	}
	return statedir.Alias(stateDir, path)
}

// do runs a job, unless the database is closed.
func (d *database) do(job func()) {
	d.jobs.RLock()
	defer d.jobs.RUnlock()
	if d.ctx.Err() == nil {
		job()
	}
}

// close interrupts the jobs. Litestream's last sync gets the ended context, so it reads no frame and sends no request.
func (d *database) close() {
	d.cancel()
	d.jobs.Lock()
	defer d.jobs.Unlock()
	_ = d.db.Close(d.ctx)
	d.resets.Close()
	_ = d.stateDir.Close()
}

func (d *database) sync(upload bool) (txid uint64, err error) {
	before := d.db.Replica.Pos().TXID
	err = d.stage()
	if err == nil && upload {
		err = d.db.Replica.Sync(d.ctx)
	}
	if d.ctx.Err() != nil {
		return 0, errClosed
	}
	after := d.db.Replica.Pos().TXID
	if after != before {
		d.expiresAt.Store(new(time.Now().Add(litestream.DefaultL0Retention + expiryPeriod)))
	}
	return uint64(after), err
}

// stage copies the new commits to a local file, and checkpoints if that is due.
func (d *database) stage() error {
	d.staging.Lock()
	defer d.staging.Unlock()
	defer d.resets.Release()
	return d.db.Sync(d.ctx)
}

// inTurn runs one job of a level at a time, and logs its failure.
func (d *database) inTurn(turns routine.Turns, level int, job func() error) {
	if !d.compacting[level].TryLock() {
		return
	}
	defer d.compacting[level].Unlock()
	done, ok := turns.Take(d.ctx)
	if !ok {
		return
	}
	defer done()
	if err := job(); err != nil && d.ctx.Err() == nil {
		d.db.Logger.Error("compaction failed", "level", level, "error", err)
	}
}

// compactFirst follows the first upload. A new replica gets a snapshot, and one that resumes whatever it has missed.
func (d *database) compactFirst(turns routine.Turns, levels []*litestream.CompactionLevel) {
	if !d.resumes {
		levels = levels[:2]
	}
	wait.Sleep(d.ctx, firstCompactionDelay)
	for _, level := range levels {
		d.compact(turns, level, d.resumes)
	}
}

// compact sends no request if the level has nothing new, except to expire snapshots.
func (d *database) compact(turns routine.Turns, level *litestream.CompactionLevel, expires bool) {
	if d.expiresAt.Load() == nil {
		return
	}
	d.inTurn(turns, level.Level, func() error {
		_, err := d.store.CompactDB(d.ctx, d.db, level)
		if errors.Is(err, litestream.ErrNoCompaction) || errors.Is(err, litestream.ErrCompactionTooEarly) {
			err = nil
		}
		if level.Level != litestream.SnapshotLevel || !expires {
			return err
		}
		return errors.Join(err, d.store.EnforceSnapshotRetention(d.ctx, d.db))
	})
}

// expireIncrements applies Litestream's retention of level 0, which takes two listings. By itself, it would do so after each compaction.
func (d *database) expireIncrements(turns routine.Turns) {
	if until := d.expiresAt.Load(); until == nil || time.Now().After(*until) {
		return
	}
	d.inTurn(turns, 0, func() error {
		unopened := newDB(d.db.Path(), d.db.MetaPath(), d.db.Replica.Client)
		defer unopened.Close(d.ctx) //nolint:errcheck // it has only metrics
		err := unopened.EnforceL0RetentionByTime(d.ctx)
		if err != nil {
			d.expiresAt.Store(new(time.Now().Add(2 * expiryPeriod)))
		}
		return err
	})
}
