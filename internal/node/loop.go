package node

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"github.com/holdfast-db/holdfast/internal/alarm"
	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/node/certwatch"
	"github.com/holdfast-db/holdfast/internal/node/guard"
	"github.com/holdfast-db/holdfast/internal/node/orchestrator"
	"github.com/holdfast-db/holdfast/internal/node/process"
	"github.com/holdfast-db/holdfast/internal/node/rollback"
	"github.com/holdfast-db/holdfast/internal/node/upgrade"
	"github.com/holdfast-db/holdfast/internal/sys/mutation"
	"github.com/holdfast-db/holdfast/internal/sys/pulse"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// eventLoop is the core's only goroutine. Nothing in it waits for a disk or the network.
type eventLoop struct {
	*agent
	pace     pacer
	logged   map[string]time.Time // see worthLogging
	guarded  *bool                // what the guard was last told
	fault    cluster.AgentChecked // the last one
	roleWake chan struct{}        // see orchestrator.Control
}

func newEventLoop(a *agent, roleWake chan struct{}) *eventLoop {
	return &eventLoop{agent: a, logged: map[string]time.Time{}, roleWake: roleWake,
		pace: pacer{Process: a.Process, obs: a.obs, inst: a.inst, backups: a.archive.backups}}
}

func (l *eventLoop) run(ctx context.Context, disk cluster.Disk) error {
	cfg := cluster.Config{Self: l.Self, Witness: l.Member.Witness, Priority: l.Member.Priority, Timing: l.Timing}
	cfg.Peers, _ = l.PeersOf(l.Roster.Current())
	s := l.step(cluster.New(cfg), l.pace.tick())
	if l.inst != nil {
		s = l.step(s, cluster.PagesChecked{Pages: l.pages.check.Pages()})
	}
	s = l.step(s, cluster.Started{ProcessID: l.ID, Disk: disk, Fresh: process.RandomID()})
	if l.inst != nil {
		l.Work.Go(func() { l.inst.Watch(ctx, l.Tell) })
		l.Work.Go(func() { l.archive.backups.Run(ctx) })
		go l.pages.check.Run(ctx) // not waited for: its disk may hang
		if l.startup.IsFirstNode() {
			l.Work.Go(func() { l.startup.ResumeInitialState(ctx, disk.Incarnation) })
		}
	}
	ticker := time.NewTimer(pulse.Next(time.Now(), l.Timing.Heartbeat))
	defer ticker.Stop()
	l.Options.Notify("READY=1")
	guard.LogNote(l.Config.State, l.Log)
	for {
		select {
		case <-ctx.Done():
			return l.stop(context.Cause(ctx))
		case e := <-l.Events:
			if e = knownOnly(e); e != nil {
				s = l.handle(s, e)
			}
		case <-ticker.C:
			ticker.Reset(pulse.Next(time.Now(), l.Timing.Heartbeat))
			if l.TakeLinkCheck() {
				s = l.step(s, cluster.CheckLinks{})
			}
			s = l.step(s, l.pace.tick())
			l.pace.prepareElection()
			if fault := l.checkAgent(); fault != l.fault {
				l.fault, s = fault, l.step(s, fault)
			}
			heard := s.Heartbeats()
			l.status.UpdateReadiness(s, heard)
			l.obs.UpdatePlans(heard)
			l.status.UpdateOverload(s)
			if l.pace.updateIdle() { // a failover needs the disk for itself
				l.obs.SaveJournal()
			}
			l.Options.Notify("WATCHDOG=1")
		}
	}
}

func (l *eventLoop) stop(cause error) error {
	select {
	case <-l.obs.SaveJournal():
	case <-time.After(200 * time.Millisecond): // the disk may hang
	}
	if !restarts(cause) {
		l.Options.Notify("STOPPING=1")
	}
	if errors.Is(cause, context.Canceled) {
		return nil
	}
	return cause
}

// handle steps the core with e, and adds ticks where waiting for the next would prolong an outage.
func (l *eventLoop) handle(s cluster.State, e cluster.Event) cluster.State {
	if l.pace.tickBefore(e) {
		s = l.step(s, l.pace.tick())
	}
	ended := l.pace.streamEnded(e)
	s = l.step(s, e)
	if ended { // an election or a new stream comes next
		l.inst.Foresee()
	}
	if ended || l.pace.tickAfter(e) {
		s = l.step(s, l.pace.tick())
	}
	return s
}

