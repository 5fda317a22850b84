package restore

import (
	"context"
	"fmt"

	"github.com/holdfast-db/holdfast/internal/archive"
	"github.com/holdfast-db/holdfast/internal/archive/archiveapi"
	"github.com/holdfast-db/holdfast/internal/postgres/wal"
	"github.com/holdfast-db/holdfast/internal/postgres/xlog"
)

// Locate finds o.Target, and writes nothing.
func Locate(ctx context.Context, a *archive.Archive, o Options) (archiveapi.Location, error) {
	ctx = o.Progress.WaitOutOutages(ctx, o.Wait)
	j, err := planJob(ctx, a, o)
	if err == nil {
		err = j.stopAtRecord(ctx)
	}
	if err != nil {
		offerEarlierBackup(ctx, a, o, err)
		return archiveapi.Location{}, err
	}
	l := archiveapi.Location{Backup: j.backup.ID, Follow: j.Timeline, Timeline: j.history.Timeline(), Stop: j.stop, Highest: j.stream.HighestTimeline(),
		BackupBytes: j.backup.Size, WALBytes: int64(j.stop - j.backup.BeginLSN), Tablespaces: j.backup.Tablespaces, Notes: j.result.Notes, Warnings: j.result.Warnings, Losses: j.result.Losses}
	if l.Follow == 0 {
		l.Follow = j.stream.LatestTimeline()
	}
	return l, nil
}

// Standby restores to o.Target like Run, but does not end recovery. The directory has
// standby.signal, and its WAL ends at the target, so a cluster can promote it on a timeline of its
// choice. o.Tablespaces may name tablespaces that the backup lacks.
func Standby(ctx context.Context, a *archive.Archive, o Options) (Result, error) {
	o.staysInRecovery = true
	r, err := execute(ctx, a, o, func(j *job) []step {
		return []step{j.stopAtRecord, j.claim, j.extract, j.completeDirs, j.recover, j.commit}
	})
	offerEarlierBackup(ctx, a, o, err)
	return r, err
}

// stopAtRecord moves the stop back to the end of the last whole record, and notes where that begins.
func (j *job) stopAtRecord(ctx context.Context) error {
	p := planner{Options: j.Options, catalog: j.catalog}
	var start, end xlog.LSN
	for from := j.stop; end == 0; { // a record may be longer than a segment
		if from == j.backup.BeginLSN {
			return archive.Corrupt(j.stream.Key(from), fmt.Errorf("no record ends before %s", j.stop))
		}
		from = max(j.stream.Segment(from-1).Start, j.backup.BeginLSN) // after a switch, the later pages of a segment are empty
		err := p.scan(ctx, from, j.stop, func(r xlog.Record) bool {
			start, end = r.Start, r.End
			return true
		})
		if err != nil {
			return err
		}
	}
	j.lastRecordStart, j.stop, j.history = start, end, j.stream.History.Before(end)
	return nil
}

// targetSettings make the server exit after the last record.
func (j *job) targetSettings() []string {
	return []string{"recovery_target_lsn=" + j.lastRecordStart.String(), "recovery_target_inclusive=on", "recovery_target_action=shutdown"}
}

// finishStandby follows the replay. A server that misses its recovery target fails, so it is complete.
func (j *job) finishStandby(f *feed, atBackup wal.Limits) error {
	control, err := wal.ReadControl(j.Dir)
	if err != nil {
		return err
	}
	// That record was changed for this host, and pg_wal must have the WAL of the archive.
	if f.lastTablespace > j.stream.Segment(xlog.LSN(control.Redo)).Start {
		return fmt.Errorf("%w to %s: a tablespace was created just before it, at LSN %s: choose an earlier target, or one after a checkpoint in a later WAL segment",
			ErrUnreachable, j.Target, f.lastTablespace)
	}
	if lost := j.catalog.LostHistory; lost != nil {
		return lost
	}
	if err := j.writeHistory(j.history); err != nil {
		return err
	}
	j.result.EndLSN, j.result.Timeline, j.result.LastCommit = j.stop, j.history.Timeline(), f.lastCommit
	for i := range atBackup {
		j.result.Limits[i] = max(atBackup[i], f.highestLimits[i])
	}
	if err := j.data.Remove("recovery.signal"); err != nil {
		return err
	}
	return j.writeFile("standby.signal", nil)
}
