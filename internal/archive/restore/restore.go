// Package restore makes data directories from an archive: a recovered primary,
// the seed of a standby, or a scratch copy that proves a backup.
package restore

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"syscall"
	"time"

	"github.com/holdfast-db/holdfast/internal/archive"
	"github.com/holdfast-db/holdfast/internal/archive/archiveapi"
	"github.com/holdfast-db/holdfast/internal/archive/pagelist"
	"github.com/holdfast-db/holdfast/internal/archive/repair"
	"github.com/holdfast-db/holdfast/internal/postgres"
	"github.com/holdfast-db/holdfast/internal/postgres/localpg"
	"github.com/holdfast-db/holdfast/internal/postgres/wal"
	"github.com/holdfast-db/holdfast/internal/postgres/xlog"
)

// Options configures a restore. Only Dir is required.
type Options struct {
	Dir      string // missing or empty, unless Delta is set
	Delta    bool   // repair a stopped data directory of the same cluster in place; only for Run
	Target   archiveapi.Target
	Backup   string        // ID; default: the newest that precedes the target
	Timeline xlog.Timeline // default: the latest

	// Tablespaces maps a tablespace's name or OID to its directory. The others go
	// to TablespacePrefix + OID, by default Dir + "-tablespace-". A tablespace
	// never returns to its original path unless it is named here.
	Tablespaces      map[string]string
	TablespacePrefix string
	Settings         map[string]string // for postgresql.auto.conf
	PauseJobs        bool              // turn off subscriptions and schedulers; only for Run

	KeepFree int64 // bytes on the disk of Dir that belong to a member, and do not count as free

	BinDir   string // default: found by the backup's major version
	OSUser   string // who owns the result when root restores; default postgres
	Jobs     int    // objects extracted in parallel; default: the CPUs, from 2 to 8
	Progress archive.ProgressFunc
	Wait     time.Duration // for a bucket that is down; see ProgressFunc.WaitOutOutages

	staysInRecovery bool                      // see Standby
	omit            func(pagelist.Entry) bool // see Scratch
}

func (o Options) jobs() int { return cmp.Or(max(o.Jobs, 0), min(max(runtime.GOMAXPROCS(0), 2), 8)) }

// Result describes a restored data directory.
type Result struct {
	Dir         string                  `json:"directory"`
	Backup      string                  `json:"backup"`
	EndLSN      xlog.LSN                `json:"end_lsn"`
	Timeline    xlog.Timeline           `json:"timeline"`              // on which the directory continues
	LastCommit  time.Time               `json:"last_commit,omitzero"`  // zero if none followed the backup's start
	Tablespaces []archiveapi.Tablespace `json:"tablespaces,omitempty"` // with their new locations
	BinDir      string                  `json:"postgres_bin"`
	OSUser      string                  `json:"os_user"`
	Notes       []string                `json:"notes,omitempty"`    // changes that the user should know of
	Warnings    []string                `json:"warnings,omitempty"` // reasons to doubt the data
	Losses      archiveapi.Losses       `json:"losses,omitempty"`   // the warnings that the user must accept
	Resume      []Statement             `json:"resume,omitempty"`   // undoes Options.PauseJobs
	Delta       *DeltaResult            `json:"delta,omitempty"`    // if an existing directory was repaired

	Limits wal.Limits `json:"-"` // the highest in the replayed WAL; only from Standby
}

// Run restores to o.Target. It leaves a recovered, cleanly stopped and flushed
// primary, on a timeline that the archive does not use, with archiving and
// replication settings removed. A cluster can adopt that directory.
//
// Run only reads the archive. After an error the target is as it was before, or
// with o.Delta does not start. The caller must have Result.Losses accepted.
func Run(ctx context.Context, a *archive.Archive, o Options) (Result, error) {
	r, err := execute(ctx, a, o, func(j *job) []step {
		return []step{j.claim, j.extract, j.completeDirs, j.recover, j.commit}
	})
	offerEarlierBackup(ctx, a, o, err)
	return r, err
}

// Seed prepares o.Dir as pg_basebackup would for a standby: the backup with the
// primary's configuration, standby.signal, and in pg_wal the archived segments
// since. The standby must stream from Result.EndLSN on. o.Target is ignored.
func Seed(ctx context.Context, a *archive.Archive, o Options) (Result, error) {
	o.Target = archiveapi.Target{}
	return execute(ctx, a, o, func(j *job) []step {
		return []step{j.claim, j.extract, j.completeDirs, j.fillWAL, j.commit}
	})
}

// step is one part of a restore.
type step func(context.Context) error

func run(ctx context.Context, steps ...step) error {
	for _, s := range steps {
		if err := s(ctx); err != nil {
			return err
		}
	}
	return nil
}

