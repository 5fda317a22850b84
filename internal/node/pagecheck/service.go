// Package pagecheck finds damaged pages in a member's data directory. It verifies checksums, and
// compares each page with the other members' copies. See DESIGN.md.
package pagecheck

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"log/slog"
	"math/rand/v2"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/alarm"
	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/node/latch"
	"github.com/holdfast-db/holdfast/internal/sys/mutation"
	"github.com/holdfast-db/holdfast/internal/sys/statefile"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// State is the agent's latest knowledge.
type State struct {
	Incarnation cluster.Incarnation // of the data directory; 0 if it is missing or unknown
	Timeline    cluster.Timeline
	Chain       []cluster.Branch
	End         cluster.LSN
	Running     bool // and is not being rebuilt, and Peers is known
	Serving     bool // it accepts writes or streams, so its pages belong to the cluster's history
	Primary     bool
	Fenced      bool // and stopped, without WAL that the cluster lacks
	Rebuilding  bool // its directory is being replaced
	Peers       []Peer
}

// Peer is another member that holds data.
type Peer struct {
	Node    cluster.NodeID
	Serving bool
	Case    uint64 // see cluster.Pages
}

// Options connect a Service to its agent.
type Options struct {
	Self              cluster.NodeID
	DataDir, StateDir string
	// AsPostgres runs a function with the file permissions of the Postgres user.
	AsPostgres func(func() error) error
	// Yield pauses a check that has had its share of the CPU, and reports whether Postgres is at work.
	// It may be nil.
	Yield   func(context.Context) (busy bool)
	Connect func(context.Context) (*pgx.Conn, error)
	State   func() State
	Send    func(context.Context, cluster.NodeID, Request) (Response, error)
	// Report receives each new result for the decision core.
	Report func(cluster.Pages)
	Alarms *alarm.Board
	Log    *slog.Logger
}

const (
	stateName   = "pages.json"
	stateFormat = 1

	firstCheckAfter = 5 * time.Minute  // a new data directory was just read by its clone
	suspicionPause  = 10 * time.Minute // between checks that an error starts
	retryInterval   = 2 * time.Second
	recheckInterval = 5 * time.Second // of known damage
	startWait       = 15 * time.Second
	saveInterval    = 15 * time.Second
	idleInterval    = time.Minute
)

// savedState is the content of stateName.
type savedState struct {
	Format      int                 `json:"format"`
	Incarnation cluster.Incarnation `json:"incarnation"`
	Since       time.Time           `json:"since"` // when that data directory was first seen
	Server      server              `json:"server"`

	Running        *progress     `json:"running,omitempty"`
	CheckRequested bool          `json:"wanted,omitempty"` // another check, whatever the schedule
	Last           api.PageCheck `json:"last,omitzero"`
	Covers         []uint64      `json:"covers,omitempty"`  // see cluster.Pages
	CleanAt        time.Time     `json:"clean_at,omitzero"` // the beginning of the last check that had a peer, if there is one, and found nothing

	Findings       []api.PageFinding `json:"findings,omitempty"`
	FoundAsPrimary []api.PageFinding `json:"watched,omitempty"`  // findings that may have been overwritten; see overwritten.go
	Overflow       bool              `json:"overflow,omitempty"` // there were more than maxFindings
	Case           uint64            `json:"case,omitempty"`     // identifies the present damage; 0 without any
	// OnProbation means that this directory has replaced a damaged one, and no complete check has found it sound yet.
	OnProbation bool `json:"on_probation,omitempty"`

	api.PageHistory
}

// progress is an unfinished check.
type progress struct {
	Began    time.Time                 `json:"began"`
	Routine  bool                      `json:"routine,omitempty"` // only the schedule asked for it
	At       Cursor                    `json:"at"`
	Done     int64                     `json:"done"`
	Total    int64                     `json:"total"`
	Rate     int64                     `json:"rate,omitempty"`
	Cases    map[cluster.NodeID]uint64 `json:"cases,omitempty"`  // the peers' damage when the check began
	Missed   []cluster.NodeID          `json:"missed,omitempty"` // peers that lacked a sample
	Overflow bool                      `json:"overflow,omitempty"`
}

// Service runs on every member that holds data. Its methods are safe for concurrent use.
type Service struct {
	Options
	RowsLost *latch.Alarm

	dir    dataDir
	limit  limiter
	shared sharedSamples
	wake   chan struct{}
	hints  chan Cursor
	// followingHint is set before a hint is taken, and until it has been followed.
	followingHint atomic.Bool

	// Used only by Run.
	recheckedAt, savedAt, peerDamageCheckAt time.Time
	pausedUntil                             map[cluster.NodeID]time.Time
	file                                    statefile.File[json.RawMessage] // encoded under mu, and written without it
	reported                                cluster.Pages

	mu             sync.Mutex
	config         config.PageCheckPolicy
	saved          savedState
	restart        *progress // requested by a user
	suspected      bool
	suspectedAt    time.Time // when that last started a check
	failure        string
	loginFailureAt time.Time // when a refused login last gave a hint
	lastZeroed     Cursor
}

