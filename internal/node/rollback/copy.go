package rollback

import (
	"cmp"
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"github.com/holdfast-db/holdfast/internal/archive"
	"github.com/holdfast-db/holdfast/internal/archive/archiveapi"
	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/cluster/change"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/node/backup"
	"github.com/holdfast-db/holdfast/internal/node/instance"
	"github.com/holdfast-db/holdfast/internal/node/instance/restored"
	"github.com/holdfast-db/holdfast/internal/node/observe"
	"github.com/holdfast-db/holdfast/internal/node/process"
	"github.com/holdfast-db/holdfast/internal/node/store"
	"github.com/holdfast-db/holdfast/internal/postgres/localpg"
	"github.com/holdfast-db/holdfast/internal/postgres/xlog"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

const (
	// keepCopyFor is how long an unused copy stays.
	keepCopyFor = 24 * time.Hour
	// watchedFor is how long after its last poll a command counts as waiting for a restore.
	watchedFor = 5 * time.Second
)

// memberCopy is this member's restored copy.
type memberCopy struct {
	proc    *process.Process
	obs     *observe.Observations
	store   *store.Store
	inst    *instance.Instance
	backups *backup.Service

	withdrawn atomic.Bool // see change.WithdrawCopy

	directory sync.Mutex      // held while the copy is made, checked, started or removed
	server    *localpg.Server // the preview, or nil; guarded by directory
	replayed  *atomic.Bool    // the preview has reached the end of its WAL; likewise
	clean     bool            // there is no leftover; likewise

	mu  sync.Mutex
	job *restoreJob // the last one
}

// restoreJob is one restore. memberCopy.mu guards its fields.
type restoreJob struct {
	location archiveapi.Location
	attempt  string
	polledAt time.Time
	cancel   context.CancelFunc
	progress archiveapi.Progress
	ended    bool
	err      error
}

func (c *memberCopy) offered() *api.RestoredCopy {
	own := c.inst.Restored()
	if c.withdrawn.Load() {
		return nil
	}
	return own
}

func kindOf(err error) api.FailureKind {
	if errors.Is(err, restored.ErrNoSpace) {
		return api.FailureNoSpace
	}
	return backup.KindOf(err)
}

func sameLocation(a, b archiveapi.Location) bool {
	return a.Timeline == b.Timeline && a.Stop == b.Stop && a.Backup == b.Backup
}

// restore reports on the copy for q.Location, and starts to make it if that is due.
func (c *memberCopy) restore(q api.RollbackRequest) (m api.RollbackMember, _ error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	j, have := c.job, c.offered()
	running := j != nil && !j.ended
	switch {
	case running && sameLocation(j.location, q.Location):
		j.attempt, j.polledAt = q.Attempt, time.Now()
	case running && time.Since(j.polledAt) < watchedFor && j.attempt != q.Attempt:
		return m, errors.New("another command is restoring a copy for another target: wait for it, or interrupt it")
	case running:
		j.cancel()
	case have != nil && sameLocation(archiveapi.Location{Timeline: have.End.Timeline, Stop: xlog.LSN(have.Stop), Backup: have.Backup}, q.Location):
		return api.RollbackMember{Copy: have}, nil
	case j != nil && j.attempt == q.Attempt:
		return m, cmp.Or(j.err, errors.New("the restored copy was removed"))
	default:
		j = c.startJob(q)
	}
	return api.RollbackMember{Progress: new(j.progress)}, nil
}

// startJob runs with c.mu held.
func (c *memberCopy) startJob(q api.RollbackRequest) *restoreJob {
	ctx, cancel := context.WithCancel(c.proc.Ctx) // it outlasts the command
	j := &restoreJob{location: q.Location, attempt: q.Attempt, polledAt: time.Now(), cancel: cancel, progress: archiveapi.Progress{Phase: "checking the disk space"}}
	progress := archive.ProgressFunc(func(p archiveapi.Progress) {
		c.mu.Lock()
		defer c.mu.Unlock()
		j.progress = p
	})
	c.job = j
	go func() { // close waits for it
		defer cancel()
		err := c.replace(ctx, q, progress.Timed(time.Now))
		if ctx.Err() != nil {
			err = errors.New("the restore was aborted")
		} else if err != nil {
			c.proc.Log.Warn("cannot restore a copy for a rollback", "error", err)
		}
		c.mu.Lock()
		defer c.mu.Unlock()
		j.ended, j.err = true, err
	}()
	return j
}

// replace discards the present copy, and restores another.
func (c *memberCopy) replace(ctx context.Context, q api.RollbackRequest, progress archive.ProgressFunc) error {
	if err := c.lock(ctx); err != nil {
		return err
	}
	defer c.directory.Unlock()
	if err := c.discard(ctx); err != nil {
		return err
	}
	c.clean = false
	at := q.Location
	c.proc.Log.Info("restoring a copy for a rollback", "backup", at.Backup, "timeline", at.Timeline, "lsn", at.Stop)
	plan := restored.Plan{BackupBytes: at.BackupBytes, WALBytes: at.WALBytes, Tablespaces: map[uint32]string{}}
	for _, t := range at.Tablespaces {
		plan.Tablespaces[t.OID] = t.Location
	}
	plan.Fill = func(ctx context.Context, dir, tablespacePrefix string, tablespaces map[string]string) (api.RestoredCopy, error) {
		r, err := c.backups.RestoreStandby(ctx, backup.RestoreOrder{Target: archiveapi.Target{LSN: at.Stop}, Backup: at.Backup, Timeline: at.Follow, AgeIdentity: q.AgeIdentity,
			Dir: dir, TablespacePrefix: tablespacePrefix, Tablespaces: tablespaces}, progress)
		return api.RestoredCopy{Version: c.obs.Latest().ClusterState.Version, Backup: r.Backup, Stop: cluster.LSN(at.Stop),
			End: cluster.Point{LastCommit: backup.Micros(r.LastCommit)}, Limits: r.Limits, Warnings: r.Warnings}, err
	}
	return c.inst.Restore(ctx, plan)
}

// lock takes c.directory, unless ctx or the agent's run ends first.
func (c *memberCopy) lock(ctx context.Context) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(c.proc.Ctx, cancel)()
	return wait.Until(ctx, 20*time.Millisecond, c.directory.TryLock)
}

