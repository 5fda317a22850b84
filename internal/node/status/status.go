// Package status reports on this node and on the cluster: as a status, as metrics and as notifications.
package status

import (
	"context"
	"strings"
	"sync"
	"time"

	"github.com/holdfast-db/holdfast/internal/alarm"
	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/cluster/patching"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/node/backup"
	"github.com/holdfast-db/holdfast/internal/node/diskusage"
	"github.com/holdfast-db/holdfast/internal/node/instance"
	"github.com/holdfast-db/holdfast/internal/node/observe"
	"github.com/holdfast-db/holdfast/internal/node/pagecheck"
	"github.com/holdfast-db/holdfast/internal/node/process"
	"github.com/holdfast-db/holdfast/internal/node/proxyhub"
	"github.com/holdfast-db/holdfast/internal/node/rolehook"
	"github.com/holdfast-db/holdfast/internal/node/store"
	"github.com/holdfast-db/holdfast/internal/node/transport"
	"github.com/holdfast-db/holdfast/internal/postgres/collation"
)

// Reporter produces the status of this node and of the cluster.
type Reporter struct {
	Notifications *Notifications

	proc      *process.Process
	obs       *observe.Observations
	store     *store.Store
	client    *transport.Client
	inst      *instance.Instance // nil on a witness
	sources   Sources
	readiness readiness
	overload  overloadReport
}

// Sources are the other parts of the agent that a status describes. None may wait for I/O.
type Sources struct {
	SwitchesOver func() bool // see api.PageStatus

	Backups *backup.Service    // nil on a witness
	Pages   *pagecheck.Service // nil on a witness
	Disks   *diskusage.Monitor
	Hook    *rolehook.Runner
	Proxies *proxyhub.Hub

	Certificates      func() []api.Certificate
	Unlogged          func() []string
	InvalidIndexes    func() []string
	Collations        func() []collation.Use
	PendingEdits      func() (reload bool, restart []string)
	Packages          func() *patching.Report  // see api.MemberReport
	Restored          func() *api.RestoredCopy // the copy that a rollback may elect
	Undone            func() *api.Undone
	Flushing          func() bool   // a restartpoint for a major upgrade is running
	RecoveryAbandoned func() string // why the last recovery was rolled back
}

// New returns a Reporter. Its Notifications are not running yet.
func New(p *process.Process, obs *observe.Observations, state *store.Store, client *transport.Client, inst *instance.Instance, sources Sources) *Reporter {
	r := &Reporter{proc: p, obs: obs, store: state, client: client, inst: inst, sources: sources}
	r.Notifications = newNotifications(p, r)
	return r
}

// Local returns this node's status. It never waits for I/O.
func (r *Reporter) Local() api.Local {
	v := r.obs.Latest()
	self, _ := v.ClusterState.Node(r.proc.Self)
	l := api.Local{Node: r.proc.Self, Version: r.proc.Options.Version, Since: r.proc.Started, Known: v.Known, ClusterState: v.ClusterState, Leads: v.Leads, Voter: self.Voter,
		Phase: v.Phase, Open: v.Open, Promise: v.Promise, Postgres: v.Postgres, Alarms: r.obs.ActiveAlarms(), Startup: v.Startup}
	l.Failed, l.Disks, l.Certificates = v.Failed, r.sources.Disks.Volumes(), r.sources.Certificates()
	l.Recovering, l.RecoveryAbandoned = r.proc.Recovering(), r.sources.RecoveryAbandoned()
	if !v.Known {
		l.WithoutStateFor = time.Since(r.proc.Started)
	}
	l.AwaitsRaft, l.Busy, l.Recloning, l.Unpolled = !r.store.Votes(), v.Busy, v.Recloning, v.Unpolled
	l.Flushing, l.Restored, l.Undone = r.sources.Flushing(), r.sources.Restored(), r.sources.Undone()
	l.Overloaded = r.overload.String()
	l.CommitsBlocked = r.readiness.blocked.Load()
	l.Failovers, l.Seen = r.obs.Failovers()
	l.Plans = r.obs.Plans()
	l.Proxies = r.sources.Proxies.Proxies()
	l.Uptime = time.Since(r.proc.Started)
	if r.sources.Pages != nil {
		l.Pages = new(r.sources.Pages.Status())
		l.Pages.SwitchesOver = l.Pages.Damaged() && r.sources.SwitchesOver()
	}
	if r.sources.Backups != nil {
		l.Archive, l.Backups = r.sources.Backups.Status(), r.sources.Backups.Overview()
	}
	if r.Notifications != nil {
		r.Notifications.describe(&l)
	}
	l.PendingReload, l.PendingAgentRestart = r.sources.PendingEdits()
	if r.inst != nil {
		l.OwnRules = new(append([]string{}, r.inst.OwnRules()...))
		l.Packages = r.sources.Packages()
		if l.Packages != nil && l.Packages.Offered != l.Packages.Installed {
			l.PostgresUpdate = l.Packages.Offered
		}
		l.Crash, l.SavedWAL = r.inst.LastCrash(), r.sources.Disks.SavedWAL()
		l.Lowered, l.Copying, l.Settings = r.inst.Lowered(), r.inst.Copying(), r.inst.SettingsStatus()
		l.Unlogged, l.InvalidIndexes = r.sources.Unlogged(), r.sources.InvalidIndexes()
		l.Collations, l.CatchUp, l.Replay = r.sources.Collations(), r.inst.CatchingUp(), r.inst.Replay()
		if v.Open {
			l.Unproven = r.inst.Unproven()
		}
	}
	return l
}