// New loads the stored state. The service has not started.
func New(o Options, c config.PageCheckPolicy) *Service {
	s := &Service{Options: o, dir: dataDir{o.DataDir, o.AsPostgres}, config: c, wake: make(chan struct{}, 1), hints: make(chan Cursor, 16),
		pausedUntil: map[cluster.NodeID]time.Time{}}
	s.RowsLost = latch.New(alarm.RowsLost, o.StateDir, o.Alarms, o.Log)
	s.RowsLost.Describe = s.rowsLostText
	s.file.Path = filepath.Join(o.StateDir, stateName)
	text, found, err := s.file.Load()
	if found && err == nil {
		s.saved, err = parseState(text)
	}
	if err != nil {
		o.Log.Warn("cannot read the last page check; starting a new one", "error", err)
		s.saved = savedState{CheckRequested: true}
	}
	s.reported = s.Pages()
	s.raiseAlarms()
	return s
}

func parseState(text []byte) (x savedState, err error) {
	if err := json.Unmarshal(text, &x); err != nil {
		return x, err
	}
	invalid := func(f api.PageFinding) bool { return f.Problem != api.PageCatalog && !validFork(f.File) }
	badFinding := slices.ContainsFunc(slices.Concat(x.Findings, x.FoundAsPrimary), invalid)
	badCursor := x.Running != nil && x.Running.At.Block%chunkBlocks != 0
	if x.Format != stateFormat || badFinding || badCursor {
		return x, errors.New("unknown format")
	}
	return x, nil
}

// Configure applies a reloaded configuration.
func (s *Service) Configure(c config.PageCheckPolicy) {
	s.update(func(*savedState) { s.config = c })
	s.Wake()
}

// Wake reports that State may have changed. It never blocks.
func (s *Service) Wake() {
	wait.Signal(s.wake)
}

// Suspect asks for a check soon, because something failed in a way that damage would explain.
func (s *Service) Suspect() {
	s.update(func(*savedState) { s.suspected = true })
	s.Wake()
}

// CheckNext has the data directory that is being built checked as soon as it runs.
func (s *Service) CheckNext() {
	s.update(func(v *savedState) { v.CheckRequested = v.CheckRequested || s.config.Every > 0 })
}

// update runs change under s.mu, which also guards the other fields that follow it.
func (s *Service) update(change func(*savedState)) {
	s.mu.Lock()
	defer s.mu.Unlock()
	change(&s.saved)
}

func (s *Service) policy() (c config.PageCheckPolicy) {
	s.update(func(*savedState) { c = s.config })
	return c
}

func (s *Service) server() (x server) {
	s.update(func(v *savedState) { x = v.Server })
	return x
}

// start replaces the running check with a new one, and returns its number.
// It gives a Postgres that is starting some time.
func (s *Service) start(ctx context.Context, rate int64) (n int, err error) {
	ctx, cancel := context.WithTimeout(ctx, startWait)
	defer cancel()
	_ = wait.Until(ctx, 100*time.Millisecond, func() bool { return s.State().Serving })
	if !s.State().Running {
		return 0, errNotRunning
	}
	s.update(func(v *savedState) { s.restart, n = &progress{Rate: rate}, v.Checks+1 })
	s.Wake()
	return n, nil
}

// Run works until ctx ends.
func (s *Service) Run(ctx context.Context) {
	for ctx.Err() == nil {
		overwritesPending := s.checkOverwritesAtPeers(ctx, s.State())
		pause, err := s.runDueWork(ctx)
		checkInterrupted := errors.Is(err, errNotRunning) && s.Status().Running
		if overwritesPending || checkInterrupted {
			pause = min(pause, retryInterval)
		}
		if ctx.Err() != nil {
			break
		}
		s.update(func(*savedState) {
			s.failure = ""
			if err != nil {
				s.failure = err.Error()
			}
		})
		s.publish()
		s.pause(ctx, pause)
	}
	s.save()
}

// pause waits for d, or until Wake.
func (s *Service) pause(ctx context.Context, d time.Duration) {
	select {
	case <-ctx.Done():
	case <-s.wake:
	case <-time.After(d):
	}
}

// runDueWork does what is due, and returns the time until more may be.
func (s *Service) runDueWork(ctx context.Context) (pause time.Duration, err error) {
	st := s.State()
	s.resetForDirectory(st.Incarnation)
	if st.Incarnation == 0 || !st.Running {
		return idleInterval, errNotRunning
	}
	if _, err := s.queryServer(ctx); err != nil { // pg_checksums may have run since
		return retryInterval, err
	}
	if err := s.followHintsAndRecheck(ctx); err != nil {
		return retryInterval, err
	}
	run, pause := s.nextCheck(st)
	if run == nil {
		return pause, nil
	}
	s.publish()
	if err := s.check(ctx, run); err != nil {
		return retryInterval, err
	}
	return 0, nil
}