// knownOnly drops a poll that could not read the WAL. The core would take it for an empty
// data directory.
func knownOnly(e cluster.Event) cluster.Event {
	unknown := func(p cluster.Postgres) bool { return p.Exists && len(p.History) == 0 && !p.NeedsClone }
	switch x := e.(type) {
	case cluster.PostgresSeen:
		if unknown(x.Postgres) {
			return nil
		}
	case cluster.Done:
		if x.Postgres != nil && unknown(*x.Postgres) {
			x.Postgres = nil
			return x
		}
	}
	return e
}

// step runs one step of the core and starts its effects.
func (l *eventLoop) step(s cluster.State, e cluster.Event) cluster.State {
	l.obs.RecordEvent(e)
	l.pages.observe(e)
	s, effects := cluster.Step(s, e)
	v := s.View()
	if l.inst != nil && v.Known && v.ClusterState.Release != l.Release.Release { // these effects would use the wrong programs
		l.Cancel(&upgrade.ReleaseChange{State: v.ClusterState, Sound: l.soundDirectory()})
		return s
	}
	if l.inst != nil && v.Known && l.copyIsElected(v.ClusterState) { // these would use the wrong data directory
		l.Cancel(rollback.ErrElected)
		return s
	}
	l.viewChanged(l.obs.RecordView(v), v)
	for _, x := range effects {
		l.do(x)
	}
	return s
}

func (l *eventLoop) copyIsElected(r cluster.ClusterState) bool {
	restored := l.inst.Restored()
	return restored != nil && r.Rollback.Elects(cluster.Member{Node: l.Self, Incarnation: restored.Incarnation})
}

// viewChanged notifies the parts that follow the core's view.
func (l *eventLoop) viewChanged(before, v cluster.View) {
	l.tellGuard(v)
	if l.inst != nil {
		l.inst.SetVerdicts(v)
	}
	if v.Overloaded { // with one thread, each page fault would stop the whole agent
		l.pace.noteActivity()
	}
	if v.Open != before.Open && l.archive.backups != nil {
		l.archive.backups.Wake()
	}
	if orchestrator.LeadershipOf(v, l.Self) != orchestrator.LeadershipOf(before, l.Self) {
		wait.Signal(l.roleWake)
	}
	l.host.observeRole(l.obs.Latest())
	l.proxies.observe(l.obs.Latest())
	written := v.ClusterState.Version != before.ClusterState.Version
	if l.inst != nil && v.Known && (!before.Known || written) {
		l.inst.SetClusterSettings(v.ClusterState.Settings) // before an effect can start Postgres
	}
	if v.ClusterState.Membership.After(before.ClusterState.Membership) {
		l.members.Wake()
	}
	if written || v.Phase != before.Phase || v.Leads != before.Leads || v.Recruited != before.Recruited {
		l.pace.noteActivity()
		l.checkZones(v)
	}
}

// logRepeatAfter is how often a retried effect is logged.
const logRepeatAfter = 10 * time.Second

// worthLogging keeps retries, as in a blocked election, from filling the log.
func (l *eventLoop) worthLogging(e cluster.Effect, text string) bool {
	switch x := e.(type) {
	case cluster.Send, cluster.EnsureSlot, cluster.Follow:
	case cluster.Alarm:
		return !x.On // RecordAlarm logs it
	default:
		return true
	}
	if time.Since(l.logged[text]) < logRepeatAfter {
		return false
	}
	if len(l.logged) > 100 {
		clear(l.logged)
	}
	l.logged[text] = time.Now()
	return true
}

// eventAttr tags the log lines that programs look for, so that nothing depends on
// their wording. The lab detects elections by it. slog omits an empty attribute.
func eventAttr(e cluster.Effect) slog.Attr {
	switch e.(type) {
	case cluster.SavePromise:
		return slog.String("event", "election")
	case cluster.Promote:
		return slog.String("event", "promote")
	}
	return slog.Attr{}
}

