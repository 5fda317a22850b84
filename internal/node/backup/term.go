package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/alarm"
	"github.com/holdfast-db/holdfast/internal/archive"
	"github.com/holdfast-db/holdfast/internal/archive/ship"
	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/postgres/wal"
	"github.com/holdfast-db/holdfast/internal/postgres/xlog"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

const (
	startDelay   = 200 * time.Millisecond // lets clients reconnect first after a failover
	errorGrace   = 2 * time.Second        // one failed request raises no alarm
	maxLag       = 10 * time.Second
	flushTimeout = 2 * time.Second
)

var errTermEnded = errors.New("the primary or its archive settings changed")

// term is the primary's work in one epoch with one configuration.
type term struct {
	service  *Service
	settings *settings
	epoch    cluster.Epoch
	timeline cluster.Timeline
	stopped  bool // Postgres is down on purpose; the term uploads the rest of its WAL
	resumes  bool // the cluster had written to the archive before this term
	began    time.Time
	backlog  time.Time // earlier terms may have left commits from then on; zero if none is known
	ctx      context.Context
	cancel   context.CancelCauseFunc

	requests   requestQueue
	copyNow    chan struct{}
	auditNow   chan struct{}
	config     configCopy
	startAnew  atomic.Pointer[time.Time] // when a user allowed a new archive
	stale      atomic.Bool               // a user has changed the archive
	releasedAt atomic.Pointer[xlog.LSN]  // the archive's end when the slot gave up its WAL
	overview   atomic.Pointer[api.BackupOverview]

	mu         sync.Mutex
	shipper    *ship.Shipper // nil until the archive is open
	store      *archive.Archive
	verdict    verdict
	startErr   error
	onDataDisk bool
	problems   alarmTexts

	deadlines     map[alarm.Kind]deadline
	verifications verifications
}

func newTerm(ctx context.Context, s *Service, c *settings, r cluster.ClusterState) *term {
	t := &term{service: s, settings: c, epoch: r.Epoch, timeline: r.Timeline, began: time.Now(),
		copyNow: make(chan struct{}, 1), auditNow: make(chan struct{}, 1), problems: alarmTexts{}, deadlines: map[alarm.Kind]deadline{}}
	t.requests.wake = make(chan struct{}, 1)
	t.ctx, t.cancel = context.WithCancelCause(ctx)
	return t
}

func (t *term) matches(s State) bool {
	return s.stoppedPrimary(t.service.Self) == t.stopped && (s.Open || t.stopped) && s.ClusterState.Epoch == t.epoch && s.ClusterState.Timeline == t.timeline
}

func (t *term) run() {
	for delay := startDelay; wait.Sleep(t.ctx, delay); delay = tickInterval {
		err := t.archive()
		t.mu.Lock()
		t.shipper, t.startErr = nil, err
		t.mu.Unlock()
	}
}

// archive runs until the term ends. It returns an error if it cannot start.
func (t *term) archive() error {
	ctx, cancel := context.WithCancel(t.ctx)
	defer cancel()
	s := t.service
	a, err := s.open(ctx, archiveOptions(t.settings.Archive))
	if err != nil {
		return err
	}
	if err := s.markPredecessors(ctx, archiveOptions(t.settings.Archive)); err != nil {
		return err
	}
	a.MayStart = t.mayStart(archiveOptions(t.settings.Archive))
	id, err := t.identity(ctx)
	if err != nil {
		return err
	}
	src := &source{term: t}
	defer src.close()
	control, _ := wal.ReadControl(s.DataDir) // a start ends with a checkpoint; without it, a later commit stands for the start
	shipper := ship.New(ship.Config{Archive: a, Source: src, Began: xlog.LSN(control.Redo), Identity: id, WALDir: s.walDir(),
		Timeline: t.timeline, Epoch: uint64(t.epoch), Interval: t.settings.policy.Interval, Log: s.Log,
		CheckInterval: t.settings.checkInterval(), Standing: t.standing, AwaitConfirmed: t.awaitConfirmed, PredecessorUntil: t.predecessorUntil(),
		RolledBack: rolledBack(s.State().ClusterState.Chain), Starts: s.starts, Reports: s.reports, Committed: s.noteStart})
	onDataDisk := sameFileSystem(t.settings.Directory(), s.DataDir)
	t.mu.Lock()
	t.shipper, t.store, t.onDataDisk = shipper, a, onDataDisk
	t.mu.Unlock()
	s.Log.Info("archiving WAL", "archive", a.URL(), "epoch", t.epoch, "timeline", t.timeline)
	go t.keepAuditing(ctx, a, shipper)
	if t.stopped {
		go t.listBackups(ctx, a)
	} else {
		go (&scheduler{term: t, archive: a, uploads: shipper}).run(ctx)
	}
	if !t.stopped && t.settings.policy.VerifyEvery > 0 {
		go t.keepVerifying(ctx, a, shipper)
	}
	if t.settings.CopyTo.URL != "" {
		go t.keepCopy(ctx, a, shipper)
	}
	return shipper.Run(ctx)
}

