package backup

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/alarm"
	"github.com/holdfast-db/holdfast/internal/archive"
	"github.com/holdfast-db/holdfast/internal/archive/basebackup"
	"github.com/holdfast-db/holdfast/internal/archive/ship"
	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/postgres/xlog"
	"github.com/holdfast-db/holdfast/internal/sys/timemath"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

const (
	catalogMaxAge = 15 * time.Minute // picks up what users did to the archive
	standbyWait   = 30 * time.Second // before a new primary takes a backup itself
)

// scheduler takes the base backups and prunes after them. It derives what is due from the archive,
// so a new primary continues the schedule.
type scheduler struct {
	*term
	archive *archive.Archive
	uploads *ship.Shipper
	tracker archive.Tracker

	loadedAt    time.Time // zero when the fields below are stale
	gapsSeen    int
	hasGaps     bool
	needsBackup bool
	nextFull    time.Time // scheduled backups before it are incremental

	distrusted map[string]cluster.NodeID // see noteFailedBackups
	lastBy     cluster.NodeID            // took the newest backup
	lastBegan  time.Time                 // likewise
	damaged    []cluster.NodeID

	newestSuspect bool

	loadRetry, backupRetry backoff
}

// backoff spaces out the attempts after a failure.
type backoff struct {
	delay time.Duration
	until time.Time
}

func (b *backoff) ready() bool { return time.Now().After(b.until) }

func (b *backoff) record(failed bool) {
	b.delay = min(max(2*b.delay, 5*time.Second), time.Hour)
	if !failed {
		b.delay = 0
	}
	b.until = time.Now().Add(b.delay)
}

func caughtUp(st ship.Status) bool { return st.Err == nil && !st.LastUpload.IsZero() }

func (sc *scheduler) run(ctx context.Context) {
	for tick(ctx, sc.requests.wake) {
		st := sc.shipping()
		if !caughtUp(st) {
			sc.loadedAt = time.Time{}
			sc.expect(alarm.BackupFailed, time.Time{}, 0) // archive-failing tells of it
			if why := failure(st, time.Now()); why != "" {
				sc.requests.finish(sc.requests.waiting(), Response{Error: "WAL archiving is failing: " + why})
			}
			continue
		}
		if sc.damageChanged() {
			sc.loadedAt = time.Time{}
		}
		stale := sc.stale.Swap(false)
		if stale && sc.hasGaps { // they may have been repaired
			sc.tracker.Reset()
		} else if stale {
			sc.tracker.ResetBackups()
		}
		if (stale || time.Since(sc.loadedAt) > catalogMaxAge || len(st.Gaps) != sc.gapsSeen) && sc.loadRetry.ready() {
			sc.gapsSeen = len(st.Gaps)
			sc.expectBackup() // the listing may hang
			sc.load(ctx)
		}
		sc.expectBackup()
		switch tickets := sc.requests.waiting(); {
		case len(tickets) > 0:
			sc.requests.finish(tickets, sc.backUp(ctx, sc.requests.allIncremental(tickets)))
		case sc.loadedAt.IsZero() || sc.awaitsStandby() || !sc.backupRetry.ready():
		case sc.backupIsDue() || sc.backupRetry.delay > 0:
			sc.backUp(ctx, sc.settings.policy.FullEvery > 0 && time.Now().Before(sc.nextFull))
		}
	}
}

// expectBackup sets the deadline of the next backup. The pause after an attempt does not count.
func (sc *scheduler) expectBackup() {
	due := sc.service.Status().NextBackup
	if sc.backupIsDue() {
		due = timemath.Later(sc.began, sc.backupRetry.until)
	}
	sc.expect(alarm.BackupFailed, due, sc.settings.policy.BackupEvery)
}

// needsFullBackup reports whether the newest backup cannot be relied on.
func (sc *scheduler) needsFullBackup() bool {
	return sc.needsBackup || sc.lastVerdict().needsBackup() || sc.mayHoldDamage()
}

// backupIsDue needs no catalog: it uses what this primary or an earlier one last read.
func (sc *scheduler) backupIsDue() bool {
	var last api.BackupSummary
	sc.service.share(func(x *api.SharedArchiveStatus) { last = x.BackupSummary })
	return last.Backups == 0 || sc.needsFullBackup() || !last.NextBackup.IsZero() && time.Now().After(last.NextBackup)
}