// do starts one effect.
func (l *eventLoop) do(e cluster.Effect) {
	if text := cluster.Describe(e); text != "" && l.worthLogging(e, text) {
		l.Log.Info(text, eventAttr(e))
	}
	l.obs.RecordEffect(e)
	switch x := e.(type) {
	case cluster.ReadState:
		l.store.StartRead(x)
	case cluster.Propose:
		l.store.StartProposal(x)
	case cluster.TransferLeadership:
		if n, _ := l.obs.Latest().ClusterState.Node(x.To); x.To == "" || n.Voter != 0 {
			l.store.TransferLeadership(n.Voter)
		}
	case cluster.StartVoter:
		l.store.StartVoter(x)
	case cluster.ReplaceVoter:
		l.store.ReplaceVoter(x)
	case cluster.CommitRecovery:
		l.Work.Go(func() { l.Tell(cluster.Done{ID: x.ID, OK: l.recovery.Commit(l.Ctx)}) })
	case cluster.CarryForward:
		l.Work.Go(func() { l.Tell(cluster.Done{ID: x.ID, OK: l.rollback.CarryForward(l.Ctx, x.Since)}) })
	case cluster.Send:
		if hb, ok := x.Message.(cluster.Heartbeat); ok {
			hb.Unready, hb.HandingOver = l.status.Unready(), l.obs.Latest().HandingOver
			x.Message = hb
		}
		if mutation.StandbyUnderstatesWAL.Active() {
			r, ok := x.Message.(cluster.Report)
			if ok && r.Member != l.obs.Latest().ClusterState.Primary {
				r.End--
				x.Message = r
			}
		}
		l.peers.Send(x.To, x.Message)
	case cluster.ProbeLink:
		l.Work.Go(func() { l.probeLink(l.Ctx, x) })
	case cluster.Ping:
		l.Work.Go(func() { l.ping(l.Ctx, x) })
	case cluster.PingPostmaster:
		l.Work.Go(func() { l.pingPostmaster(l.Ctx, x) })
	case cluster.SavePromise:
		l.Work.Go(func() {
			err := l.startup.SavePromise(x.Epoch)
			if err != nil {
				l.Log.Error("cannot persist the minimum epoch", "error", err)
			}
			l.Tell(cluster.Done{ID: x.ID, OK: err == nil})
		})
	case cluster.Alarm:
		l.obs.RecordAlarm(x)
	case cluster.Answer:
		l.admin.Deliver(x)
	default:
		l.doOnPostgres(e)
	}
}

func (l *eventLoop) doOnPostgres(e cluster.Effect) {
	switch e.(type) {
	case cluster.Follow, cluster.Rewind, cluster.Reclone:
		if l.inst == nil {
			break
		}
		if err := l.inst.SetChain(l.obs.Latest().ClusterState.Chain); err != nil { // it limits what a standby may restore
			l.Log.Error("cannot save timeline history", "error", err)
		}
	}
	if l.inst == nil || !l.inst.Begin(e, l.Tell) {
		l.Log.Error("unhandled effect", "effect", fmt.Sprintf("%T", e))
	}
}

// tellGuard tells the guard to stop Postgres after this agent exits, if the other members could then
// elect another primary.
func (l *eventLoop) tellGuard(v cluster.View) {
	stop := v.Primary && len(v.ClusterState.S) > 0 && !v.ClusterState.Paused
	if l.Options.Guard != nil && v.Known && (l.guarded == nil || stop != *l.guarded) {
		l.guarded = &stop
		l.Options.Guard(stop)
	}
}

func (l *eventLoop) checkZones(v cluster.View) {
	text := ""
	if api.CrossZoneOf(v.ClusterState, v.Open, false) == api.CrossZoneDegraded {
		text = "no synchronous standby in another zone: new commits would not survive the loss of the primary's zone"
	}
	l.Alarms.Set(alarm.ZoneDegraded, text)
}

// soundDirectory returns the data directory that has run until now, unless it has known damage.
// The page check forgets a directory of another version.
func (a *agent) soundDirectory() cluster.Incarnation {
	if a.inst.HasOtherMajor() || a.pages.damaged(a.Self) {
		return 0
	}
	return a.inst.Incarnation()
}

func (l *eventLoop) checkAgent() cluster.AgentChecked {
	if expired := certwatch.Expired(l.host.certs.List(), time.Now()); expired != "" || l.inst != nil {
		return cluster.AgentChecked{CannotStart: expired, ProxyBlocked: l.proxies.hub.Blocked(l.Config.Node)}
	}
	return cluster.AgentChecked{CannotStart: l.Alarms.Active()[alarm.ConfigInvalid], OnlyAtStart: true}
}
