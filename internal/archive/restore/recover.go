package restore

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/holdfast-db/holdfast/internal/archive"
	"github.com/holdfast-db/holdfast/internal/archive/archiveapi"
	"github.com/holdfast-db/holdfast/internal/postgres/localpg"
	"github.com/holdfast-db/holdfast/internal/postgres/wal"
	"github.com/holdfast-db/holdfast/internal/postgres/xlog"
)

// ErrRecovery means that PostgreSQL could not replay intact objects.
var ErrRecovery = errors.New("recovery failed")

// recover replays the WAL, promotes unless the directory stays in recovery, and stops the server.
func (j *job) recover(ctx context.Context) error {
	if err := j.removeSourceState(); err != nil {
		return err
	}
	if err := j.restoreConfigFiles(ctx); err != nil {
		return err
	}
	configured, err := j.configure(ctx)
	if err == nil {
		err = j.writeFile("recovery.signal", nil)
	}
	if err == nil && j.Delta {
		err = j.allowReplay(ctx)
	}
	limits, limitsErr := wal.ReadLimits(j.Dir)
	if err := cmp.Or(err, limitsErr); err != nil {
		return err
	}
	lowered := j.fitMemory(ctx, configured) // now, because endReplay blocks the directory again
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	running := maps.Clone(configured)
	maps.Copy(running, j.limitsFor(limits, configured))
	feed, err := startFeed(ctx, j, limits, running, cancel)
	if err != nil {
		return err
	}
	defer feed.close()
	server, err := j.replay(ctx, feed)
	if server == nil {
		return cmp.Or(context.Cause(ctx), err)
	}
	feed.close()
	switch {
	case ctx.Err() != nil:
		return context.Cause(ctx)
	case err != nil && server.Starved():
		return fmt.Errorf("recovery ran out of disk space or memory: %w", err)
	case err != nil && feed.requested == 0:
		return fmt.Errorf("%w\nInstall what it lacks, or override a setting with --set NAME=VALUE", err)
	case err != nil:
		return fmt.Errorf("%w: %w", ErrRecovery, err)
	}
	if j.staysInRecovery {
		err = j.finishStandby(feed, limits)
	} else {
		err = j.checkEnd(feed)
	}
	if err == nil && j.PauseJobs {
		err = j.detachSubscriptions(ctx, j.limitsFor(feed.lastLimits, configured))
	}
	if err == nil && j.Delta {
		err = j.endReplay()
	}
	if err != nil {
		return err
	}
	for _, oid := range feed.tablespaces {
		if err := j.moveOut(ctx, oid); err != nil {
			return err
		}
	}
	if err := j.overrideSettings(lowered); err != nil {
		return fmt.Errorf("adapt the memory settings to this host: %w", err)
	}
	if err := j.pauseSchedulers(configured); err != nil {
		return fmt.Errorf("turn off the scheduled jobs: %w", err)
	}
	j.addWarnings()
	if err := j.forgetDroppedTablespaces(); err != nil {
		return err
	}
	if err := j.keepLimits(feed.lastLimits, configured); err != nil {
		return err
	}
	return j.data.RemoveAll("backup_label.old")
}

// replay runs PostgreSQL until it has promoted and stopped, and returns the last server. The
// feed ends a server whose limits are too low for the next segment, and the next one resumes.
func (j *job) replay(ctx context.Context, f *feed) (*localpg.Server, error) {
	for {
		settings := append(f.startSettings(),
			"restore_command="+restoreCommand, fmt.Sprint("recovery_target_timeline=", uint32(j.history.Timeline())),
			"hot_standby=off", "wal_recycle=off", "wal_keep_size=0", "log_checkpoints=off",
			"fsync=off", // commit flushes everything once
			"allow_in_place_tablespaces=on", "wal_buffers=-1")
		if j.backup.Major() >= 14 {
			settings = append(settings, "min_dynamic_shared_memory=0")
		}
		await := (*localpg.Server).AwaitReady
		if j.staysInRecovery {
			settings, await = append(settings, j.targetSettings()...), (*localpg.Server).Wait
		}
		server, err := j.install.Start(ctx, j.Dir, settings...)
		if err != nil {
			return nil, err
		}
		if err = await(server); err == nil {
			return server, server.Stop()
		}
		if !f.needsRestart() || ctx.Err() != nil {
			return server, err
		}
	}
}

// addWarnings says where the archive may hold a better result than this one.
func (j *job) addWarnings() {
	if lost := j.catalog.LostHistory; lost != nil {
		j.warn("%v. This restore did not need it, but older backups cannot be used.", lost)
	}
	if skipped := j.backup.Skipped; len(skipped) > 0 {
		j.warn("the backup lacks these symbolic links or special files, and what they point to: %s.", strings.Join(skipped, ", "))
	}
	if j.hasUnlogged {
		j.note("Unlogged tables are empty: no backup holds their rows.")
	}
	var told []xlog.Timeline
	for _, l := range j.catalog.Lost {
		if j.Target == (archiveapi.Target{}) && l.Timeline < j.history.Timeline() {
			j.warn("the cluster went on without commits up to %s. To restore them, add --timeline %d.", l.Reach(), l.Timeline)
			told = append(told, l.Timeline)
		}
	}
	for i, ancestor := range j.history[:len(j.history)-1] {
		last := j.stream.LastAbandonedCommit(ancestor.Timeline)
		rolledBack := slices.ContainsFunc(j.catalog.RolledBack(), func(r archive.Rollback) bool {
			return ancestor.Timeline <= r.Timeline && r.Timeline < j.history[i+1].Timeline
		})
		if last.After(j.result.LastCommit) && last.After(j.backup.EndTime) && !rolledBack && !slices.Contains(told, ancestor.Timeline) {
			j.warn("a failover abandoned later commits, up to %s. To restore them, add --timeline %d.", last.Local().Format(archiveapi.TimeFormat), ancestor.Timeline)
		}
	}
}

// checkEnd proves that PostgreSQL replayed the last record. It treats any WAL
// that it cannot read as the end, and promotes without an error.
func (j *job) checkEnd(f *feed) error {
	timeline := j.stream.HighestTimeline() + 1
	file, err := j.data.ReadFile("pg_wal/" + wal.HistoryName(timeline))
	if err != nil {
		return fmt.Errorf("%w: %w", ErrRecovery, err)
	}
	h, err := xlog.ParseHistory(timeline, file)
	if err != nil {
		return err
	}
	if !f.complete || h.Fork() < f.lastRecord {
		return fmt.Errorf("%w: replay ended at %s, before %s (see %s)", ErrRecovery, h.Fork(), j.stop, j.stream.Key(h.Fork()))
	}
	j.result.EndLSN, j.result.Timeline, j.result.LastCommit = h.Fork(), timeline, f.lastCommit
	return nil
}
