package patcher

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster/patching"
	"github.com/holdfast-db/holdfast/internal/node/admin"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/node/aptguard"
	"github.com/holdfast-db/holdfast/internal/node/maintenance"
)

const (
	// stepTimeout bounds each wait of a restart, a switchover and a check.
	stepTimeout = 10 * time.Minute
	// shortPause follows a step that was put off, unless longPause does.
	shortPause = 15 * time.Second
	// longPause follows a try that costs others something: a download, or a switchover, which holds the proxies' clients.
	longPause = 15 * time.Minute
)

// fault ends this member's turn, and with it the rollout. Any other error of a step only puts it off.
type fault struct{ error }

// errSwitchover marks a switchover that was tried.
var errSwitchover = errors.New("switch over")

// deferral is a step that was put off. The zero value is none.
type deferral struct {
	reason  string
	until   time.Time
	opening string // another one ends the pause
}

func (d deferral) lasts(opening string, now time.Time) bool {
	return now.Before(d.until) && opening == d.opening
}

func pauseAfter(err error) time.Duration {
	later, isLater := errors.AsType[*aptguard.LaterError](err)
	if isLater && later.Unavailable || errors.Is(err, errSwitchover) {
		return longPause
	}
	return shortPause
}

// verification is the circumstances of a check of the extensions.
type verification struct {
	packagesChanged time.Time
	opening         string
}

// takeStep carries out the cluster's next step if it is this member's, and reports whether that succeeded.
// It announces the step and then decides again, so of two members that announce one, at least one sees the other.
func (p *Patcher) takeStep(ctx context.Context) bool {
	if _, ours := p.ownStep(ctx); !ours {
		return false
	}
	p.setWorking(true)
	defer p.setWorking(false)
	s, ours := p.ownStep(ctx)
	if !ours {
		return false
	}
	err := p.carryOut(ctx, s)
	if ctx.Err() != nil { // the next agent goes on from what the host shows
		return false
	}
	p.recordOutcome(*s.Patching, err)
	return p.publish(ctx) && err == nil
}

func (p *Patcher) publish(ctx context.Context) bool {
	err := p.observe(ctx)
	if err != nil && ctx.Err() == nil {
		p.o.Log.Warn("cannot read the state of PostgreSQL's packages", "error", err)
	}
	return err == nil
}

func (p *Patcher) ownStep(ctx context.Context) (s api.Status, ours bool) {
	s, err := p.o.Agent.Status(ctx)
	if err != nil || s.Patching == nil || s.Patching.Next.Member != p.o.Node {
		return s, false
	}
	return s, s.Patching.Next.Action != patching.Verify || p.mayVerify()
}

func (p *Patcher) mayVerify() bool {
	newWindow := p.opening != "" && p.opening != p.rejected.opening
	return newWindow || !p.server.PackagesChanged.Equal(p.rejected.packagesChanged)
}

func (p *Patcher) recordOutcome(d patching.Decision, err error) {
	before := p.deferral.reason
	p.deferral = deferral{}
	switch _, failed := errors.AsType[fault](err); {
	case err == nil:
		p.o.Log.Info("finished a step of a minor release", "step", d.Next.Action, "version", d.Version)
	case failed:
		p.state.Begun, p.state.FailedIn = true, p.opening
		p.state.Failed = "the installation of PostgreSQL " + d.Version + " has stopped at this member: " + err.Error()
	default:
		p.deferral = deferral{reason: err.Error(), until: time.Now().Add(pauseAfter(err)), opening: p.opening}
		if p.deferral.reason != before {
			p.o.Log.Info("putting off a step of a minor release", "step", d.Next.Action, "version", d.Version, "reason", err)
		}
	}
}

func (p *Patcher) carryOut(ctx context.Context, s api.Status) error {
	action := s.Patching.Next.Action
	if action == patching.Verify {
		return p.verify(ctx)
	}
	if action == patching.SwitchOver || s.Patching.NeedsSwitchover && !p.state.Begun {
		if cost := p.o.Agent.SwitchoverCost(ctx, s, ""); cost != "" {
			loss, _, _ := strings.Cut(strings.TrimPrefix(cost, "Warning: "), "\n")
			return errors.New(strings.TrimSuffix(loss, "."))
		}
	}
	if p.endsRunningJob(ctx, action) {
		return errors.New("a client is running a job there, such as a dump or a long transaction")
	}
	for _, m := range s.Members {
		if action == patching.SwitchOver && m.Role == api.RoleStandby && m.Packages != nil && m.Packages.HasJob { // a promotion ends its sessions
			return errors.New("a client is running a job on " + m.Node + ", such as a dump or a long transaction")
		}
	}
	switch action {
	case patching.SwitchOver:
		return p.switchOver(ctx, s)
	case patching.Install:
		return p.install(ctx, s.Patching.Version)
	default:
		return p.restart(ctx)
	}
}

