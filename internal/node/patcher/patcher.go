// Package patcher takes this member's turn when the cluster installs a minor release of PostgreSQL,
// and keeps apt's lists current. Package cluster/patching decides.
package patcher

import (
	"context"
	"log/slog"
	"path/filepath"
	"sync"
	"time"

	"github.com/holdfast-db/holdfast/internal/alarm"
	"github.com/holdfast-db/holdfast/internal/cluster/patching"
	"github.com/holdfast-db/holdfast/internal/node/admin"
	"github.com/holdfast-db/holdfast/internal/node/aptguard"
	"github.com/holdfast-db/holdfast/internal/sys/pulse"
	"github.com/holdfast-db/holdfast/internal/sys/statefile"
	"github.com/holdfast-db/holdfast/packaging"
)

const pollInterval = 5 * time.Second

// Options connect a Patcher to its agent.
type Options struct {
	Node, StateDir string
	BinDir         string // one for which aptguard.Applies holds
	Root           bool   // the agent may start systemd units
	Agent          admin.Client
	Alarms         *alarm.Board
	Log            *slog.Logger

	Window         func() (setting string, known bool)
	ServerReplaced func() bool
	Undoing        func() bool
	Importing      func(context.Context) (bool, error)
	HasRunningJob  func(context.Context) (bool, error)
	// LoadExtensions names a library that the running server cannot load, or returns "".
	LoadExtensions func(context.Context) (string, error)
}

// state is what must outlast a restart of the agent. patching.Report describes the fields.
type state struct {
	Format       int       `json:"format"`
	Offered      string    `json:"offered,omitempty"`
	OfferedSince time.Time `json:"offered_since,omitzero"`
	Begun        bool      `json:"begun,omitempty"`
	Failed       string    `json:"failed,omitempty"`
	FailedIn     string    `json:"failed_in,omitempty"`
}

const stateFormat = 1

// Patcher is one member's part in the installation of minor releases.
type Patcher struct {
	o        Options
	file     *statefile.File[state]
	packages *aptguard.Packages

	// Used only by Run.
	state    state
	server   aptguard.Server
	opening  string // see patching.Window.Opening
	deferral deferral
	refresh  refreshSchedule
	// rejected is what the last check that a library failed has seen. A load can crash the server, so
	// it is repeated only after a change.
	rejected verification

	mu     sync.Mutex
	report patching.Report
}

// New loads the state, and raises its alarm again.
func New(o Options) *Patcher {
	p := &Patcher{o: o, packages: aptguard.NewPackages("/", o.BinDir), refresh: newRefreshSchedule(time.Now()),
		file: &statefile.File[state]{Path: filepath.Join(o.StateDir, "patch.json"), Format: stateFormat}}
	p.state = p.file.Restore(o.Log)
	p.state.Format = stateFormat
	o.Alarms.Set(alarm.PatchFailed, p.state.Failed)
	return p
}

// Report returns nil until the packages are known, and for a nil Patcher. It never waits for I/O.
func (p *Patcher) Report() *patching.Report {
	if p == nil {
		return nil
	}
	p.mu.Lock()
	r := p.report
	p.mu.Unlock()
	if r.Installed == "" {
		return nil
	}
	if p.o.Undoing() {
		r.Operation = "an undo or a restore of a database is running"
	}
	if aptguard.Deploying() { // read now, because deploy relies on being seen at once
		r.Operation = "`holdfast cluster deploy --upgrade` is running"
	}
	return &r
}

// Run works until ctx ends.
func (p *Patcher) Run(ctx context.Context) {
	for ; ctx.Err() == nil; pulse.Sleep(ctx, pollInterval) {
		if err := p.observe(ctx); err != nil {
			p.o.Log.Debug("cannot look for a minor release of PostgreSQL", "error", err)
			continue
		}
		p.refreshIfDue(ctx)
		for p.mayHaveStep() && p.takeStep(ctx) {
		}
	}
}

// observe reads the packages and the window, and publishes the report.
func (p *Patcher) observe(ctx context.Context) error {
	server, err := p.packages.Server(ctx)
	if err != nil {
		return err
	}
	p.server, p.opening = server, ""
	if setting, known := p.o.Window(); known {
		window, _ := patching.ParseWindow(setting) // status reports an invalid one
		p.opening = window.Opening(time.Now())
	}
	if server.Offered != p.state.Offered {
		p.state.Offered, p.state.OfferedSince = server.Offered, time.Now()
	}
	p.file.Keep(p.state, p.o.Log)
	p.o.Alarms.Set(alarm.PatchFailed, p.state.Failed)

	r := patching.Report{Installed: server.Installed, Offered: server.Offered, OfferedSince: p.state.OfferedSince, Incomplete: server.Incomplete,
		Replaced: p.o.ServerReplaced(), Begun: p.state.Begun, Failed: p.state.Failed, FailedIn: p.state.FailedIn,
		Unable: p.inability(), RefreshError: p.refresh.lastingError(time.Now())}
	if !r.Outdated() && !r.Begun {
		p.deferral = deferral{}
	}
	r.Deferred = p.deferral.reason
	if p.opening != "" {
		r.HasJob, _ = p.o.HasRunningJob(ctx) // a server that does not answer has none
	}
	if r.Outdated() {
		r.Operation = p.importing(ctx)
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	r.Working = p.report.Working
	p.report = r
	return nil
}

// importing describes an import, which a switchover would disturb, or returns "".
func (p *Patcher) importing(ctx context.Context) string {
	ctx, cancel := context.WithTimeout(ctx, pollInterval)
	defer cancel()
	switch active, err := p.o.Importing(ctx); {
	case err != nil:
		return p.o.Node + " cannot tell whether an import is running"
	case active:
		return "an import is running"
	}
	return ""
}

// inability says why this member cannot install packages, or returns "".
func (p *Patcher) inability() string {
	switch {
	case !p.o.Root:
		return "has an agent that does not run as root"
	case !aptguard.HasUnit("/"):
		return "lacks the unit " + packaging.PatchUnitName
	case p.server.Held:
		return "has its packages on hold in apt, until `apt-mark unhold`"
	}
	return ""
}

func (p *Patcher) setWorking(working bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.report.Working = working
}

// mayHaveStep spares the other members a request for their status on an ordinary day.
func (p *Patcher) mayHaveStep() bool {
	r := p.Report()
	if r == nil || p.deferral.lasts(p.opening, time.Now()) {
		return false
	}
	return r.Begun || r.Outdated() && p.opening != ""
}
