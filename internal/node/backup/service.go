// Package backup is the agent's side of archiving. It ships the primary's WAL, holds
// unarchived WAL on every member, and schedules backups. See DESIGN.md.
package backup

import (
	"cmp"
	"context"
	"log/slog"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/alarm"
	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/sys/pulse"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// Postgres is the local server.
type Postgres interface {
	Connect(context.Context) (*pgx.Conn, error)
	// QuorumLSN returns the end of the WAL that every later primary will have, or 0.
	QuorumLSN(context.Context, *pgx.Conn, cluster.ClusterState) (cluster.LSN, error)
	HasArchiveCommand() bool
	// QueueForArchiver hands a file in pg_wal to the user's archive_command.
	QueueForArchiver(name string) error
	// ConfigFiles returns the last configuration files in the data directory with which Postgres could start.
	// The caller may change the map.
	ConfigFiles(context.Context) map[string][]byte
}

// State is the agent's latest knowledge.
type State struct {
	ClusterState cluster.ClusterState
	Open         bool // this node is the primary, and the quorum has confirmed its epoch
	Postgres     cluster.Postgres
}

// Options connect a Service to its agent.
type Options struct {
	Cluster           string   // the archive's name
	Predecessors      []string // the names from before major upgrades
	Self              cluster.NodeID
	Owner             string // see archive.Identity
	DataDir, StateDir string
	BinDir, OSUser    string
	ArchivedTo        string // see process.Options
	InPod             bool   // a full disk makes the kubelet evict this member

	Postgres Postgres
	State    func() State
	// Describe returns the encoded description of the cluster. It may be nil.
	Describe func() []byte
	// SelfFence is how long a primary goes on without a Raft majority.
	SelfFence time.Duration
	// IsPrimary asks the Raft majority whether the primary is still that of the given epoch. It may be nil.
	IsPrimary func(context.Context, cluster.Epoch) bool
	// Send delivers a request to a member's Serve, which may be this one's.
	Send   func(context.Context, cluster.NodeID, Request) (Response, error)
	Alarms *alarm.Board
	Log    *slog.Logger

	// Damaged reports whether a member has a damaged page. Suspect has one check its pages.
	Damaged func(cluster.NodeID) bool
	Suspect func(cluster.NodeID)
	// Zeroed has this member compare a page that a backup has found zeroed.
	Zeroed func(file string, block int64)
	// AwaitZeroed waits for those comparisons. It may be nil.
	AwaitZeroed func(context.Context)
	// Doubts returns when each member that answers last had, or may have had, a damaged page.
	Doubts func(context.Context) map[cluster.NodeID]api.DamagePeriod
}

// Service runs on every member that holds data. Its methods are safe for concurrent use.
type Service struct {
	Options
	wake      chan struct{}
	releases  chan chan int64 // see ReleaseWAL
	abandoned atomic.Bool     // the archive was in use, and the present primary has none or another
	silent    atomic.Pointer[silentArchive]

	removeOldScratch func() // returns when an earlier agent's scratch copies are gone

	mu        sync.Mutex
	settings  *settings // replaced, never changed
	term      *term     // nil unless this node archives
	shared    api.SharedArchiveStatus
	job       *api.BackupJob // a backup or a seed on this node; replaced, never changed
	verifying *api.BackupJob // likewise
	inUse     []string       // see markInUse
	primary   primaryStatus
	heard     time.Time // when another member last said that it archives
	active    time.Time // when any member last did

	coldSince time.Time // when this agent started; zero once the cluster has noted a start

	files        stateFiles
	inUseMu      sync.Mutex // held while inUse is saved
	inUseUnsaved bool
}

// primaryStatus is a standby's latest copy of the primary's status.
type primaryStatus struct {
	api.ArchiveStatus
	timeline cluster.Timeline
}

// New returns a service that has not started.
func New(o Options, c config.Archive) *Service {
	s := &Service{Options: o, wake: make(chan struct{}, 1), releases: make(chan chan int64), settings: newSettings(c), files: filesIn(o.StateDir), active: time.Now(),
		coldSince: time.Now(), shared: ReadFindings(o.StateDir, clusterURL(c.URL, o.Cluster))}
	s.inUse, s.shared.Starts = s.readInUse(), s.files.starts.Restore(s.Log).Starts
	scratch := cmp.Or(c.VerifyDir, config.DefaultVerifyDir)
	s.removeOldScratch = sync.OnceFunc(func() {
		for _, purpose := range []string{forVerify, forUndo} {
			_ = os.RemoveAll(s.scratchIn(scratch, purpose)) // its next user tries again
		}
	})
	return s
}

// Configure applies a reloaded configuration. A change cancels a running backup.
func (s *Service) Configure(c config.Archive) {
	next, found := newSettings(c), ReadFindings(s.StateDir, clusterURL(c.URL, s.Cluster))
	s.mu.Lock()
	defer s.mu.Unlock()
	if next.URL != s.settings.URL {
		found.CommandLSN, found.Starts = s.shared.CommandLSN, s.shared.Starts
		s.shared = found
	}
	if next.CopyTo.URL != s.settings.CopyTo.URL {
		s.shared.LastCopy = time.Time{}
	}
	if !reflect.DeepEqual(next, s.settings) {
		s.settings = next
	}
	s.Wake()
}

// Wake reports that State.Open may have changed. It never blocks.
func (s *Service) Wake() { wait.Signal(s.wake) }

const tickInterval = time.Second

// Run works until ctx ends. It does not wait for its goroutines, because a network file
// system can hang.
func (s *Service) Run(ctx context.Context) {
	go s.removeOldScratch()
	go s.retainWAL(ctx)
	go s.watchSharing(ctx)
	for ok := true; ok; ok = tick(ctx, s.wake) {
		s.reconcile(ctx)
		s.raiseAlarms()
	}
}

// reconcile keeps one term running while this node is the primary, also after a planned stop. It does no I/O.
func (s *Service) reconcile(ctx context.Context) {
	state := s.State()
	s.mu.Lock()
	defer s.mu.Unlock()
	if t := s.term; t != nil && (!t.matches(state) || t.settings != s.settings) {
		t.cancel(errTermEnded)
		s.term = nil
	}
	if stopped := state.stoppedPrimary(s.Self); s.term == nil && (state.Open || stopped) && s.settings.URL != "" {
		s.term, s.heard = newTerm(ctx, s, s.settings, state.ClusterState), time.Time{}
		s.term.resumes = slices.Contains(s.inUse, s.settings.URL)
		s.term.stopped = stopped
		if !s.shared.Drained {
			s.term.backlog = s.shared.CompleteUntil
		}
		go s.term.run()
	}
}

func (s *Service) current() (*settings, *term) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.settings, s.term
}