func (t *term) identity(ctx context.Context) (archive.Identity, error) {
	id := archive.Identity{Owner: t.service.Owner}
	if t.stopped {
		report, err := wal.Inspect(t.service.DataDir, wal.Options{Sync: true})
		id.SystemID, id.SegmentSize = report.System, report.SegSize
		return id, err
	}
	var system int64
	err := t.service.withConn(ctx, func(c *pgx.Conn) error {
		return c.QueryRow(ctx, "SELECT system_identifier, "+segmentSizeSQL+" FROM pg_control_system()").Scan(&system, &id.SegmentSize)
	})
	id.SystemID = uint64(system)
	return id, err
}

const segmentSizeSQL = "pg_size_bytes(current_setting('wal_segment_size'))"

func (t *term) shipping() (st ship.Status) {
	t.mu.Lock()
	defer t.mu.Unlock()
	st = (ship.Status{Err: t.startErr, FailingSince: t.began, Lag: time.Since(t.began)})
	if t.shipper != nil {
		st = t.shipper.Status()
	}
	if !st.CaughtUp { // clients have been writing since the term began, and the shipper started later
		st.Lag = max(st.Lag, time.Since(t.began), time.Since(cmp.Or(t.backlog, t.began)))
	}
	return st
}

// failure says why WAL does not reach the archive, or returns "".
func failure(st ship.Status, now time.Time) string {
	switch {
	case st.Err != nil && now.Sub(st.FailingSince) >= errorGrace:
		return st.Err.Error()
	case st.Lag < maxLag:
		return ""
	case st.SourceErr != nil:
		return st.SourceErr.Error()
	}
	return fmt.Sprintf("uploads are %s behind", st.Lag.Round(time.Second))
}

