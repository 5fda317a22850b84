// Package commands runs admin commands, on the member that can carry them out.
package commands

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/url"
	"sync"
	"sync/atomic"
	"time"

	"github.com/holdfast-db/holdfast/internal/alarm"
	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/node/backup"
	"github.com/holdfast-db/holdfast/internal/node/instance"
	"github.com/holdfast-db/holdfast/internal/node/latch"
	"github.com/holdfast-db/holdfast/internal/node/observe"
	"github.com/holdfast-db/holdfast/internal/node/process"
	"github.com/holdfast-db/holdfast/internal/node/proxyhub"
	"github.com/holdfast-db/holdfast/internal/node/recovery"
	"github.com/holdfast-db/holdfast/internal/node/status"
	"github.com/holdfast-db/holdfast/internal/node/store"
	"github.com/holdfast-db/holdfast/internal/node/transport"
)

// AnswerTimeout bounds the wait for the core's answer to a command.
const AnswerTimeout = 30 * time.Second

// checkpointTimeout bounds the checkpoints before a switchover or restart.
const checkpointTimeout = 15 * time.Second

// attendTimeout bounds the notice to the standbys before a switchover or restart.
const attendTimeout = 100 * time.Millisecond

// Admin runs the commands that arrive on the admin socket or are forwarded by a peer.
type Admin struct {
	proc    *process.Process
	obs     *observe.Observations
	store   *store.Store
	client  *transport.Client
	inst    *instance.Instance // nil on a witness
	parts   Parts
	pending pendingCommands

	changingApps sync.Mutex

	damageNeedsConsent atomic.Bool // see SwitchOverForDamage
}

// Parts are the other parts of the agent that commands use.
type Parts struct {
	Status   *status.Reporter
	Recovery *recovery.Recoverer
	Backups  *backup.Service // nil on a witness
	Proxies  *proxyhub.Hub
	Latches  []*latch.Alarm // the alarms that `holdfast acknowledge` ends

	PeerFormats  func() map[cluster.NodeID]int            // as the connected agents announced them
	ProbeLink    func(context.Context, cluster.ProbeLink) // gives the result to the core
	FlushArchive func(context.Context, api.Status)        // adds a last commit to the archive
}

// New returns an Admin.
func New(p *process.Process, obs *observe.Observations, state *store.Store, client *transport.Client, inst *instance.Instance, parts Parts) *Admin {
	return &Admin{proc: p, obs: obs, store: state, client: client, inst: inst, parts: parts}
}

// Deliver hands the core's answer to the command that waits for it. It never blocks.
func (a *Admin) Deliver(x cluster.Answer) { a.pending.answer(x) }

// Run carries out c here or forwards it to the member that can, and waits for the answer.
func (a *Admin) Run(ctx context.Context, c cluster.Command) (api.Reply, error) {
	if err := a.store.CheckPeers(); err != nil && c.Kind == cluster.Switchover {
		return api.Reply{Text: err.Error()}, nil
	}
	if !c.Forwarded {
		if c.Kind == cluster.FailoverAllowDataLoss && c.Confirm == nil {
			c.Offers = a.archiveOffers(ctx, c)
		}
		if to := a.executorOf(ctx, c); to != "" && to != a.proc.Self {
			return a.forward(ctx, to, c)
		}
	}
	c.Forwarded = true // it has reached the member that runs it
	stopsPrimary := c.Kind == cluster.Switchover || c.Kind == cluster.Restart
	switch {
	case c.Kind == cluster.Reinit && c.FullCopy:
		return a.reinitInFull(ctx, c)
	case stopsPrimary && a.inst != nil:
		return a.switchOverOrRestart(ctx, c, a.askCore)
	}
	return a.askCore(ctx, c)
}

func (a *Admin) forward(ctx context.Context, to cluster.NodeID, c cluster.Command) (r api.Reply, err error) {
	c.Forwarded = true
	err = a.client.Post(ctx, to, transport.PathCommand, c, &r)
	if _, unreachable := errors.AsType[*url.Error](err); unreachable {
		err = fmt.Errorf("this command must run on %s, which is unreachable (%s)", to, api.ShortError(err))
	}
	return r, err
}

// switchOverOrRestart prepares Postgres, the proxies and the standbys, and then gives c to run.
func (a *Admin) switchOverOrRestart(ctx context.Context, c cluster.Command, run func(context.Context, cluster.Command) (api.Reply, error)) (api.Reply, error) {
	if c.Kind == cluster.Switchover {
		a.parts.Backups.AwaitFirstUpload(ctx)
	} else if err := a.inst.CheckRestart(ctx); err != nil {
		return api.Reply{Text: fmt.Sprintf("Postgres on %s was not restarted: %v", a.proc.Self, err)}, nil
	}
	if why := a.prepareShutdown(ctx); why != "" {
		return api.Reply{Text: why}, nil
	}
	if c.Kind == cluster.Switchover {
		a.probeStandbys(ctx)
	}
	return a.drainedCommand(ctx, c, func(ctx context.Context, c cluster.Command) (api.Reply, error) {
		a.alertStandbys(ctx)
		return run(ctx, c)
	})
}

