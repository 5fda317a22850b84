// Package checker looks for what a running Postgres tolerates, but its next start, promotion or rewind
// would not.
package checker

import (
	"cmp"
	"context"
	"fmt"
	"path/filepath"
	"runtime"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"
	"golang.org/x/sys/unix"

	"github.com/holdfast-db/holdfast/internal/alarm"
	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/instance/datadir"
	"github.com/holdfast-db/holdfast/internal/node/instance/dircheck"
	"github.com/holdfast-db/holdfast/internal/node/instance/lifecycle"
	"github.com/holdfast-db/holdfast/internal/node/instance/observed"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgconf"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgenv"
	"github.com/holdfast-db/holdfast/internal/node/instance/postmaster"
	"github.com/holdfast-db/holdfast/internal/node/instance/session"
	"github.com/holdfast-db/holdfast/internal/node/instance/startcheck"
	"github.com/holdfast-db/holdfast/internal/node/instance/worker"
	"github.com/holdfast-db/holdfast/internal/postgres/wal"
	"github.com/holdfast-db/holdfast/internal/sys/fileops"
	"github.com/holdfast-db/holdfast/internal/sys/pulse"
)

const (
	checkInterval = time.Second
	// slowCheckInterval is the minimum time between scans of all files, and between runs of
	// postgres on a configuration that is invalid and unchanged.
	slowCheckInterval = 5 * time.Second
	// reprobeInterval is the time between start probes of a configuration that is valid and unchanged.
	reprobeInterval = time.Minute
	// maxReplayPause is how long replay may stand still, unless a query holds it up.
	maxReplayPause = 12 * time.Second
)

// Checker looks for what a running Postgres tolerates, but its next start, promotion or rewind
// would not. It has its own goroutine, so a poll never waits for it.
type Checker struct {
	*pgenv.Env
	config             *pgconf.Config
	observed           *observed.State
	data               *datadir.Directory
	postmaster         *postmaster.Postmaster
	sessions           *session.Sessions
	failures           *lifecycle.StartFailures
	work               *worker.Queue
	checkReplacedPages func()

	nextConf pgconf.Cache // as a start would have it

	// Used only by run.
	incarnation cluster.Incarnation // of the data directory that parsed and scanned are about
	parsed      struct {
		digest string
		at     time.Time
		err    error
	}
	waldumpRun struct {
		next time.Time
		err  error
	}
	scanned struct {
		finding dircheck.Finding
		next    time.Time
	}
	received struct { // the oldest sampled position that is not replayed
		lsn cluster.LSN
		at  time.Time

		replayed cluster.LSN // when it last moved
		movedAt  time.Time
	}
	slow observed.SlowReplay

	mu           sync.Mutex
	last         checkResult
	nodeFile     string
	dependencies string // see ReportDependencies
	incompatible bool   // likewise
	// The texts of the configuration that was checked last, and of the last one that could start.
	checkedConf, validConf map[string][]byte
}

// New does no I/O.
func New(en *pgenv.Env, config *pgconf.Config, seen *observed.State, data *datadir.Directory, pm *postmaster.Postmaster,
	ss *session.Sessions, failures *lifecycle.StartFailures, work *worker.Queue, checkReplacedPages func()) *Checker {
	return &Checker{Env: en, config: config, observed: seen, data: data, postmaster: pm,
		sessions: ss, failures: failures, work: work, checkReplacedPages: checkReplacedPages}
}

// ReportNodeFile records why the agent or Postgres would not start with node.yaml as it is on disk, or "".
func (ck *Checker) ReportNodeFile(why string) {
	ck.mu.Lock()
	defer ck.mu.Unlock()
	ck.nodeFile = why
}

func (ck *Checker) nodeFileError() string {
	ck.mu.Lock()
	defer ck.mu.Unlock()
	return ck.nodeFile
}

type checkResult struct {
	start   string             // why Postgres would not start
	files   string             // a problem that outlasts a restart
	of      *postmaster.Server // the rest applies to this server only
	replay  string
	restart cluster.RestartNeed
}