// endsRunningJob reports whether a step would lead to the end of a client's job on this member. After the
// window, new packages under the old server are worse than that. A server that does not answer has no job.
func (p *Patcher) endsRunningJob(ctx context.Context, action patching.Action) bool {
	if p.opening == "" && action != patching.SwitchOver || p.server.Incomplete {
		return false
	}
	running, _ := p.o.HasRunningJob(ctx)
	return running
}

// begin stores that this member must pass a check before another takes its turn.
func (p *Patcher) begin() error {
	next := p.state
	next.Begun = true
	if err := p.file.Save(next); err != nil {
		return fmt.Errorf("record the turn: %w", err)
	}
	p.state = next
	p.mu.Lock()
	defer p.mu.Unlock()
	p.report.Begun = true
	return nil
}

func (p *Patcher) switchOver(ctx context.Context, s api.Status) error {
	_, err := p.o.Agent.Switchover(ctx, s, admin.SwitchoverOptions{Timeout: stepTimeout, RequireDrain: true})
	if err == nil {
		return nil
	}
	err = fmt.Errorf("%w: %w", errSwitchover, err)
	now, unknown := p.o.Agent.Status(ctx)
	if unknown == nil && now.Epoch == s.Epoch { // no election has begun
		return err
	}
	return fault{err}
}

func (p *Patcher) install(ctx context.Context, version string) error {
	if err := p.packages.CheckVersion(version); err != nil {
		return fault{err}
	}
	wasBegun, before := p.state.Begun, p.server
	if err := p.begin(); err != nil {
		return err
	}
	err := aptguard.StartJob(ctx, version)
	after, unread := p.packages.Server(ctx)
	if _, later := errors.AsType[*aptguard.LaterError](err); later {
		if unread == nil && after == before {
			p.state.Begun = wasBegun
		}
		return err
	}
	switch {
	case err != nil:
		return fault{fmt.Errorf("%w; see `journalctl -u 'holdfast-patch@*'`", err)}
	case unread != nil:
		return unread
	case after.Installed != version || after.Incomplete:
		return fault{errors.New("apt has succeeded, but dpkg has not fully installed it; see `dpkg --audit`")}
	}
	return nil
}

func (p *Patcher) restart(ctx context.Context) error {
	if err := p.begin(); err != nil {
		return err
	}
	rolling := maintenance.RollingRestart{Agent: p.o.Agent, Only: p.o.Node, StandbysOnly: true, Timeout: stepTimeout, Progress: io.Discard}
	err := rolling.Run(ctx)
	if err == nil && p.o.ServerReplaced() { // another restart would not help
		return fault{errors.New("the restarted server does not run the installed program")}
	}
	if err == nil {
		return nil
	}
	cause, _, _ := strings.Cut(err.Error(), "\n")
	// The cause may be another member, which has alarms of its own.
	s, unknown := p.o.Agent.Status(ctx)
	streams := func(m api.Member) bool { return m.Node == p.o.Node && m.State == api.StateStreaming }
	switch {
	case p.o.ServerReplaced():
		return errors.New(cause)
	case unknown == nil && slices.ContainsFunc(s.Members, streams):
		return nil
	}
	return fault{errors.New(cause)}
}

// verify ends the turn, and its alarm.
func (p *Patcher) verify(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, stepTimeout)
	defer cancel()
	problem, err := p.o.LoadExtensions(ctx)
	if problem != "" {
		p.rejected = verification{p.server.PackagesChanged, p.opening}
		return fault{errors.New(problem)}
	}
	if err != nil {
		return fmt.Errorf("load the libraries of the extensions: %w", err)
	}
	p.rejected = verification{}
	p.state.Begun, p.state.Failed, p.state.FailedIn = false, "", ""
	return nil
}