// share changes what the primary tells the other members. change runs with s.mu held.
func (s *Service) share(change func(*api.SharedArchiveStatus)) {
	s.mu.Lock()
	defer s.mu.Unlock()
	change(&s.shared)
}

// Busy reports whether this node needs more than one CPU: a job runs, or uploads fall behind.
func (s *Service) Busy() bool {
	if _, t := s.current(); t != nil {
		if st := t.shipping(); st.Err == nil && st.Lag > time.Second {
			return true
		}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.job != nil || s.verifying != nil
}

func (s *Service) walDir() string { return filepath.Join(s.DataDir, "pg_wal") }

// withConn runs fn on a new session.
func (s *Service) withConn(ctx context.Context, fn func(*pgx.Conn) error) error {
	c, err := s.Postgres.Connect(ctx)
	if err != nil {
		return err
	}
	defer closeConn(c.PgConn())
	return fn(c)
}

func closeConn(c interface{ Close(context.Context) error }) {
	ctx, cancel := context.WithTimeout(context.Background(), 200*time.Millisecond)
	defer cancel()
	_ = c.Close(ctx)
}

// tick is wait.ForSignal for the loops that always run. They wake together with the rest of the agent.
func tick(ctx context.Context, wake <-chan struct{}) bool {
	return wait.ForSignal(ctx, pulse.Next(time.Now(), tickInterval), wake)
}