// nextBackups returns when the next backup of either kind is due, and when the next full one is.
// Incremental backups never put off a full one.
func nextBackups(p config.ArchivePolicy, last, lastFull time.Time) (next, full time.Time) {
	next, full = nextBackup(p, last), nextBackup(p, lastFull.Add(max(p.FullEvery-p.BackupEvery, 0)))
	if full.Before(next) {
		return full, full
	}
	return next, full
}

// nextBackup returns when the backup after one that began at last is due, or zero for never.
func nextBackup(p config.ArchivePolicy, last time.Time) time.Time {
	switch {
	case p.BackupEvery == 0 || last.IsZero():
		return time.Time{}
	case p.BackupAt == nil:
		return last.Add(p.BackupEvery)
	}
	// The margin keeps a standby's slow clock from causing a second backup.
	margin := min(time.Minute, p.BackupEvery/10)
	return last.Add(margin - *p.BackupAt).Truncate(p.BackupEvery).Add(p.BackupEvery + *p.BackupAt)
}

// load reads the catalog and updates the schedule, the status and the alarms. It returns nil after a failure.
func (sc *scheduler) load(ctx context.Context) *archive.Catalog {
	c, err := sc.tracker.Load(ctx, sc.archive)
	return sc.adopt(ctx, c, err)
}

// adopt is the part of load that follows the listing.
func (sc *scheduler) adopt(ctx context.Context, c *archive.Catalog, err error) *archive.Catalog {
	if err == nil {
		err = sc.markSuspects(ctx, c)
	}
	var pruned []string
	if err == nil && len(goneFrom(sc.overview.Load(), c)) > 0 {
		pruned, err = sc.archive.Pruned(ctx)
	}
	sc.loadRetry.record(err != nil)
	if err != nil {
		sc.loadedAt = time.Time{}
		sc.service.Log.Warn("cannot list the backups", "error", err)
		if sc.backupIsDue() || sc.loadRetry.delay > catalogMaxAge { // by then, it holds up verification and pruning too
			sc.report(alarm.BackupFailed, fmt.Errorf("cannot list the backups: %w", err))
		}
		return nil
	}
	if sc.backupRetry.delay == 0 {
		sc.report(alarm.BackupFailed, nil)
	}
	sc.noteFailedBackups(c)
	listed, was := sc.overview.Swap(overviewOf(c)), sc.service.Status().BackupSummary
	gaps := c.Gaps()
	sc.hasGaps = len(gaps) > 0
	sum, newest, latest := summarize(c)
	if sum.Backups > 0 {
		sum.NextBackup, sc.nextFull = nextBackups(sc.settings.policy, newest.BeginTime, newest.Full().BeginTime)
		sc.lastBy, sc.lastBegan = cluster.NodeID(basebackup.MemberOf(newest)), newest.BeginTime
	}
	sc.report(alarm.BackupIncomplete, skippedError(sum.LastBackupID, newest.Skipped))
	sc.noteLoss(catalogLoss(listed, was, sum, c, pruned), false)
	sc.share(func(x *api.SharedArchiveStatus) {
		x.BackupSummary, x.LostCommits = sum, ""
		if err := c.LostError(); err != nil {
			x.LostCommits = err.Error()
		}
	})
	sc.loadedAt = time.Now()
	sc.needsBackup = c.NeedsBackup() || !latest.OK && latest.Backup == sum.LastBackupID
	candidate := sum.LastBackupID
	if sc.needsFullBackup() {
		candidate = ""
	}
	sc.noteVerifications(candidate, sc.lastBy, latest, sum.LastVerified.Before(was.LastVerified))
	if n := len(gaps); n > 0 && sc.needsBackup {
		err = fmt.Errorf("the archive lacks WAL from %s to %s; later commits can be restored once the new base backup finishes", gaps[n-1].Start, gaps[n-1].End)
	}
	sc.report(alarm.ArchiveGap, err)
	return c
}

func skippedError(id string, skipped []string) error {
	if len(skipped) == 0 {
		return nil
	}
	return fmt.Errorf("backup %s lacks these symbolic links or special files in the data directory, and what they point to: %s. Remove them or replace them with copies, then run `holdfast backup create`",
		id, strings.Join(skipped[:min(len(skipped), 10)], ", "))
}