// Annotate adds the latest result to an observation of s.
func (ck *Checker) Annotate(v *cluster.Postgres, s *postmaster.Server) {
	ck.mu.Lock()
	r, dependencies, incompatible := ck.last, ck.dependencies, ck.incompatible
	ck.mu.Unlock()
	v.Problem, v.NeedsRestart, v.CannotStart = r.files, cluster.RestartNone, r.start
	if s == nil {
		v.Problem = cmp.Or(ck.failures.Last(), r.files)
	} else if s == r.of && !v.Primary {
		v.Problem, v.NeedsRestart = cmp.Or(r.files, r.replay), r.restart
	}
	if !v.Primary {
		v.Problem = cmp.Or(v.Problem, dependencies)
	}
	v.Incompatible = incompatible && !v.Primary
}

// Run checks until ctx ends.
func (ck *Checker) Run(ctx context.Context) {
	var r checkResult
	for pulse.Sleep(ctx, checkInterval) {
		r = ck.check(ctx, r)
		ck.mu.Lock()
		ck.last = r
		ck.mu.Unlock()
	}
}

func (ck *Checker) check(ctx context.Context, previous checkResult) (r checkResult) {
	var invalid, edited, inherited, unportable string
	var files dircheck.Finding
	if ck.data.HasUsableData() {
		ck.forgetReplacedDirectory()
		seen, s := ck.observed.Last()
		conf := ck.readNextConf()
		next := startcheck.NewProbe(ck.Env, conf, ck.postmaster.RunningPID())
		invalid, edited, files = errorText(ck.checkConfig(ctx, next, seen)), errorText(pgconf.CheckEditedHBA(ck.Env)), ck.scan()
		ck.noteConf(conf, invalid == "")
		unportable = errorText(pgconf.CheckPortable(ck.Env, conf))
		if s != nil {
			ck.data.RecordLayout()
		}
		if _, answeredAt := ck.observed.LastActivity(); s != nil && time.Since(answeredAt) < checkInterval {
			r.of = s
			if previous.of == s && ck.postmaster.Current() == s {
				ck.failures.Clear()
			} else {
				ck.received.lsn = 0
			}
			if limits := ck.limitsOf(ctx, s); limits != nil && seen.Primary {
				inherited = limits.LostAtRestart(conf.Limits())
			} else if limits != nil {
				r.restart, r.replay = ck.checkStandby(ctx, limits, seen)
			}
		}
	}
	nodeFile := ck.nodeFileError() // matters only at the agent's next start
	r.start = cmp.Or(invalid, nodeFile)
	if files.Severity == dircheck.BreaksServer {
		r.start = files.Text
	}
	r.files = invalid
	if files.Severity >= dircheck.BreaksCopy {
		r.files = files.Text
	}
	r.files = cmp.Or(r.files, ck.Alarms.Active()[alarm.AgentSQL])
	if r.files == "" {
		r.files = errorText(ck.checkWaldump(ctx))
	}
	if invalid != "" || files.Severity == dircheck.BreaksServer {
		r.restart = cluster.RestartNone // it would not come back, and it still acknowledges commits
	}
	if ctx.Err() == nil {
		ck.Alarms.Set(alarm.ConfigInvalid, cmp.Or(invalid, nodeFile, edited))
		ck.Alarms.Set(alarm.DataDirectory, cmp.Or(ck.data.Status.Shortage().Text, files.Text, unportable))
		ck.Alarms.Set(alarm.ReplayStalled, r.replay)
		ck.Alarms.Set(alarm.LimitsInherited, inherited)
		ck.checkReplacedPages()
	}
	return r
}

// forgetReplacedDirectory drops what was found in a data directory that a rebuild has since replaced.
func (ck *Checker) forgetReplacedDirectory() {
	if now := ck.data.CurrentIncarnation(); now != ck.incarnation {
		ck.incarnation = now
		ck.parsed.digest, ck.parsed.err = "", nil
		ck.scanned.finding, ck.scanned.next = dircheck.Finding{}, time.Time{}
	}
}