func (t *term) describe(out *api.ArchiveStatus) {
	st := t.shipping()
	out.ArchivedLSN = cmp.Or(st.Archived, out.ArchivedLSN)
	out.LagSeconds, out.StoredLSN, out.LastUpload, out.Error = new(st.Lag.Seconds()), st.Stored, st.LastUpload, failure(st, time.Now())
	if stored := cmp.Or(st.Stored, out.ArchivedLSN); stored != 0 && stored < st.Durable {
		out.LagBytes = int64(st.Durable - stored)
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	out.OnDataDisk = t.onDataDisk
}

// report sets the text of an alarm, or clears it for a nil error.
func (t *term) report(kind alarm.Kind, err error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	delete(t.problems, kind)
	if err != nil {
		t.problems[kind] = err.Error()
	}
	t.service.Wake()
}

// share is Service.share, unless the term has been replaced or its archive is no longer configured.
func (t *term) share(change func(*api.SharedArchiveStatus)) {
	t.service.share(func(x *api.SharedArchiveStatus) {
		if t.service.term == t && t.service.settings == t.settings {
			change(x)
		}
	})
}

// flush uploads every commit so far and audits the archive. On a running server it adds a
// commit, which proves to a restore that the archive covers the present time.
func (t *term) flush(ctx context.Context) error {
	shipper, err := t.awaitShipper(ctx)
	if err != nil {
		return err
	}
	var marker xlog.LSN
	if !t.stopped {
		err = t.service.withConn(ctx, func(c *pgx.Conn) error {
			return c.QueryRow(ctx, "SELECT (pg_logical_emit_message(true, 'holdfast', '') - '0/0')::bigint").Scan(&marker)
		})
	}
	if err == nil {
		err = t.uploadPast(ctx, shipper, marker)
	}
	if err != nil {
		return err
	}
	t.mu.Lock()
	a := t.store
	t.mu.Unlock()
	if err := t.audit(ctx, a, shipper, false); ctx.Err() == nil { // a large archive takes longer, and is audited anyway
		return err
	}
	return nil
}

// awaitShipper waits out the start of a term, and fails if the archive cannot be opened.
func (t *term) awaitShipper(ctx context.Context) (*ship.Shipper, error) {
	for {
		t.mu.Lock()
		shipper, err := t.shipper, cmp.Or(t.startErr, context.Cause(t.ctx), ctx.Err())
		t.mu.Unlock()
		if shipper != nil {
			return shipper, nil
		} else if err != nil {
			return nil, err
		}
		wait.Sleep(ctx, 10*time.Millisecond)
	}
}

// source implements ship.Source for one goroutine.
type source struct {
	term *term
	conn *pgx.Conn

	highest  xlog.LSN
	caughtUp time.Time // when it last rose, or the server had no more WAL
	wait     quorumWait
}

// quorumWait bounds the age of the WAL that the commit quorum lacks, also while a slow standby
// advances. It waits for one sample of the WAL's end at a time.
type quorumWait struct {
	end       xlog.LSN
	sampledAt time.Time
	covered   time.Time // the quorum holds all that was written before
	behind    bool
}

func (w *quorumWait) observe(end, durable xlog.LSN, now time.Time) {
	w.behind = durable < end
	if !w.behind || w.covered.IsZero() {
		w.end, w.sampledAt, w.covered = end, now, now
	} else if durable >= w.end {
		w.end, w.sampledAt, w.covered = end, now, w.sampledAt
	}
}

func (x *source) WaitingSince() (since time.Time) {
	if x.wait.behind {
		since = x.wait.covered
	}
	return since
}

// errNoQuorum explains the lag while the standbys make no progress.
var errNoQuorum = errors.New("the newest WAL waits for the synchronous standbys")

func (x *source) DurableLSN(ctx context.Context) (_ xlog.LSN, err error) {
	s := x.term.service
	if x.conn == nil && !x.term.stopped {
		if x.conn, err = s.Postgres.Connect(ctx); err != nil {
			return 0, err
		}
	}
	state := s.State()
	if !x.term.matches(state) {
		return 0, errTermEnded
	} else if x.term.stopped {
		return xlog.LSN(state.Postgres.End), ctx.Err()
	}
	lsn, err := s.Postgres.QuorumLSN(ctx, x.conn, state.ClusterState)
	if err != nil || x.conn.Config().Database != "postgres" { // a session in template1 blocks CREATE DATABASE
		x.close()
	}
	x.wait.observe(xlog.LSN(state.Postgres.End), max(x.highest, xlog.LSN(lsn)), time.Now())
	if xlog.LSN(lsn) > x.highest || xlog.LSN(state.Postgres.End) <= x.highest || x.caughtUp.IsZero() {
		x.highest, x.caughtUp = max(x.highest, xlog.LSN(lsn)), time.Now()
	} else if err == nil && time.Since(x.caughtUp) > time.Second {
		err = errNoQuorum
	}
	return xlog.LSN(lsn), err
}

func (x *source) SwitchWAL(ctx context.Context) error {
	if x.term.stopped {
		return nil
	}
	return x.term.service.switchWAL(ctx)
}

func (x *source) close() {
	if x.conn != nil {
		closeConn(x.conn)
		x.conn = nil
	}
}

func (s *Service) switchWAL(ctx context.Context) error {
	return s.withConn(ctx, func(c *pgx.Conn) error {
		_, err := c.Exec(ctx, "SELECT pg_switch_wal()")
		return err
	})
}

// uploadPast waits until the quorum holds WAL beyond lsn, and uploads it at once.
func (t *term) uploadPast(ctx context.Context, shipper *ship.Shipper, lsn xlog.LSN) error {
	src := &source{term: t}
	defer src.close()
	for {
		switch durable, err := src.DurableLSN(ctx); {
		case err != nil:
			return err
		case durable > lsn:
			return shipper.Flush(ctx, durable)
		case !wait.Sleep(ctx, 5*time.Millisecond):
			return ctx.Err()
		}
	}
}