func (sc *scheduler) backUp(ctx context.Context, incremental bool) (out Response) {
	sc.config.forget()
	sc.noteProgress(alarm.BackupFailed)
	_ = sc.audit(ctx, sc.archive, sc.uploads, true) // puts back what the backup needs; the backup reports what is still wrong
	req := Request{Op: OpBackup, Incremental: incremental && !sc.needsFullBackup()}
	req.Repaired = req.Incremental && sc.hadDamageSince(ctx, sc.lastBegan)
	// A standby's backup starts at the last checkpoint, which must be inside the archive.
	err := sc.service.withConn(ctx, func(c *pgx.Conn) error {
		if _, err := c.Exec(ctx, "CHECKPOINT"); err != nil {
			return err
		}
		return c.QueryRow(ctx, "SELECT (checkpoint_lsn - '0/0')::bigint FROM pg_control_checkpoint()").Scan(&req.Checkpoint)
	})
	if err == nil && sc.lastVerdict().needsBackup() {
		// An archive that was emptied has no WAL yet, by which the worker could recognize it.
		ctx, cancel := context.WithTimeout(ctx, workerSilence)
		_ = sc.uploadPast(ctx, sc.uploads, xlog.LSN(req.Checkpoint)) // the worker reports what is missing
		cancel()
	}
	if err == nil {
		out, err = sc.delegate(ctx, sc.workers(), req)
	}
	if err != nil {
		sc.backupRetry.record(true)
		sc.report(alarm.BackupFailed, fmt.Errorf("the base backup failed: %w", err))
		return Response{Error: err.Error()}
	}
	sc.service.Log.Info("base backup finished", "backup", out.Backup.ID, "node", out.Node, "stored_mb", out.Backup.StoredSize>>20)
	if b := out.Backup; b.ComparedBecause != "" {
		sc.service.Log.Info("the incremental backup read the whole database", "backup", b.ID, "reason", b.ComparedBecause)
	}
	if b := out.Backup; incremental && !b.Incremental() {
		if !req.Incremental {
			b.FullBecause = "there is no sound backup to build on"
		}
		sc.service.Log.Info("took a full backup in place of an incremental one", "backup", b.ID, "reason", b.FullBecause)
	}
	sc.report(alarm.BackupFailed, nil)
	sc.damageChanged()
	listed := sc.auditAndLoad(ctx) // so that the prune knows which backups are suspect
	if sc.newestSuspect && !sc.loadedAt.IsZero() {
		out.Backup.Suspect = suspectBecause(string(out.Node))
	}
	tracked := sc.tracker.Load
	if listed != nil {
		tracked = func(context.Context, *archive.Archive) (*archive.Catalog, error) { return listed, nil }
	}
	pruned := sc.prune(ctx, sc.archive, tracked, archive.Retention{InUse: sc.beingVerified()})
	if pruned || sc.loadedAt.IsZero() {
		sc.tracker.ResetBackups()
		sc.load(ctx)
	}
	sc.backupRetry.record(sc.needsBackup || sc.mayHoldDamage() || sc.lastVerdict().needsBackup()) // never loop on backups that do not help
	wait.Signal(sc.copyNow)
	return out
}

// auditAndLoad lists all backups during an audit. It lists them again if the audit has repaired anything or changed its verdict.
func (sc *scheduler) auditAndLoad(ctx context.Context) *archive.Catalog {
	var auditing sync.WaitGroup
	auditing.Go(func() { _ = sc.audit(ctx, sc.archive, sc.uploads, false) }) // the next one reports a failure
	sc.tracker.ResetBackups()
	c, err := sc.tracker.Load(ctx, sc.archive)
	auditing.Wait()
	if sc.stale.Load() {
		sc.tracker.ResetBackups()
		return sc.load(ctx)
	}
	return sc.adopt(ctx, c, err)
}

// standbys returns the streaming members that may run a job. Read replicas may delay replay,
// so they do not.
func standbys(s State) (nodes []cluster.NodeID) {
	for _, x := range s.Postgres.Senders {
		if n, ok := s.ClusterState.Node(x.Member.Node); ok && x.Named && x.Streaming && !n.Reader && !n.Leaving {
			nodes = append(nodes, n.ID)
		}
	}
	return nodes
}

func (t *term) awaitsStandby() bool {
	s := t.service.State()
	return time.Since(t.began) < standbyWait && len(standbys(s)) == 0 &&
		slices.ContainsFunc(s.ClusterState.Nodes, func(n cluster.Node) bool { return n.ID != t.service.Self && !n.Witness && !n.Reader })
}