// close waits for the work on the copy, and allows no more: the next run may install it.
func (c *memberCopy) close() {
	c.directory.Lock()
	if c.server != nil {
		c.server.Kill()
	}
}

// confirm stops the preview, and returns the copy if it is unchanged.
func (c *memberCopy) confirm(ctx context.Context) (*api.RestoredCopy, error) {
	if c.offered() == nil { // a restore may hold the lock for long
		return nil, nil
	}
	if err := c.lock(ctx); err != nil {
		return nil, err
	}
	defer c.directory.Unlock()
	own := c.offered()
	if own == nil {
		return nil, nil
	}
	if err := c.inst.CheckRestored(own); err != nil {
		discardErr := c.discard(ctx)
		return nil, errors.Join(err, discardErr)
	}
	return own, nil
}

// abort ends a restore, and discards the copy.
func (c *memberCopy) abort(ctx context.Context) error {
	c.mu.Lock()
	if c.job != nil {
		c.job.cancel()
	}
	c.mu.Unlock()
	if err := c.lock(ctx); err != nil {
		return err
	}
	defer c.directory.Unlock()
	return c.discard(ctx)
}

// tidy removes a copy that is of no use or in the way, and the directory that a rollback has replaced.
func (c *memberCopy) tidy(ctx context.Context, r cluster.ClusterState) {
	if !c.directory.TryLock() {
		return
	}
	defer c.directory.Unlock()
	why := ""
	switch own := c.inst.Restored(); {
	case own == nil && c.clean:
		return
	case own == nil:
	case r.Rollback.Committed() && r.Rollback.Since > own.Version:
		why = "the rollback did without it"
	case r.Upgrade.Active():
		why = "a major upgrade has begun"
	case time.Since(own.Made) > keepCopyFor:
		why = "no rollback has used it"
	case c.inst.RestoredCrowds():
		why = "the disk is nearly full"
	default:
		return
	}
	err := c.discard(ctx)
	c.clean = err == nil
	if err != nil {
		c.proc.Log.Debug("cannot remove the leftover of a rollback", "error", err)
	} else if why != "" {
		c.proc.Log.Info("removed the restored copy", "reason", why)
	}
}

// discard runs with c.directory held.
func (c *memberCopy) discard(ctx context.Context) error {
	own := c.inst.Restored()
	if own == nil {
		return c.inst.RemoveRestored(ctx)
	}
	defer c.withdrawn.Store(false)
	return process.RunSteps(ctx, change.DiscardCopy(cluster.Correct), func(ctx context.Context, step change.Step) error {
		switch step {
		case change.WithdrawCopy:
			c.withdrawn.Store(true)
			return nil
		case change.CheckCopyUnused:
			return c.checkUnused(ctx, own.Incarnation)
		case change.ForgetCopy:
			c.clean = false
			return c.inst.ForgetRestored()
		case change.RemoveCopy:
			return c.inst.RemoveRestored(ctx)
		}
		return change.UnknownStepError{Step: step}
	})
}

func (c *memberCopy) checkUnused(ctx context.Context, own cluster.Incarnation) error {
	ctx, cancel := context.WithTimeout(ctx, c.store.Timeout)
	defer cancel()
	v, err := c.store.ReadValue(ctx)
	record, written, unreadable := store.Decode(v)
	if err = cmp.Or(err, unreadable); err != nil {
		return err
	}
	if !written || !change.MayDiscardCopy(record.State, cluster.Member{Node: c.proc.Self, Incarnation: own}) {
		return errors.New(cluster.RollbackInProgress)
	}
	return nil
}
