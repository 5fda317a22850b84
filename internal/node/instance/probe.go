package instance

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/sys/pulse"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

const (
	probeInterval        = 500 * time.Millisecond
	probeFastInterval    = 100 * time.Millisecond // while the server starts or stops
	probeSlowInterval    = 5 * time.Second        // while probes hang
	probeTimeout         = time.Second
	loginTimeout         = 3 * time.Second
	standbyLoginInterval = 5 * time.Second // logins use CPU that a failover may need
)

// prober checks that the server and its disk accept writes.
type prober struct {
	*env
	observed   *observations
	postmaster *postmaster
	sessions   *sessions

	flush   diskProbe
	proof   commitProof
	commits atomic.Uint64 // of probes

	mu      sync.Mutex
	loginAt time.Time // last probe on a new connection
	loginOf *server
}

// run probes until ctx ends. It slows down when probes hang, so that they do not exhaust
// connections.
func (pb *prober) run(ctx context.Context, tell func(cluster.Event)) {
	hung, judge := 0, probeJudge{patience: pb.cfg.Patience}
	for {
		began, activity, commits := time.Now(), pb.postmasterActivity(), pb.commits.Load()
		ok, refuses := pb.probe(ctx)
		if ctx.Err() != nil {
			return
		}
		ok = judge.healthy(probeOutcome{ok: ok, began: began, ended: time.Now(),
			walAdvanced: pb.observed.progress.since(began), accepting: ok || pb.postmasterActivity() != activity})
		pb.proof.record(ok, pb.commits.Load() != commits || pb.observed.progress.since(began), time.Now())
		tell(cluster.Probed{OK: ok, Refuses: refuses})
		var every time.Duration
		every, hung = probeNext(ok, refuses, time.Since(began), hung)
		if every == probeInterval {
			every = pulse.Next(began, probeInterval)
		}
		wait.Sleep(ctx, time.Until(began.Add(every)))
	}
}

// probeNext returns the interval until the next probe and the updated count of hung probes.
func probeNext(ok bool, refuses cluster.Refusal, took time.Duration, hung int) (time.Duration, int) {
	switch {
	case !ok && took >= probeTimeout && hung >= 3:
		return probeSlowInterval, hung + 1
	case !ok && took >= probeTimeout:
		return probeInterval, hung + 1
	case refuses != cluster.RefusesNone:
		return probeFastInterval, 0
	}
	return probeInterval, 0
}

// probeFile flushes a file in the data directory, or in the state directory if there is no
// data yet.
func (pb *prober) probeFile(ctx context.Context) bool {
	if exists(filepath.Join(pb.cfg.DataDir, "PG_VERSION")) { // an empty data directory must stay empty
		return pb.flush.within(ctx, pb.cfg.DataDir, pb.user)
	}
	return pb.flush.within(ctx, pb.cfg.StateDir, osUser{})
}

// probe commits locally on a new connection, or flushes a file if the server takes no writes.
// A dropped connection says nothing about the disk and is retried. A standby that answers
// polls gets a new connection only occasionally. During a slow login, writes on the spare
// connection must show that the disk responds.
func (pb *prober) probe(ctx context.Context) (bool, cluster.Refusal) {
	s := pb.postmaster.current()
	last, of := pb.observed.last()
	wroteAt, answeredAt := pb.observed.lastActivity()
	wrote := time.Since(wroteAt) < probeInterval
	standby := s != nil && of == s && !last.Primary
	pb.mu.Lock()
	lately := pb.loginOf == s && time.Since(pb.loginAt) < standbyLoginInterval && time.Since(answeredAt) < probeInterval
	pb.mu.Unlock()
	if wrote { // a login now would compete with clients reconnecting to the new primary
		return true, cluster.RefusesNone
	}
	if standby && lately && pb.sessions.spare.has(s) { // without a spare, log in to create one
		ctx, cancel := context.WithTimeout(ctx, probeTimeout)
		defer cancel()
		return pb.flush.within(ctx, pb.cfg.DataDir, pb.user), cluster.RefusesNone
	}
	ctx, cancel := context.WithTimeout(ctx, loginTimeout)
	defer cancel()
	type answer struct {
		ok      bool
		refuses cluster.Refusal
	}
	fresh, stands := make(chan answer, 1), make(chan bool, 1)
	go func() {
		ok, refuses := pb.probeFresh(ctx)
		fresh <- answer{ok, refuses}
	}()
	late := time.NewTimer(probeTimeout / 2)
	defer late.Stop()
	for {
		select {
		case a := <-fresh:
			return a.ok, a.refuses
		case <-late.C:
			go func() {
				ctx, cancel := context.WithTimeout(ctx, probeTimeout/2)
				defer cancel()
				stands <- pb.probeSpare(ctx)
			}()
		case ok := <-stands:
			if !ok {
				return false, cluster.RefusesNone
			}
			late.Reset(probeTimeout / 2)
		}
	}
}