// askTimeout bounds the wait for a member that does not answer.
const askTimeout = 700 * time.Millisecond

// slowAskTimeout replaces it for a member that is known to be alive and slow.
const slowAskTimeout = 6 * time.Second

// Request is the body of transport.PathStatus.
type Request struct {
	Routine bool `json:"routine,omitempty"` // nobody is waiting, so the links need no new probe
}

// Cluster asks every member and combines the answers.
func (r *Reporter) Cluster(ctx context.Context) api.Status {
	r.proc.RequestLinkCheck()
	s, _ := r.assemble(ctx, Request{})
	return s
}

// assemble also returns the answers, in the order of the members.
func (r *Reporter) assemble(ctx context.Context, req Request) (api.Status, []*api.Local) {
	roster, answers, errs := r.ask(ctx, req)
	s := api.Assemble(r.proc.Config.Cluster, r.proc.Config.Node, api.MembersOf(roster), answers, errs)
	r.obs.LearnPlans(s.Planned)
	reason, urgent := r.readiness.verdict(r.readiness.contradicted(roster, answers)...)
	s.FailoverReady, s.FailoverReason = urgent == "", urgent
	for _, m := range s.Members { // the primary or the Raft leader may see an obstacle that this member does not
		if text := m.Alarms[alarm.FailoverNotReady]; text != "" && s.FailoverReady && m.Node != s.Asked {
			s.FailoverReady, s.FailoverReason = false, "as seen from "+m.Node+", "+strings.TrimPrefix(text, notReadyPrefix)
		}
		if text := m.Alarms.Unready(); text != "" && s.FailoverReady && m.InS { // its next heartbeat will say so too
			s.FailoverReady, s.FailoverReason = false, m.Node+": "+text
		}
	}
	if s.FailoverReady && reason != "" {
		s.FailoverReady, s.FailoverReason, s.OnlyRestartFails = false, reason, true
	}
	if !s.Known && r.store.Logged().Stopped() {
		s.RecallStop(time.Since(r.proc.Started))
	}
	s.EstimateFailover(r.proc.Timing)
	s.DescribePatching(answers, time.Now())
	s.Removed = api.RemovedNames(roster)
	return s, answers
}

// AskAll returns the members, and for each its answer or why there is none.
func (r *Reporter) AskAll(ctx context.Context) (cluster.Membership, []*api.Local, []error) {
	return r.ask(ctx, Request{})
}

func (r *Reporter) ask(ctx context.Context, req Request) (cluster.Membership, []*api.Local, []error) {
	roster := r.proc.Roster.Current()
	answers := make([]*api.Local, len(roster.Hosts))
	errs := make([]error, len(roster.Hosts))
	var all sync.WaitGroup
	for i, m := range roster.Hosts {
		all.Go(func() {
			within := askTimeout
			if r.overload.isSlow(m.Name) {
				within = slowAskTimeout
			}
			ctx, cancel := context.WithTimeout(ctx, within)
			defer cancel()
			var l api.Local
			if m.Name == r.proc.Self {
				l = r.Local()
			} else {
				errs[i] = r.client.Post(ctx, m.Name, transport.PathStatus, req, &l)
				if errs[i] != nil {
					return
				}
			}
			answers[i] = &l
		})
	}
	all.Wait()
	return roster, answers, errs
}