// execute plans a restore and takes its steps. If one fails, it cleans up.
func execute(ctx context.Context, a *archive.Archive, o Options, steps func(*job) []step) (Result, error) {
	unusable := checkEmpty(o.Dir)
	o.Delta = o.Delta && errors.Is(unusable, ErrNotEmpty)
	if o.Delta {
		unusable = nil
	}
	if err := cmp.Or(checkSettings(o.Settings), unusable); err != nil {
		return Result{}, err
	}
	ctx = o.Progress.WaitOutOutages(ctx, o.Wait)
	j, err := planJob(ctx, a, o)
	if err != nil {
		return Result{}, err
	}
	defer j.close()
	j.warnOfLaterCommits(ctx)
	err = run(ctx, steps(j)...)
	if errors.Is(err, syscall.ENOSPC) {
		err = fmt.Errorf("the disk of %s is full: free some space or choose another directory (%w)", j.Dir, err)
	}
	if err != nil && j.Delta {
		return Result{}, j.abandonDelta(err)
	} else if err != nil {
		return Result{}, errors.Join(err, j.rollBack())
	}
	return j.result, nil
}

// warnOfLaterCommits looks for signs that the cluster went on elsewhere.
func (j *job) warnOfLaterCommits(ctx context.Context) {
	toLatest := j.Target == (archiveapi.Target{})
	if next, err := j.archive.Successor(ctx); err != nil {
		j.warn("%v", err)
	} else if next != "" && toLatest {
		j.warn("this archive ends at a major upgrade, and later commits are in %s", next)
	}
	if q, _ := j.archive.ReadQuestion(ctx); q.Refused && !q.Answered {
		const text = "since this archive's last commit, its cluster has run with another history, as after a revert to disk images. Those commits are not here: see `holdfast status`, and the cluster's present archive.url."
		if toLatest {
			j.lose(archiveapi.OtherHistory, text)
		} else {
			j.warn(text)
		}
	}
}

// planJob lists the archive from the backup that the restore most likely needs. It lists the rest
// only to search older WAL, to avoid a doubtful backup, or to say what can be restored instead.
func planJob(ctx context.Context, a *archive.Archive, o Options) (*job, error) {
	c, err := a.LoadFrom(ctx, archive.Start{Backup: o.Backup, Timeline: o.Timeline, Time: o.Target.Time, LSN: o.Target.LSN})
	if err != nil {
		return nil, err
	}
	if then := c.TimelineAt(o.Target.Time); then != 0 && o.Timeline == 0 && !o.Target.Time.IsZero() {
		o.Timeline = then
		j, err := planJob(ctx, a, o)
		if err == nil && j.stop > c.WAL.History.End(j.history.Timeline()) {
			j.note("That time is on timeline %d, which a rollback has given up since.", j.history.Timeline())
		}
		return j, addPresentRanges(ctx, a, err)
	}
	j, err := newJob(ctx, a, c, o)
	doubted := err == nil && o.Backup == "" && j.backup.Doubt() != ""
	if !c.Partial() || !doubted && !errors.Is(err, ErrUnreachable) && !archive.IsDamage(err) {
		return j, err
	}
	o.Progress.Report("listing the archive", 0, 0)
	if c, err = a.Load(ctx, o.Timeline); err != nil {
		return nil, err
	}
	return newJob(ctx, a, c, o)
}

// addPresentRanges completes the refusal of a target on an earlier timeline, which lists only that one's ranges.
func addPresentRanges(ctx context.Context, a *archive.Archive, err error) error {
	if !errors.Is(err, ErrUnreachable) {
		return err
	}
	if c, loadErr := a.Load(ctx, 0); loadErr == nil {
		for _, r := range c.Ranges() {
			err = fmt.Errorf("%w\nRestorable on the present timeline: %s", err, r.Format(time.Local))
		}
	}
	return err
}

// job is one restore in progress.
type job struct {
	Options
	plan
	archive *archive.Archive
	catalog *archive.Catalog
	stream  *archive.Stream
	history xlog.History // up to the stop
	install localpg.Install

	lastRecordStart xlog.LSN // see stopAtRecord

	dirs   map[uint32]*destination // by tablespace OID
	data   *os.Root                // dirs[0]
	result Result

	hasUnlogged bool

	// Set by a delta restore.
	repair  *repair.Dir
	changed bool // the former contents are gone
}