// askCore gives a command to the core and waits for the answer.
func (a *Admin) askCore(ctx context.Context, c cluster.Command) (api.Reply, error) {
	got := make(chan cluster.Answer, 1)
	c.ID = a.pending.add(a.proc.ID, got)
	defer a.pending.remove(c.ID)
	a.proc.Tell(c)
	var timeout <-chan time.Time
	if !c.ReplaysArchive() { // a refusal may come after a long replay, and the client watches the progress
		timeout = time.After(AnswerTimeout)
	}
	select {
	case x := <-got:
		return api.Reply{OK: x.OK, Unknown: x.Unknown, Text: x.Text, Announcement: x.Announcement}, nil
	case <-ctx.Done():
		return api.Reply{}, context.Cause(ctx)
	case <-timeout:
		return api.Reply{Unknown: true, Text: a.noAnswer()}, nil
	}
}

// prepareShutdown runs checkpoints, so that the shutdown checkpoint of a switchover or restart has
// less to write. It returns a refusal if that checkpoint would still take too long.
func (a *Admin) prepareShutdown(ctx context.Context) (why string) {
	if err := a.inst.SwitchSegment(ctx); err != nil {
		a.proc.Log.Info("WAL switch before shutdown failed", "error", err)
	}
	early, cancel := context.WithTimeout(ctx, checkpointTimeout)
	defer cancel()
	for began := time.Now(); ; began = time.Now() {
		err := a.inst.Checkpoint(early)
		if early.Err() != nil && ctx.Err() == nil {
			return fmt.Sprintf("not started: a checkpoint did not finish within %s, and writes would block during the shutdown checkpoint. Retry in a minute or under less write load", checkpointTimeout)
		}
		if err != nil {
			a.proc.Log.Info("checkpoint before shutdown failed", "error", err)
		}
		if err != nil || time.Since(began) < a.proc.Timing.BackupStop/2 { // the shutdown checkpoint will take as long
			break
		}
	}
	return ""
}

// alertStandbys makes the standbys poll faster for a moment.
func (a *Admin) alertStandbys(ctx context.Context) {
	soon, cancel := context.WithTimeout(ctx, attendTimeout)
	defer cancel()
	var all sync.WaitGroup
	for _, id := range a.client.Peers() {
		all.Go(func() {
			var none struct{}
			if err := a.client.Post(soon, id, transport.PathAttend, struct{}{}, &none); err != nil {
				a.proc.Log.Debug("cannot notify standby of planned shutdown", "node", id, "error", err)
			}
		})
	}
	all.Wait()
}

// executorOf returns the member that must run c, or "" if any can.
func (a *Admin) executorOf(ctx context.Context, c cluster.Command) cluster.NodeID {
	switch c.Kind {
	case cluster.Switchover, cluster.Restart:
		return a.obs.Latest().ClusterState.Primary.Node
	case cluster.FailoverAllowDataLoss:
		for _, m := range a.parts.Status.Cluster(ctx).Members {
			if m.Leads {
				return cluster.NodeID(m.Node)
			}
		}
	}
	return ""
}

// noAnswer explains why the core has not answered a command.
func (a *Admin) noAnswer() string {
	if why, on := a.obs.ActiveAlarms()[alarm.NoQuorum]; on || !a.obs.Latest().Known {
		return "outcome unknown: " + cmp.Or(why, "the cluster state has not been read yet") + ". The command may still run once a majority of agents is back; see `holdfast status`"
	}
	return "timed out: the command may still run; see `holdfast status`"
}

// pendingCommands routes the core's answers to the requests that wait for them.
type pendingCommands struct {
	count   atomic.Uint64
	waiting sync.Map // command ID to chan<- cluster.Answer
}

func (p *pendingCommands) add(processID uint64, answer chan<- cluster.Answer) (id uint64) {
	id = processID<<20 | p.count.Add(1)&(1<<20-1)
	p.waiting.Store(id, answer)
	return id
}

func (p *pendingCommands) remove(id uint64) { p.waiting.Delete(id) }

func (p *pendingCommands) answer(x cluster.Answer) {
	if c, ok := p.waiting.LoadAndDelete(x.ID); ok {
		c.(chan<- cluster.Answer) <- x
	}
}

// probeStandbys gives the core current results before it picks the target of a switchover.
func (a *Admin) probeStandbys(ctx context.Context) {
	var all sync.WaitGroup
	for _, s := range a.obs.Latest().ClusterState.S {
		all.Go(func() { a.parts.ProbeLink(ctx, cluster.ProbeLink{To: s.Node, Postgres: true}) })
	}
	all.Wait()
}