func errorText(err error) string {
	if err == nil {
		return ""
	}
	return err.Error()
}

// checkConfig says why Postgres would not start, or rejects its pg_hba.conf. It runs postgres when the
// configuration or a file that it names has changed, and at intervals because the host may change too.
func (ck *Checker) checkConfig(ctx context.Context, next startcheck.Probe, seen cluster.Postgres) error {
	p := &ck.parsed
	digest, age := next.Digest(), time.Since(p.at)
	if digest != p.digest || p.err != nil && age > slowCheckInterval || age > reprobeInterval {
		next.Light = digest == p.digest && p.err == nil
		err := next.ParseAndRun(ctx)
		if err != nil && p.err == nil { // it may have read pg_control or a library while that was written
			err = next.ParseAndRun(ctx)
		}
		p.digest, p.at, p.err = digest, time.Now(), err
	}
	err := cmp.Or(p.err, next.CheckWithoutServer())
	if err == nil && seen.ReloadRejected {
		return ck.rejectedRule(ctx)
	}
	return err
}

// checkWaldump says why pg_waldump does not run. No standby can be elected without it.
func (ck *Checker) checkWaldump(ctx context.Context) error {
	last := &ck.waldumpRun
	if time.Now().Before(last.next) {
		return last.err
	}
	last.next, last.err = time.Now().Add(reprobeInterval), nil
	if _, err := ck.Output(ck.Command(ctx, "pg_waldump", "--version")); err != nil {
		last.next = time.Now().Add(slowCheckInterval)
		last.err = fmt.Errorf("an election needs pg_waldump, so reinstall PostgreSQL's server package: %w", err)
	}
	return last.err
}

// rejectedRule returns the first error that a running server finds in its pg_hba.conf.
func (ck *Checker) rejectedRule(ctx context.Context) error {
	var text string
	if !ck.query(ctx, "SELECT 'line ' || line_number || ': ' || coalesce(error, 'invalid rule') FROM pg_hba_file_rules WHERE error IS NOT NULL OR type IS NULL LIMIT 1", nil, &text) {
		return nil
	}
	return fmt.Errorf("%s, %s: correct postgres.hba and run `holdfast config reload`", ck.HBAPath(), text)
}

// query reads one row and reports whether it could.
func (ck *Checker) query(ctx context.Context, sql string, args []any, dest ...any) bool {
	ctx, cancel := context.WithTimeout(ctx, session.QueryTimeout)
	defer cancel()
	return ck.sessions.WithSpare(ctx, func(c *pgx.Conn) error { return c.QueryRow(ctx, sql, args...).Scan(dest...) }) == nil
}

// scan checks the top of the data directory, and all of it as often as 0.2% of a CPU allows.
func (ck *Checker) scan() dircheck.Finding {
	top := ck.data.ScanData(false)
	if top.Severity < dircheck.BreaksCopy && time.Now().After(ck.scanned.next) {
		ck.scanned.finding, ck.scanned.next = dircheck.Finding{}, time.Now().Add(slowCheckInterval)
		_ = ck.User.As(func() error {
			used := threadTime(func() { ck.scanned.finding = dircheck.Scan(ck.DataDir, true) })
			if ck.scanned.finding.Severity >= dircheck.BreaksCopy {
				used /= 10 // notice a repair sooner
			}
			ck.scanned.next = time.Now().Add(max(slowCheckInterval, 500*used))
			return nil
		})
	}
	return top.Worse(ck.scanned.finding)
}

// threadTime returns the CPU time that fn uses, which unlike elapsed time ignores a busy host.
func threadTime(fn func()) time.Duration {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	var before, after unix.Timespec
	_ = unix.ClockGettime(unix.CLOCK_THREAD_CPUTIME_ID, &before)
	fn()
	_ = unix.ClockGettime(unix.CLOCK_THREAD_CPUTIME_ID, &after)
	return time.Duration(after.Nano() - before.Nano())
}