// resetForDirectory forgets what concerned a former data directory. One that replaces a damaged one is checked at once.
func (s *Service) resetForDirectory(n cluster.Incarnation) {
	s.update(func(v *savedState) {
		if n != 0 && n != v.Incarnation {
			checkAtOnce := v.CheckRequested || v.Case != 0 || v.Running != nil
			*v = savedState{Incarnation: n, Since: time.Now(), CheckRequested: checkAtOnce, OnProbation: v.Case != 0, FoundAsPrimary: v.FoundAsPrimary, PageHistory: v.PageHistory}
		}
	})
}

// checkContinues reports whether the unfinished check is to go on. Turning the schedule off suspends a
// routine one. The caller holds s.mu.
func (s *Service) checkContinues() bool {
	run := s.saved.Running
	return run != nil && s.restart == nil && (!run.Routine || s.config.Every > 0)
}

// nextCheck returns the check to run, or how long to wait.
func (s *Service) nextCheck(st State) (run *progress, pause time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()
	v, now := &s.saved, time.Now()
	if s.checkContinues() {
		return v.Running, 0
	}
	next := now.Add(idleInterval)
	consider := func(wanted bool, at time.Time) {
		if wanted && at.Before(next) {
			next = at
		}
	}
	consider(s.restart != nil || v.CheckRequested, now)
	consider(v.Overflow && len(v.Findings) == 0, now) // the listed damage is gone, but there was more
	consider(v.Last.Ended.After(now), now)            // the clock was set back
	consider(s.suspected, s.suspectedAt.Add(suspicionPause))
	consider(len(uncheckedPeerDamage(st.Peers, v.Covers)) > 0, s.peerDamageCheckAt)
	routine := next.After(now) && !s.suspected
	consider(s.config.Every > 0 && v.Last.Ended.IsZero(), v.Since.Add(min(s.config.Every, firstCheckAfter)))
	consider(s.config.Every > 0 && !v.Last.Ended.IsZero(), v.Last.Ended.Add(s.config.Every))
	if next.After(now) {
		consider(v.Case != 0, now.Add(recheckInterval))
		return nil, next.Sub(now)
	}
	run = s.restart
	if run == nil {
		run = &progress{}
	}
	if s.suspected {
		s.suspectedAt = now
	}
	run.Began, run.Routine, run.Cases = now, routine, uncheckedPeerDamage(st.Peers, nil)
	v.Running, v.CheckRequested = run, false
	s.restart, s.suspected = nil, false
	return run, 0
}

// publish raises the alarms, reports a changed result to the core, and saves the state.
func (s *Service) publish() {
	s.update((*savedState).updateCase)
	s.raiseAlarms()
	if p := s.Pages(); !samePages(p, s.reported) {
		s.reported = p
		s.Report(p)
	}
	s.save()
}

func samePages(a, b cluster.Pages) bool {
	return a.Of == b.Of && a.Damage == b.Damage && a.Case == b.Case && a.Proven == b.Proven && slices.Equal(a.Covers, b.Covers)
}

// updateCase opens a case and a period of doubt when damage appears, and closes both when it is gone.
func (v *savedState) updateCase() {
	damaged := len(v.Findings) > 0 || v.Overflow
	switch {
	case !damaged:
		v.Case = 0
		if !v.Doubt.From.IsZero() && v.Doubt.Until.IsZero() {
			v.Doubt.Until = time.Now()
		}
	case v.Case == 0:
		v.Case = rand.Uint64() | 1
		if from := cmp.Or(v.CleanAt, v.Since); from.After(v.Doubt.Until) { // otherwise the last period continues
			v.Doubt.From = from
		}
		v.Doubt.Until = time.Time{}
	}
}

func (s *Service) save() {
	var text []byte
	s.update(func(v *savedState) {
		v.Format = stateFormat
		if v.Incarnation != 0 {
			text, _ = json.Marshal(v) // plain fields cannot fail
		}
	})
	s.savedAt = time.Now()
	if text != nil {
		s.file.Keep(text, s.Log)
	}
}

// Pages returns the present result for the decision core.
func (s *Service) Pages() (p cluster.Pages) {
	s.update(func(v *savedState) {
		p = cluster.Pages{Of: v.Incarnation, Case: v.Case, Covers: v.Covers, Recurred: v.OnProbation && v.Case != 0}
		p.Proven = v.Case != 0 && slices.ContainsFunc(v.Findings, provesDamage)
		if mutation.DamageNeedsReinit.Active() {
			p.Covers = nil
		}
		if len(v.Findings) > 0 {
			p.Damage = v.Findings[0].Relation
		} else if v.Overflow {
			p.Damage = "many relations"
		}
	})
	return p
}

// provesDamage reports whether a page was read, and is certainly wrong on this member. An unreadable
// catalog is only an error of Postgres.
func provesDamage(f api.PageFinding) bool {
	return f.Problem != api.PageDisputed && f.Problem != api.PageCatalog
}