// probeSpare writes on the spare connection, or flushes a file if there is none.
func (pb *prober) probeSpare(ctx context.Context) (ok bool) {
	defer func() {
		if !ok {
			<-ctx.Done()
		}
	}()
	s := pb.postmaster.current()
	if s == nil {
		return false
	}
	answered, wrote := pb.writeOnSpare(ctx, s)
	if !answered && ctx.Err() != nil {
		return false
	}
	return wrote || pb.flush.within(ctx, pb.cfg.DataDir, pb.user) // it may have been ended for being idle
}

// writeOnSpare runs the probe query on the spare connection. A standby answers without
// writing.
func (pb *prober) writeOnSpare(ctx context.Context, s *server) (answered, wrote bool) {
	c := pb.sessions.spare.take(s)
	if c == nil {
		return false, false
	}
	err := c.QueryRow(ctx, probeSQL).Scan(&wrote)
	pb.countCommit(wrote, err)
	pb.sessions.release(&pollSession{conn: c, of: s}) // an election may need it
	return err == nil, wrote
}

func (pb *prober) countCommit(wrote bool, err error) {
	if wrote && err == nil {
		pb.commits.Add(1)
	}
}

// probeFresh probes on a new connection. An SQL error shows a live server, and the next primary
// would have the same catalog and load, so then only the disk is tested.
func (pb *prober) probeFresh(ctx context.Context) (bool, cluster.Refusal) {
	for began := time.Now(); ; wait.Sleep(ctx, 30*time.Millisecond) {
		ok, err := pb.probeOnce(ctx)
		if err == nil || ok {
			return ok, refusal(err)
		}
		pb.log.Debug("probe failed", "error", err)
		code, s := sqlState(err), pb.postmaster.current()
		if isStorageError(code) || ctx.Err() != nil {
			return false, cluster.RefusesNone
		}
		if code == "" || s == nil || strings.HasPrefix(code, "57") && time.Since(began) < probeTimeout {
			continue // the session was terminated, perhaps by a shutdown
		}
		_, wrote := pb.writeOnSpare(ctx, s)
		return wrote || ctx.Err() == nil && pb.flush.within(ctx, pb.cfg.DataDir, pb.user), cluster.RefusesNone
	}
}

// programLimitExceeded is how Postgres refuses to assign a transaction ID near wraparound.
const programLimitExceeded = "54000"

const probeSQL = `SELECT CASE WHEN pg_is_in_recovery() THEN false ELSE pg_logical_emit_message(true, 'holdfast', 'probe') IS NOT NULL END`

func (pb *prober) probeOnce(ctx context.Context) (ok bool, err error) {
	s := pb.postmaster.current()
	if s == nil {
		return pb.probeFile(ctx), nil
	}
	c, err := pb.sessions.connect(ctx)
	if errors.Is(err, syscall.ENOENT) || errors.Is(err, syscall.ECONNREFUSED) {
		return pb.probeFile(ctx), errNotListening // not yet, or no longer
	}
	if err != nil {
		return refusal(err) != cluster.RefusesNone, err
	}
	wrote := false
	err = c.QueryRow(ctx, probeSQL, pgx.QueryExecModeExec).Scan(&wrote) // preparing it would take another round trip
	pb.countCommit(wrote, err)
	pb.sessions.offerSpare(ctx, c, s)
	if err == nil || sqlState(err) == programLimitExceeded {
		s.noXIDs.Store(err != nil)
	}
	if err != nil {
		return refusal(err) != cluster.RefusesNone, err
	}
	pb.mu.Lock()
	pb.loginAt, pb.loginOf = time.Now(), s
	pb.mu.Unlock()
	return wrote || pb.flush.within(ctx, pb.cfg.DataDir, pb.user), nil
}

// diskProbe flushes a file in one background goroutine, so that callers can time out on a hung
// disk.
type diskProbe struct {
	mu   sync.Mutex
	busy chan struct{}
	ok   bool
}

// probeName has a prefix that base backups and pg_rewind skip.
const probeName = "pgsql_tmp_holdfast_probe"

func (d *diskProbe) within(ctx context.Context, dir string, owner osUser) bool {
	d.mu.Lock()
	busy := d.busy
	if busy == nil {
		busy = make(chan struct{})
		d.busy = busy
		go func() {
			err := owner.as(func() error { return touch(filepath.Join(dir, probeName)) })
			d.mu.Lock()
			defer d.mu.Unlock()
			d.ok, d.busy = err == nil, nil
			close(busy)
		}()
	}
	d.mu.Unlock()
	select {
	case <-busy:
		d.mu.Lock()
		defer d.mu.Unlock()
		return d.ok
	case <-ctx.Done():
		return false
	}
}

// touch writes and flushes a file. In a data directory the Postgres user must own it, because
// pg_rewind opens every file.
func touch(path string) error {
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE, 0o600)
	if err != nil {
		return err
	}
	_, err = f.WriteAt([]byte(strconv.FormatInt(time.Now().UnixNano(), 10)), 0)
	return errors.Join(err, f.Sync(), f.Close())
}