// limitsOf returns the limits of s, or nil.
func (ck *Checker) limitsOf(ctx context.Context, s *postmaster.Server) *pgconf.Limits {
	return s.Limits(func() *pgconf.Limits { return ck.queryLimits(ctx) })
}

func (ck *Checker) queryLimits(ctx context.Context) *pgconf.Limits {
	l := &pgconf.Limits{}
	for i, name := range wal.LimitNames {
		if !ck.query(ctx, "SELECT setting::int, source = 'command line' FROM pg_settings WHERE name = $1", []any{name}, &l.Values[i], &l.Inherited[i]) {
			return nil
		}
	}
	return l
}

// checkStandby says whether a standby needs a restart, and why its replay is stalled.
func (ck *Checker) checkStandby(ctx context.Context, limits *pgconf.Limits, seen cluster.Postgres) (need cluster.RestartNeed, stalled string) {
	if !fileops.Exists(filepath.Join(ck.DataDir, "standby.signal")) {
		ck.work.Add(worker.Task{Files: ck.restoreSignal})
	}
	if primary, err := wal.ReadLimits(ck.DataDir); err == nil {
		need, stalled = limits.RestartNeed(primary)
	}
	if need == cluster.RestartRequired || ck.Reader { // a read replica may lag on purpose
		return need, stalled
	}
	limit := ck.config.NodeConfig().ReplayLimit()
	slow := ck.slow.Check(ck.observed.Replay.Current(), limit)
	if seen.Replayed != ck.received.replayed || seen.Replayed >= ck.received.lsn {
		ck.received.replayed, ck.received.movedAt = seen.Replayed, time.Now()
	}
	if seen.Replayed >= ck.received.lsn {
		ck.received.lsn, ck.received.at = seen.End, time.Now()
		return need, slow
	}
	var paused, delayed, held bool
	ck.query(ctx, "SELECT pg_is_in_recovery() AND pg_is_wal_replay_paused(), current_setting('recovery_min_apply_delay') <> '0', EXISTS (SELECT "+observed.ReplayIsHeldSQL+")",
		nil, &paused, &delayed, &held)
	if held {
		ck.observed.Replay.NoteHeld()
	}
	var queryDelay time.Duration // a promotion does not wait for that part
	if ck.observed.Replay.WasHeld() {
		queryDelay = pgconf.MaxQueryDelay
	}
	switch {
	case paused:
		stalled = "WAL replay is paused: run SELECT pg_wal_replay_resume() on this standby"
	case delayed:
		stalled = "recovery_min_apply_delay delays WAL replay: it is allowed only on a read replica"
		ck.work.Add(worker.Task{Files: func(context.Context) error {
			defer ck.postmaster.Reload()
			return ck.config.Repair()
		}})
	case time.Since(ck.received.movedAt) > maxReplayPause+ck.Patience+queryDelay:
		stalled = observed.ReplayStandsStill
	case slow != "":
		stalled = slow
	case time.Since(ck.received.at) > limit+queryDelay:
		stalled = fmt.Sprintf("WAL replay is more than %s behind, and a promotion would wait for it", limit)
	}
	return cluster.RestartNone, stalled
}

// restoreSignal recreates standby.signal on a running standby. It runs in the worker, where a
// promotion clears the upstream before Postgres removes the file.
func (ck *Checker) restoreSignal(context.Context) error {
	if ck.config.PrimaryConninfo() == "" || ck.postmaster.Current() == nil {
		return nil
	}
	ck.Log.Warn("standby.signal was removed, recreating it")
	return ck.data.SignalStandby()
}

// ReportDependencies records why this member would serve its databases wrongly as the primary, or "".
// incompatible says that the cause is on this host, so that another standby may do better.
func (ck *Checker) ReportDependencies(problem string, incompatible bool) {
	ck.mu.Lock()
	defer ck.mu.Unlock()
	ck.dependencies, ck.incompatible = problem, incompatible
}
