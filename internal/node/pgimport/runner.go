//go:build linux

package pgimport

import (
	"context"
	"log/slog"
	"os"
	"path/filepath"
	"sync"
	"time"

	"github.com/holdfast-db/holdfast/internal/alarm"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/copyschema"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/cutover"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/follow"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/connect"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/session"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/state"
	"github.com/holdfast-db/holdfast/internal/sys/pulse"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// Host is what a Runner needs from its agent.
type Host struct {
	Cluster, Self   string
	BinDir, OSUser  string
	DataDir, RunDir string
	StateDir        string
	ServerLog       string // the path of Postgres's log
	Port            int
	View            func() View
	Ask             func(ctx context.Context, member string, q Request) (Reply, error)
	Alarms          *alarm.Board
	Log             *slog.Logger
}

// View is the agent's current knowledge of the cluster.
type View struct {
	Primary     string
	Epoch       uint64
	Open        bool // this member accepts writes
	DataMembers []string
}

// Runner carries out the stored import while its member is the primary. It recovers from every
// error and interruption in one way: it drops all connections and resumes from the stored phase.
type Runner struct {
	host  Host
	local *connect.Member
	keys  *keyring
	jobs  chan job // to the session that waits for a cutover

	control sync.Mutex // held while the worker is started, stopped or replaced
	ctx     context.Context
	epoch   uint64
	stop    func() // ends the worker and waits for it; nil if there is none

	mu        sync.Mutex
	attempt   *attempt // the latest, which may have ended
	step      string
	err       error // why the last session ended, until the next makes progress
	job       Job
	cancelJob context.CancelFunc
	check     *checkJob // the one that runs, or waits to be collected
}

// NewRunner returns a runner that does nothing until Run.
func NewRunner(h Host) *Runner {
	local := &connect.Member{Cluster: h.Cluster, Self: h.Self, BinDir: h.BinDir, OSUser: h.OSUser,
		DataDir: h.DataDir, RunDir: h.RunDir, ServerLog: h.ServerLog, Port: h.Port}
	return &Runner{host: h, local: local, keys: newKeyring(h.StateDir), jobs: make(chan job)}
}

const watchInterval = 200 * time.Millisecond

// Run follows the member's role until ctx ends.
func (r *Runner) Run(ctx context.Context) {
	leftovers, _ := filepath.Glob(filepath.Join(r.host.RunDir, connect.TLSDirPrefix+"*"))
	if r.host.DataDir != "" {
		leftovers = append(leftovers, r.local.ScratchDir(), r.local.RehearsalDir())
	}
	for _, path := range leftovers { // of a killed agent
		_ = os.RemoveAll(path)
	}
	for alive := true; alive; {
		alive = pulse.Sleep(ctx, watchInterval)
		v := r.host.View()
		r.control.Lock()
		r.ctx = ctx
		mayWork := alive && v.Open
		if !mayWork || v.Epoch != r.epoch {
			r.stopWorker()
		}
		r.epoch = v.Epoch
		if mayWork && r.stop == nil {
			r.startWorker()
		}
		r.control.Unlock()
		r.raiseAlarms()
		r.dropCheck(func(c *checkJob) bool { return !alive || c.abandoned() })
	}
}

// startWorker runs the import in the background. Its callers, and those of stopWorker, hold r.control.
func (r *Runner) startWorker() {
	ctx, cancel := context.WithCancel(r.ctx)
	var worker sync.WaitGroup
	worker.Go(func() { r.work(ctx) })
	r.stop = func() {
		cancel()
		worker.Wait()
	}
}

func (r *Runner) stopWorker() {
	if r.stop == nil {
		return
	}
	r.stop()
	r.stop = nil
	r.mu.Lock()
	defer r.mu.Unlock()
	r.attempt, r.step, r.err = nil, "", nil
}

// work returns, and holds no connection, once no import is active.
func (r *Runner) work(ctx context.Context) {
	for failures := 0; ctx.Err() == nil; {
		began := time.Now()
		phase, err := r.runSession(ctx)
		if ctx.Err() != nil {
			return
		}
		r.mu.Lock()
		r.step, r.err = "", err
		r.mu.Unlock()
		if err == nil && !phase.Active() {
			return
		}
		if err == nil || time.Since(began) > time.Minute {
			failures = 0
		}
		if err != nil {
			failures++
			delay := connect.Backoff(failures)
			if phase == state.PhaseCutover { // the application is down
				delay = min(delay, 2*time.Second)
			}
			if phase.Active() {
				r.host.Log.Warn("import interrupted", "phase", phase, "retry_in", delay, "error", err)
			}
			wait.Sleep(ctx, delay)
		}
	}
}

// runSession works on one phase. It returns the phase in which it began.
func (r *Runner) runSession(ctx context.Context) (state.Phase, error) {
	st, err := state.OpenStore(ctx, r.local)
	if err != nil {
		return state.PhaseNone, err
	}
	defer st.Close()
	if st.State().Phase.Active() {
		if err := st.Claim(ctx); err != nil {
			return st.State().Phase, err
		}
	}
	s, now := &session.Session{Member: r.local, Store: st, Log: r.host.Log, SetStep: r.setStep, Recovered: r.recovered}, st.State()
	if now.Phase.Active() {
		source, locked := r.unseal(ctx, now)
		if s.Source, err = r.local.OpenSource(ctx, source, now.Name()); err != nil {
			return now.Phase, err
		}
		defer s.Source.Close()
		s.Source.Identity, s.Source.Excluded, s.Source.Locked = now.Identity, now.ExcludeSchemas, locked
	}
	a := &attempt{runner: r, session: s, preparer: copyschema.NewPreparer(s)}
	a.cutover = cutover.NewSwitch(s, a.preparer)
	a.monitor = follow.NewMonitor(s, a.cutover.FindBlockers)
	r.mu.Lock()
	r.attempt = a
	r.mu.Unlock()
	return now.Phase, a.run(ctx)
}

// setStep shows what the import is doing.
func (r *Runner) setStep(step string) {
	r.mu.Lock()
	r.step = step
	r.mu.Unlock()
	if step != "" {
		r.host.Log.Info("import", "step", step)
	}
}

// recovered clears the previous session's error.
func (r *Runner) recovered() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.err = nil
}

// attempt is a session, with the steps that keep state while it lasts.
type attempt struct {
	runner   *Runner
	session  *session.Session
	preparer *copyschema.Preparer
	cutover  *cutover.Switch
	monitor  *follow.Monitor
	verified verification
}
