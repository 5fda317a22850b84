package instance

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

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/alarm"
	"github.com/holdfast-db/holdfast/internal/node/instance/dircheck"
	"github.com/holdfast-db/holdfast/internal/postgres/wal"
	"github.com/holdfast-db/holdfast/internal/sys/pulse"
)

var (
	alarmConfigInvalid   = alarm.Define("config-invalid")
	alarmDataDirectory   = alarm.Define("data-directory")
	alarmLimitsInherited = alarm.Define("limits-inherited")
)

// AlarmReplayStalled is raised on a standby whose promotion would wait too long for replay.
var AlarmReplayStalled = alarm.Define("replay-stalled")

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

// checker looks for what a running Postgres tolerates, but its next start, promotion or rewind
// would not. It has its own goroutine, so a poll never waits for it.
type checker struct {
	*env
	config             *pgConfig
	observed           *observations
	data               *dataDirectory
	postmaster         *postmaster
	sessions           *sessions
	failures           *startFailures
	work               *worker
	checkReplacedPages func()

	nextConf, storedConf confCache // as a start would have it, and as it is on disk

	// Used only by run.
	parsed struct {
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
	slow slowReplay

	mu           sync.Mutex
	last         checkResult
	nodeFile     error
	dependencies string // see ReportDependencies
	// validConf has the texts of the last configuration that could start, and invalidConf says
	// that the present one cannot.
	validConf   map[string][]byte
	invalidConf bool
}

// newChecker does no I/O.
func newChecker(en *env, config *pgConfig, seen *observations, data *dataDirectory, pm *postmaster,
	ss *sessions, failures *startFailures, work *worker, checkReplacedPages func()) *checker {
	return &checker{env: en, config: config, observed: seen, data: data, postmaster: pm,
		sessions: ss, failures: failures, work: work, checkReplacedPages: checkReplacedPages}
}

// ReportNodeFile records why the agent or Postgres would not start with node.yaml as it is on disk, or nil.
func (ck *checker) ReportNodeFile(err error) {
	ck.mu.Lock()
	defer ck.mu.Unlock()
	ck.nodeFile = err
}

func (ck *checker) nodeFileError() error {
	ck.mu.Lock()
	defer ck.mu.Unlock()
	return ck.nodeFile
}

type checkResult struct {
	start   string  // why Postgres would not start
	files   string  // a problem that outlasts a restart
	of      *server // the rest applies to this server only
	replay  string
	restart cluster.RestartNeed
}

// annotate adds the latest result to an observation of s.
func (ck *checker) annotate(v *cluster.Postgres, s *server) {
	ck.mu.Lock()
	r, dependencies := ck.last, ck.dependencies
	ck.mu.Unlock()
	v.Problem, v.NeedsRestart, v.CannotStart = r.files, cluster.RestartNone, r.start
	if s == nil {
		v.Problem = cmp.Or(ck.failures.last(), r.files)
	} else if s == r.of && !v.Primary {
		v.Problem, v.NeedsRestart = cmp.Or(r.files, r.replay), r.restart
	}
	if !v.Primary {
		v.Problem = cmp.Or(v.Problem, dependencies)
	}
}

func (ck *checker) run(ctx context.Context) {
	var r checkResult
	for pulse.Sleep(ctx, checkInterval) {
		r = ck.check(ctx, r)
		ck.mu.Lock()
		ck.last = r
		ck.mu.Unlock()
	}
}

func (ck *checker) check(ctx context.Context, previous checkResult) (r checkResult) {
	var invalid, edited, inherited, unportable string
	var files dircheck.Finding
	if ck.data.hasUsableData() {
		seen, s := ck.observed.last()
		conf := ck.nextConf.read(ck.env, newPGConfig(ck.env, ck.config.userConfig()))
		next := newStartProbe(ck.env, conf, ck.postmaster.runningPID())
		invalid, edited, files = errorText(ck.checkConfig(ctx, next, seen)), errorText(checkEditedHBA(ck.env)), ck.scan()
		ck.noteConf(conf, invalid == "")
		if unportable = errorText(checkPortable(ck.env, conf)); s != nil {
			ck.data.recordLayout()
		}
		if _, answeredAt := ck.observed.lastActivity(); s != nil && time.Since(answeredAt) < checkInterval {
			if r.of = s; previous.of == s && ck.postmaster.current() == s {
				ck.failures.clear()
			} else {
				ck.received.lsn = 0
			}
			if limits := ck.limitsOf(ctx, s); limits != nil && seen.Primary {
				inherited = limits.lostAtRestart(conf.limits())
			} else if limits != nil {
				r.restart, r.replay = ck.checkStandby(ctx, limits, seen)
			}
		}
	}
	nodeFile := errorText(ck.nodeFileError()) // matters only at the agent's next start
	if r.start = cmp.Or(invalid, nodeFile); files.Severity == dircheck.BreaksServer {
		r.start = files.Text
	}
	if r.files = invalid; files.Severity >= dircheck.BreaksCopy {
		r.files = files.Text
	}
	r.files = cmp.Or(r.files, ck.cfg.Alarms.Active()[AlarmAgentSQL.String()])
	if r.files == "" {
		r.files = errorText(ck.checkWaldump(ctx))
	}
	if invalid != "" || files.Severity == dircheck.BreaksServer {
		r.restart = cluster.RestartNone // it would not come back, and it still acknowledges commits
	}
	if ctx.Err() == nil {
		ck.cfg.Alarms.Set(alarmConfigInvalid, cmp.Or(invalid, nodeFile, edited))
		ck.cfg.Alarms.Set(alarmDataDirectory, cmp.Or(ck.data.status.shortage().text, files.Text, unportable))
		ck.cfg.Alarms.Set(AlarmReplayStalled, r.replay)
		ck.cfg.Alarms.Set(alarmLimitsInherited, inherited)
		ck.checkReplacedPages()
	}
	return r
}

func errorText(err error) string {
	if err == nil {
		return ""
	}
	return err.Error()
}

// checkConfig says why Postgres would not start, or rejects its pg_hba.conf. It runs postgres when the
// configuration or a file that it names has changed, and at intervals because the host may change too.
func (ck *checker) checkConfig(ctx context.Context, next startProbe, seen cluster.Postgres) error {
	p := &ck.parsed
	digest, age := next.digest(), time.Since(p.at)
	if digest != p.digest || p.err != nil && age > slowCheckInterval || age > reprobeInterval {
		next.light = digest == p.digest && p.err == nil
		err := next.parseAndRun(ctx)
		if err != nil && p.err == nil { // it may have read pg_control or a library while that was written
			err = next.parseAndRun(ctx)
		}
		p.digest, p.at, p.err = digest, time.Now(), err
	}
	err := cmp.Or(p.err, next.checkWithoutServer())
	if err == nil && seen.ReloadRejected {
		return ck.rejectedRule(ctx)
	}
	return err
}

// checkWaldump says why pg_waldump does not run. No standby can be elected without it.
func (ck *checker) checkWaldump(ctx context.Context) error {
	last := &ck.waldumpRun
	if time.Now().Before(last.next) {
		return last.err
	}
	last.next, last.err = time.Now().Add(reprobeInterval), nil
	if _, err := ck.output(ck.command(ctx, "pg_waldump", "--version")); err != nil {
		last.next = time.Now().Add(slowCheckInterval)
		last.err = fmt.Errorf("an election needs pg_waldump, so reinstall PostgreSQL's server package: %w", err)
	}
	return last.err
}

// rejectedRule returns the first error that a running server finds in its pg_hba.conf.
func (ck *checker) rejectedRule(ctx context.Context) error {
	var text string
	if !ck.query(ctx, "SELECT 'line ' || line_number || ': ' || error FROM pg_hba_file_rules WHERE error IS NOT NULL LIMIT 1", nil, &text) {
		return nil
	}
	return fmt.Errorf("%s, %s: correct postgres.hba and run `holdfast config reload`", ck.hbaPath(), text)
}

// query reads one row and reports whether it could.
func (ck *checker) query(ctx context.Context, sql string, args []any, dest ...any) bool {
	ctx, cancel := context.WithTimeout(ctx, queryTimeout)
	defer cancel()
	return ck.sessions.withSpare(ctx, func(c *pgx.Conn) error { return c.QueryRow(ctx, sql, args...).Scan(dest...) }) == nil
}

// scan checks the top of the data directory, and all of it as often as 0.2% of a CPU allows.
func (ck *checker) scan() dircheck.Finding {
	top := ck.data.scanData(false)
	if top.Severity < dircheck.BreaksCopy && time.Now().After(ck.scanned.next) {
		ck.scanned.finding, ck.scanned.next = dircheck.Finding{}, time.Now().Add(slowCheckInterval)
		_ = ck.user.as(func() error {
			used := threadTime(func() { ck.scanned.finding = dircheck.Scan(ck.cfg.DataDir, true) })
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

// limitsOf returns the limits of s, or nil. It asks a server that an earlier agent process started.
func (ck *checker) limitsOf(ctx context.Context, s *server) *serverLimits {
	if l := s.limits.Load(); l != nil {
		return l
	}
	l := &serverLimits{}
	for i, name := range wal.LimitNames {
		if !ck.query(ctx, "SELECT setting::int, source = 'command line' FROM pg_settings WHERE name = $1", []any{name}, &l.values[i], &l.inherited[i]) {
			return nil
		}
	}
	s.limits.Store(l)
	return l
}

// checkStandby says whether a standby needs a restart, and why its replay is stalled.
func (ck *checker) checkStandby(ctx context.Context, limits *serverLimits, seen cluster.Postgres) (need cluster.RestartNeed, stalled string) {
	if !exists(filepath.Join(ck.cfg.DataDir, "standby.signal")) {
		ck.work.add(task{files: ck.restoreSignal})
	}
	if primary, err := wal.ReadLimits(ck.cfg.DataDir); err == nil {
		need, stalled = limits.restartNeed(primary)
	}
	if need == cluster.RestartRequired || ck.cfg.Reader { // a read replica may lag on purpose
		return need, stalled
	}
	limit := ck.config.nodeConfig().replayLimit()
	slow := ck.slow.check(ck.observed.replay.current(), limit)
	if seen.Replayed != ck.received.replayed || seen.Replayed >= ck.received.lsn {
		ck.received.replayed, ck.received.movedAt = seen.Replayed, time.Now()
	}
	if seen.Replayed >= ck.received.lsn {
		ck.received.lsn, ck.received.at = seen.End, time.Now()
		return need, slow
	}
	var paused, delayed, held bool
	ck.query(ctx, "SELECT pg_is_in_recovery() AND pg_is_wal_replay_paused(), current_setting('recovery_min_apply_delay') <> '0', EXISTS (SELECT "+replayIsHeldSQL+")",
		nil, &paused, &delayed, &held)
	if held {
		ck.observed.replay.noteHeld()
	}
	var queryDelay time.Duration // a promotion does not wait for that part
	if ck.observed.replay.wasHeld() {
		queryDelay = maxQueryDelay
	}
	switch {
	case paused:
		stalled = "WAL replay is paused: run SELECT pg_wal_replay_resume() on this standby"
	case delayed:
		stalled = "recovery_min_apply_delay delays WAL replay: it is allowed only on a read replica"
		ck.work.add(task{files: func(context.Context) error {
			defer ck.postmaster.reload()
			return ck.config.repair()
		}})
	case time.Since(ck.received.movedAt) > maxReplayPause+ck.cfg.Patience+queryDelay:
		stalled = replayStandsStill
	case slow != "":
		stalled = slow
	case time.Since(ck.received.at) > limit+queryDelay:
		stalled = fmt.Sprintf("WAL replay is more than %s behind, and a promotion would wait for it", limit)
	}
	return cluster.RestartNone, stalled
}

// restoreSignal recreates standby.signal on a running standby. It runs in the worker, where a
// promotion clears the upstream before Postgres removes the file.
func (ck *checker) restoreSignal(context.Context) error {
	if ck.config.primaryConninfo() == "" || ck.postmaster.current() == nil {
		return nil
	}
	ck.log.Warn("standby.signal was removed, recreating it")
	return ck.data.signalStandby()
}

// ReportDependencies records why this member would serve its databases wrongly as the primary, or "".
func (ck *checker) ReportDependencies(problem string) {
	ck.mu.Lock()
	defer ck.mu.Unlock()
	ck.dependencies = problem
}