func newJob(ctx context.Context, a *archive.Archive, c *archive.Catalog, o Options) (j *job, err error) {
	if o.Dir, err = filepath.Abs(o.Dir); err != nil {
		return nil, err
	}
	o.TablespacePrefix = cmp.Or(o.TablespacePrefix, o.Dir+"-tablespace-")
	j = &job{Options: o, archive: a, catalog: c, stream: c.WAL, dirs: map[uint32]*destination{}}
	if j.plan, err = makePlan(ctx, c, o); err != nil {
		return nil, withEarlierArchive(ctx, a, c, o.Target, err)
	}
	major := j.backup.Major()
	if major < postgres.MinMajor || major > postgres.MaxMajor {
		return nil, fmt.Errorf("backup %s is of PostgreSQL %d, and holdfast restores %d to %d: use barman-cloud-restore", j.backup.ID, major, postgres.MinMajor, postgres.MaxMajor)
	}
	if j.install, err = localpg.Find(ctx, o.BinDir, major, o.OSUser); err != nil {
		return nil, err
	}
	j.history = c.WAL.History.Before(j.stop)
	j.result = Result{Dir: o.Dir, Backup: j.backup.ID, BinDir: j.install.BinDir, OSUser: j.install.User}
	if j.newest.ID != j.backup.ID {
		j.note("Backup %s was not used: %s.", j.newest.ID, j.newest.Doubt())
	}
	if end, missing := c.MissingEnd(); missing && o.Target == (archiveapi.Target{}) {
		j.lose(archiveapi.MissingWAL, "timeline %d had commits up to %s, but the archive has lost its WAL after LSN %s.", end.Timeline, end.Reach(), c.WAL.End)
	} else if fork := forkAfter(ctx, a, c); fork > c.WAL.End && o.Target == (archiveapi.Target{}) {
		j.lose(archiveapi.MissingWAL, "timeline %d went on to LSN %s, where a later one began, but the archive has no WAL after LSN %s.", c.Timeline(), fork, c.WAL.End)
	}
	if why := j.backup.Suspect; why != "" {
		j.lose(archiveapi.SuspectBackup, "backup %s may hold damaged pages, so rows may be missing or wrong: %s", j.backup.ID, why)
	}
	if v := j.backup.Verification; v != nil && !v.OK {
		const text = "backup %s failed its last verification. Check the data, or choose another with --backup."
		// A restore checks every object that it reads, so one that reaches its target has met no damaged one.
		if v.Failure == "" && o.Target != (archiveapi.Target{}) {
			j.warn(text, j.backup.ID)
		} else {
			j.lose(archiveapi.FailedVerification, text, j.backup.ID)
		}
	}
	return j, nil
}

func (j *job) writeFile(name string, data []byte) error {
	if err := j.data.WriteFile(name, data, 0o600); err != nil {
		return err
	}
	return j.install.Chown(j.data, name)
}

func (j *job) note(format string, args ...any) {
	j.result.Notes = append(j.result.Notes, fmt.Sprintf(format, args...))
}

func (j *job) warn(format string, args ...any) {
	j.result.Warnings = append(j.result.Warnings, fmt.Sprintf(format, args...))
}

// fillWAL finishes a seed.
func (j *job) fillWAL(ctx context.Context) error {
	if lost := j.catalog.LostHistory; lost != nil { // a standby needs the real one
		return lost
	}
	start, end := j.backup.BeginLSN, j.stream.Segment(j.stop).Start
	h := j.history.Before(end)
	j.result.EndLSN, j.result.Timeline = end, h.Timeline()
	if err := j.checkSpace(int64(end - start)); err != nil {
		return err
	}
	if err := j.writeHistory(h); err != nil {
		return err
	}
	err := j.stream.Walk(ctx, start, end, func(s xlog.Segment, data []byte) error {
		j.Progress.Report("fetching WAL", int64(s.End-start), int64(end-start))
		if err := j.writeFile("pg_wal/"+s.Name(), data); err != nil {
			return err
		}
		return j.writeFile("pg_wal/archive_status/"+s.Name()+".done", nil)
	})
	if err != nil {
		return err
	}
	if err := j.removeSourceState(); err != nil {
		return err
	}
	if err := j.restoreConfigFiles(ctx); err != nil {
		return err
	}
	return j.writeFile("standby.signal", nil)
}

func (j *job) writeHistory(h xlog.History) error {
	for t := h.Timeline(); t > 1; t-- {
		if err := j.writeFile("pg_wal/"+wal.HistoryName(t), h.File(t)); err != nil {
			return err
		}
	}
	return nil
}

// incarnationName is in the data directory of a cluster member.
const incarnationName = "holdfast.incarnation"

// removeSourceState removes what describes the server that was backed up. Its
// tablespace_map would make PostgreSQL link to the original directories.
func (j *job) removeSourceState() (err error) {
	for _, name := range []string{incarnationName, "tablespace_map", "standby.signal", "recovery.signal", "postmaster.pid", "postmaster.opts"} {
		if err == nil {
			err = j.data.RemoveAll(name)
		}
	}
	return err
}
