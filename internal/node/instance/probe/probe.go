// Package probe checks that the server and its disk accept writes.
package probe

import (
	"context"
	"errors"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/instance/hostload"
	"github.com/holdfast-db/holdfast/internal/node/instance/observed"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgenv"
	"github.com/holdfast-db/holdfast/internal/node/instance/postmaster"
	"github.com/holdfast-db/holdfast/internal/node/instance/proc"
	"github.com/holdfast-db/holdfast/internal/node/instance/session"
	"github.com/holdfast-db/holdfast/internal/postgres/pgsession"
	"github.com/holdfast-db/holdfast/internal/sys/pulse"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

const (
	probeInterval        = 500 * time.Millisecond
	probeFastInterval    = 100 * time.Millisecond // while the server starts or stops
	probeLateInterval    = 340 * time.Millisecond // between the reports of a probe without an outcome
	standbyLoginInterval = 5 * time.Second        // logins use CPU that a failover may need
)

// Prober checks that the server and its disk accept writes. While a probe takes long, it
// reports what else makes progress, and the core judges that.
type Prober struct {
	*pgenv.Env
	observed   *observed.State
	postmaster *postmaster.Postmaster
	sessions   *session.Sessions
	load       *hostload.Watch
	disk       *diskProbe

	proof     commitProof
	loggingIn atomic.Bool

	failing, overloaded atomic.Bool // the core's verdicts

	refusedXID atomic.Pointer[postmaster.Server] // see HasNoXIDs
	locatedOf  atomic.Pointer[postmaster.Server]

	mu      sync.Mutex
	loginAt time.Time // last probe on a new connection
	loginOf *postmaster.Server
}

// New does no I/O.
func New(en *pgenv.Env, seen *observed.State, pm *postmaster.Postmaster, ss *session.Sessions, load *hostload.Watch) *Prober {
	return &Prober{Env: en, observed: seen, postmaster: pm, sessions: ss, load: load,
		disk: &diskProbe{Env: en}}
}

// Run probes until ctx ends.
func (pb *Prober) Run(ctx context.Context, tell func(cluster.Event)) {
	for ctx.Err() == nil {
		began := time.Now()
		outcome := pb.await(ctx, tell)
		if ctx.Err() != nil {
			return
		}
		if pb.Overloaded() {
			outcome.Load = pb.load.Sample()
		}
		tell(outcome)
		every := pulse.Next(began, probeInterval)
		if outcome.Refuses != cluster.RefusesNone {
			every = probeFastInterval
		}
		wait.Sleep(ctx, time.Until(began.Add(every)))
	}
}

// busyDeviceRate is more than idle servers write, in bytes for each report of a late probe.
const busyDeviceRate = 128 << 10

// await runs one probe, and sends ProbeLate until it has an outcome.
func (pb *Prober) await(ctx context.Context, tell func(cluster.Event)) cluster.Probed {
	began, faults := time.Now(), pb.postmasterActivity().Faults
	outcome := make(chan cluster.Probed, 1)
	go func() { outcome <- pb.Probe(ctx) }()
	late := time.NewTimer(probeLateInterval)
	defer late.Stop()
	for reported, written := began, uint64(0); ; late.Reset(probeLateInterval) {
		select {
		case <-ctx.Done():
			return cluster.Probed{}
		case p := <-outcome:
			if time.Since(reported) < probeLateInterval {
				pb.noteProgress(began, reported)
				return p
			}
			outcome <- p // this agent ran late, so it samples the load first
		case <-late.C:
		}
		postmaster, now, writtenNow := pb.postmasterActivity(), time.Now(), pb.disk.written()
		e := cluster.ProbeLate{
			LoggingIn:   pb.loggingIn.Load(),
			Accepting:   postmaster.Runnable || postmaster.Faults != faults,
			WALAdvanced: pb.noteProgress(began, reported),
			DiskWorks:   pb.disk.flushedSince(reported) || written != 0 && writtenNow > written+busyDeviceRate,
			Unmetered:   writtenNow == 0,
			Load:        pb.load.Sample(),
		}
		if pb.disk.slow(probeLateInterval / 2) { // not every file system shows a waiting process as blocked
			e.Load.Blocked++
		}
		tell(e)
		if len(outcome) > 0 {
			return <-outcome
		}
		reported, written = now, writtenNow
		pb.disk.begin(pb.postmaster.Current() != nil) // a rebuild must not find our file in pg_wal
	}
}

// noteProgress reports whether WAL has advanced, which proves as much as a probe's commit.
func (pb *Prober) noteProgress(began, reported time.Time) bool {
	advanced := pb.observed.Progress.Advanced(began, reported)
	pb.proof.record(!pb.failing.Load(), advanced, time.Now())
	return advanced
}

func (pb *Prober) postmasterActivity() proc.Activity {
	if s := pb.postmaster.Current(); s != nil {
		return proc.ActivityOf(s.PID)
	}
	return proc.Activity{}
}

// Probe commits locally on a new connection, or flushes a file if the server takes no writes.
// A standby that answers polls gets a new connection only occasionally.
func (pb *Prober) Probe(ctx context.Context) cluster.Probed {
	s := pb.postmaster.Current()
	if pb.locatedOf.Swap(s) != s {
		pb.disk.locate()
	}
	last, of := pb.observed.Last()
	wroteAt, answeredAt := pb.observed.LastActivity()
	if time.Since(wroteAt) < probeInterval { // a login now would compete with clients reconnecting to the new primary
		return cluster.Probed{OK: true}
	}
	standby := s != nil && of == s && !last.Primary
	pb.mu.Lock()
	lately := pb.loginOf == s && time.Since(pb.loginAt) < standbyLoginInterval && time.Since(answeredAt) < probeInterval
	pb.mu.Unlock()
	if standby && lately && !pb.sessions.Spare.IsDue(s) { // without a spare, log in to create one
		return cluster.Probed{OK: pb.disk.works(ctx)}
	}
	ok, refuses := pb.probeFresh(ctx)
	return cluster.Probed{OK: ok, Refuses: refuses}
}

// writeOnSpare runs the probe query on the spare connection. A standby answers without
// writing.
func (pb *Prober) writeOnSpare(ctx context.Context, s *postmaster.Server) (wrote, timedOut bool) {
	c := pb.sessions.Spare.Take(s)
	if c == nil {
		return false, false
	}
	ctx, end := context.WithTimeout(ctx, pb.Patiently(session.QueryTimeout))
	defer end()
	err := c.QueryRow(ctx, probeSQL).Scan(&wrote)
	pb.countCommit(wrote, err)
	pb.sessions.Release(&session.Lease{Conn: c, Of: s}) // an election may need it
	return wrote, ctx.Err() != nil
}

func (pb *Prober) countCommit(wrote bool, err error) {
	if wrote && err == nil {
		pb.proof.record(true, true, time.Now())
	}
}

// terminatedRetry is how long a probe whose sessions are terminated is repeated.
const terminatedRetry = time.Second

// probeFresh probes on a new connection. A dropped one says nothing about the disk and is retried.
// An SQL error shows a live server, and the next primary would have the same catalog and load, so
// then only the disk is tested.
func (pb *Prober) probeFresh(ctx context.Context) (bool, cluster.Refusal) {
	defer pb.loggingIn.Store(false)
	for began := time.Now(); ctx.Err() == nil; wait.Sleep(ctx, 30*time.Millisecond) {
		ok, err := pb.probeOnce(ctx)
		if err == nil || ok {
			return ok, refusal(err)
		}
		pb.Log.Debug("probe failed", "error", err)
		code, s := pgsession.SQLState(err), pb.postmaster.Current()
		if isStorageError(code) {
			break
		}
		if code == "" || s == nil || strings.HasPrefix(code, "57") && time.Since(began) < terminatedRetry {
			continue // the session timed out or was terminated, perhaps by a shutdown
		}
		pb.loggingIn.Store(false)
		if wrote, timedOut := pb.writeOnSpare(ctx, s); !timedOut {
			return wrote || pb.disk.works(ctx), cluster.RefusesNone
		}
	}
	return false, cluster.RefusesNone
}

// programLimitExceeded is how Postgres refuses to assign a transaction ID near wraparound.
const programLimitExceeded = "54000"

const probeSQL = `SELECT CASE WHEN pg_is_in_recovery() THEN false ELSE pg_logical_emit_message(true, 'holdfast', 'probe') IS NOT NULL END`

func (pb *Prober) probeOnce(ctx context.Context) (ok bool, err error) {
	s := pb.postmaster.Current()
	if s == nil {
		pb.loggingIn.Store(false)
		return pb.disk.works(ctx), nil
	}
	attempt, end := context.WithTimeout(ctx, pb.Patiently(session.QueryTimeout))
	defer end()
	pb.loggingIn.Store(true)
	c, err := pb.sessions.Connect(attempt)
	if errors.Is(err, syscall.ENOENT) || errors.Is(err, syscall.ECONNREFUSED) {
		pb.loggingIn.Store(false)
		return pb.disk.works(ctx), session.ErrNotListening // not yet, or no longer
	}
	if err != nil {
		return refusal(err) != cluster.RefusesNone, err
	}
	pb.loggingIn.Store(false)
	wrote := false
	err = c.QueryRow(attempt, probeSQL, pgx.QueryExecModeExec).Scan(&wrote) // preparing it would take another round trip
	pb.countCommit(wrote, err)
	pb.sessions.OfferSpare(attempt, c, s)
	if err == nil {
		pb.refusedXID.CompareAndSwap(s, nil)
	} else if pgsession.SQLState(err) == programLimitExceeded {
		pb.refusedXID.Store(s)
	}
	if err != nil {
		return refusal(err) != cluster.RefusesNone, err
	}
	pb.mu.Lock()
	pb.loginAt, pb.loginOf = time.Now(), s
	pb.mu.Unlock()
	return wrote || pb.disk.works(ctx), nil
}

// SetVerdicts passes on how the core judges the probes.
func (pb *Prober) SetVerdicts(v cluster.View) {
	pb.overloaded.Store(v.Overloaded)
	pb.failing.Store(v.ProbeFails)
}

// Overloaded is the source of pgenv.Env.Overloaded.
func (pb *Prober) Overloaded() bool { return pb.overloaded.Load() }

// HasNoXIDs reports whether the last probe of s was refused a transaction ID.
func (pb *Prober) HasNoXIDs(s *postmaster.Server) bool { return s != nil && pb.refusedXID.Load() == s }

// refusal classifies a connection error as starting or stopping, neither of which is a probe
// failure. It relies on the forced lc_messages = C.
func refusal(err error) cluster.Refusal {
	var pg *pgconn.PgError
	switch {
	case errors.Is(err, session.ErrNotListening):
		return cluster.RefusesStarting
	case !errors.As(err, &pg) || pg.Code != session.CannotConnectNow:
		return cluster.RefusesNone
	case strings.Contains(pg.Message, "shutting down"):
		return cluster.RefusesStopping
	}
	return cluster.RefusesStarting
}

// isStorageError reports whether an SQLSTATE means a full disk, an I/O error or corruption.
func isStorageError(code string) bool {
	return code == "53100" || strings.HasPrefix(code, "58") || code == "XX001" || code == "XX002"
}
