package diagnose

import (
	"context"
	"errors"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/postgres/pgsession"
	"github.com/holdfast-db/holdfast/internal/sys/pulse"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

const (
	// WindowLength is the usual length of a Window. Windows end at its multiples on the wall clock.
	WindowLength = 10 * time.Second
	// slot is the time that one sample stands for. A server with no client at work gets one look a second.
	slot = 250 * time.Millisecond
	// recorderDeadline is long, because a new login may take longer still in a storm.
	recorderDeadline = 25 * time.Second
)

// Window is a piece of a recording.
type Window struct {
	From, To time.Time
	Evidence Evidence
	// Statements has what each statement did in the window. Without HasTotals, only the samples tell of them.
	Statements []Usage
	HasTotals  bool
	// Plans has those that were read at its end, which is not at each.
	Plans   []Planned
	Changes []Change
	// Scanned are the large tables of the busiest database that were lately read without an index, the heaviest first.
	Scanned []string
}

// Recorder collects evidence without end, over one superuser's session on the server's host. It
// is not safe for concurrent use.
type Recorder struct {
	// Connect opens a session that counts as the agent's. It may choose the database if that is "".
	Connect func(ctx context.Context, database string) (*pgx.Conn, error)
	// Serving reports whether clients may use the server now.
	Serving func() bool
	// Overloaded reports whether this process is short of CPU time. The recorder then does the least.
	Overloaded func() bool
	// Length replaces WindowLength in tests.
	Length time.Duration

	c         *collector // nil without a session
	busyUntil time.Time
	ownXacts  int     // a running count of the transactions that are no client's
	ownBefore float64 // those of our database at the last tick
	visitor   visitor
	totals    totals
	planner   planner
	schemas   schemas
	processes pace  // of reading them on an overloaded host
	logins    int64 // of this process, at the last snapshot
}

// ErrNotServing ends a recording, because clients cannot use the server.
var ErrNotServing = errors.New("the server does not serve clients")

// Next records until the end of the present window. With an error it returns what it had seen,
// which may be nothing. The next call then logs in again.
func (r *Recorder) Next(ctx context.Context) (w Window, err error) {
	if !r.Serving() {
		r.Close()
		return w, ErrNotServing
	}
	var missed Window
	if r.c == nil {
		if err := r.open(ctx, &missed); err != nil {
			r.Close()
			return w, err
		}
	}
	c := r.c
	if err = r.fill(ctx); err == nil {
		err = r.finish(ctx, &w)
	}
	w.From, w.To, w.Evidence, w.HasTotals = c.start, time.Now(), c.ev, r.totals.available
	sampled := slices.DeleteFunc(sampledUsage(c.ev.Activity), func(u Usage) bool {
		return w.HasTotals && command(Session{Statement: u.Text}) == "EXECUTE" // the totals have it under its PREPARE
	})
	w.Statements, w.Changes = slices.Concat(missed.Statements, w.Statements, sampled), append(missed.Changes, w.Changes...)
	if err != nil {
		r.Close()
		return w, err
	}
	r.beginAfter(w.Evidence, w.To)
	if !c.s.id.recovery {
		w.Plans = r.planner.read(ctx, c.s, w)
	}
	return w, nil
}

// Close ends the session. The totals stay, so that the next one finds the calls that it has missed.
func (r *Recorder) Close() {
	if r.c != nil {
		r.c.s.close()
	}
	r.c, r.totals.pace, r.visitor = nil, pace{}, visitor{}
}

// open logs in, and takes the readings with which the first window begins.
func (r *Recorder) open(ctx context.Context, missed *Window) error {
	conn, err := r.Connect(ctx, "")
	if err != nil {
		return err
	}
	s, err := newSession(ctx, conn, recorderDeadline, 0)
	if err != nil {
		return err
	}
	c := &collector{s: s, start: time.Now(), denied: map[string]bool{}, m: findMachine(conn.PgConn().Conn().RemoteAddr(), s.id)}
	r.c, c.ev.Server = c, s.id.server(conn.Config())
	if c.m != nil {
		c.ev.Server.OnHost, c.ev.Host = true, c.m.evidence()
	}
	if c.cat, err = s.catalog(ctx); err != nil {
		return err
	}
	c.cat.columns = nil // totals reads the statements, at less cost
	if err := r.tick(ctx); err != nil {
		return err
	}
	if err := r.finish(ctx, missed); err != nil {
		return err
	}
	r.beginAfter(c.ev, time.Now())
	return nil
}

// beginAfter starts a window with the last readings of the one before.
func (r *Recorder) beginAfter(last Evidence, now time.Time) {
	c := r.c
	last = last.shifted(c.start.Sub(now))
	c.ev = Evidence{Started: now, Asked: slot, Server: last.Server, Recorded: true, Begin: last.End, LockWaits: map[Lock]int{}}
	c.ev.Server.Database = c.s.id.db
	if n := len(last.Ticks); n > 0 {
		c.ev.Ticks = []Tick{last.Ticks[n-1]}
	}
	if last.Host != nil {
		host := *last.Host
		host.Begin, host.End = host.End, HostCounters{}
		c.ev.Host = &host
	}
	c.start, c.names, c.denied = now, nil, map[string]bool{}
}

// fill samples until the window ends.
func (r *Recorder) fill(ctx context.Context) error {
	length := r.Length
	if length == 0 {
		length = WindowLength
	}
	end := time.Now().Add(pulse.Next(time.Now(), length))
	for {
		second := time.Now().Add(pulse.Next(time.Now(), time.Second))
		if err := r.sampleUntil(ctx, second); err != nil {
			return err
		}
		if !r.Serving() {
			return ErrNotServing
		}
		last := time.Until(end) < slot
		if err := r.readSecond(ctx, last); err != nil || last {
			return err
		}
	}
}

// sampleUntil takes the samples of one second, the last of them at its end.
func (r *Recorder) sampleUntil(ctx context.Context, end time.Time) error {
	for before := time.Second - slot; before >= 0; before -= slot {
		at := end
		if before > 0 {
			at = end.Add(-before - slot/2 + rand.N(slot)) // random, to avoid aliasing with a periodic load
			if !r.busy() || r.Overloaded() || time.Now().After(at) {
				continue
			}
		}
		if !wait.Sleep(ctx, time.Until(at)) {
			return ctx.Err()
		}
		if err := r.sample(ctx); err != nil {
			return err
		}
	}
	return nil
}

func (r *Recorder) busy() bool { return time.Now().Before(r.busyUntil) }

// sample fills the slots since the last one, so that every moment has the same weight.
func (r *Recorder) sample(ctx context.Context) error {
	c := r.c
	n := len(c.ev.Samples)
	if err := c.sample(ctx); err != nil || len(c.ev.Samples) == n {
		return err
	}
	s := c.ev.Samples[n]
	c.ev.Samples = c.ev.Samples[:n]
	for slots := max(int((c.at()+slot/2)/slot), n+1); len(c.ev.Samples) < slots; {
		s.At = min(time.Duration(len(c.ev.Samples)+1)*slot, c.at())
		c.ev.Samples = append(c.ev.Samples, s)
	}
	if slices.ContainsFunc(s.Groups, Group.inUse) {
		r.busyUntil = time.Now().Add(WindowLength)
	}
	return nil
}

// inUse reports whether the group is of client sessions that are not idle, or have not been so for long.
func (g Group) inUse() bool {
	return (g.Backend == clientBackend || g.Backend == manualVacuum) && (g.State != "idle" || g.Idle != IdleLong)
}

// readSecond runs the probes of each second, as far as there is something to see.
func (r *Recorder) readSecond(ctx context.Context, last bool) error {
	c := r.c
	if r.busy() || last {
		if err := r.tick(ctx); err != nil {
			return err
		}
	}
	if !r.busy() {
		c.ev.Activity, c.ev.Blockers = append(c.ev.Activity, nil), append(c.ev.Blockers, nil)
		return nil
	}
	if err := c.readActivity(ctx); err != nil {
		return err
	}
	return c.readLocks(ctx)
}

// recorderCounterProbe also tells the agent's transactions from those of clients, which seldom use its database.
var recorderCounterProbe = probe{name: counterProbe.name, sql: `SELECT jsonb_build_object(` + counterColumns + `, 'recovery', pg_is_in_recovery(),
 'own', sum(xact_commit + xact_rollback) FILTER (WHERE datname = current_database()),
 'shared', EXISTS (SELECT FROM pg_catalog.pg_stat_activity WHERE datname = current_database() AND backend_type = 'client backend' AND ` + isAgent + ` IS NOT TRUE))::text
 FROM pg_catalog.pg_stat_database`}

func (r *Recorder) tick(ctx context.Context) error {
	c := r.c
	begin := c.at()
	rows, err := c.poll(ctx, recorderCounterProbe)
	if len(rows) == 0 {
		return err
	}
	row := rows[0]
	if c.s.id.recovery && mustNum(row, "recovery") == 0 {
		return errPromoted
	}
	if mustNum(row, "shared") == 0 {
		r.ownXacts += int(max(mustNum(row, "own")-r.ownBefore, 0))
	}
	r.ownBefore = mustNum(row, "own")
	return c.addTick(ctx, row, begin, r.ownXacts)
}

// finish takes the readings at the end of a window.
func (r *Recorder) finish(ctx context.Context, w *Window) error {
	c := r.c
	if h := c.ev.Host; h != nil {
		if r.busy() && (!r.Overloaded() || r.processes.due()) {
			began := time.Now()
			h.End = c.m.counters(c.at())
			r.processes.done(began, 0.01)
		} else {
			h.End = c.m.hostCounters(c.at())
		}
		h.Data.measureSpace()
		h.WAL.measureSpace()
	}
	end, missing, err := c.s.readProbes(ctx, c.cat, c.at(), func(p probe) bool { return !p.perDatabase })
	if err != nil {
		return err
	}
	c.ev.End = end
	c.noteMissing(missing...)
	logins := pgsession.Logins()
	c.ev.OwnLogins, r.logins = int(logins-r.logins), logins
	w.Changes = append(r.schemas.settingChanges(ctx, c.s), r.visitor.visit(ctx, c, r.Connect, &r.schemas)...)
	w.Scanned = r.visitor.scanned
	w.Statements, err = r.totals.read(ctx, c.s, !c.ev.idle())
	return err
}

// idle reports whether no client was seen at work, and no transaction of one was counted.
func (e *Evidence) idle() bool {
	seen := slices.ContainsFunc(e.Samples, func(s Sample) bool { return slices.ContainsFunc(s.Groups, Group.inUse) })
	return !seen && len(e.Ticks) > 1 && counted(e.Ticks[0], e.Ticks[len(e.Ticks)-1]) <= 0
}

// pace keeps a periodic reading within a share of one CPU.
type pace struct {
	next time.Time
	cost time.Duration
}

func (p *pace) due() bool { return !time.Now().Before(p.next) }

// done notes that a reading which began then has ended.
func (p *pace) done(began time.Time, share float64) {
	const longest = 2 * time.Minute
	// On a starved host a reading takes long without costing more, so the estimate rises slowly.
	p.cost = min(time.Since(began), 3*max(p.cost, 20*time.Millisecond)/2)
	p.next = began.Add(min(time.Duration(float64(p.cost)/share), longest))
}
