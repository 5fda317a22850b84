package node

import (
	"context"
	"fmt"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/node/commands"
	"github.com/holdfast-db/holdfast/internal/node/instance"
	"github.com/holdfast-db/holdfast/internal/node/observe"
	"github.com/holdfast-db/holdfast/internal/node/pagecheck"
	"github.com/holdfast-db/holdfast/internal/node/process"
	"github.com/holdfast-db/holdfast/internal/node/transport"
	"github.com/holdfast-db/holdfast/internal/sys/priority"
)

// pageLink connects the page check to the cluster.
type pageLink struct {
	*process.Process
	obs    *observe.Observations
	client *transport.Client
	check  *pagecheck.Service // nil on a witness
	askAll func(context.Context) (cluster.Membership, []*api.Local, []error)

	seen map[cluster.NodeID]pageTrigger // used only by the event loop
}

// pageTrigger is the part of a member's state that can make a check due or possible.
type pageTrigger struct {
	incarnation cluster.Incarnation
	serving     bool
	damage      uint64
}

func (p *pageLink) assemble(inst *instance.Instance) {
	policy, _ := p.Config.PageCheck.Policy() // validated by config
	p.seen = map[cluster.NodeID]pageTrigger{}
	p.check = pagecheck.New(pagecheck.Options{Self: p.Self, DataDir: inst.DataDir(), StateDir: p.Config.State, Yield: inst.Yield,
		AsPostgres: func(read func() error) error {
			return inst.AsPostgres(func() error { return priority.WithLowIO(read) })
		},
		Connect: inst.Connect, State: p.state, Send: p.send, Alarms: p.Alarms, Log: p.Log,
		Report: func(x cluster.Pages) { p.Tell(cluster.PagesChecked{Pages: x}) }}, policy)
}

func (p *pageLink) configure(c config.PageCheck) {
	policy, _ := c.Policy()
	p.check.Configure(policy)
}

func (p *pageLink) observeLog(line string) { p.check.ObserveLog(line) }

func (p *pageLink) recordZeroed(file string, block uint32) { p.check.RecordZeroed(file, block) }

// observe wakes the check when an event matters to it, so that it need not poll.
func (p *pageLink) observe(e cluster.Event) {
	var of cluster.NodeID
	var now pageTrigger
	switch x := e.(type) {
	case cluster.PostgresSeen:
		of, now = p.Self, pageTrigger{incarnation: x.Postgres.Incarnation, serving: x.Postgres.AcceptsClients || x.Postgres.Upstream != ""}
	case cluster.Received:
		if hb, ok := x.Message.(cluster.Heartbeat); ok {
			of, now = x.From, pageTrigger{serving: isServing(hb), damage: hb.Pages.Case}
		}
	}
	if p.check != nil && of != "" && p.seen[of] != now {
		p.seen[of] = now
		p.check.Wake()
	}
}

func isServing(hb cluster.Heartbeat) bool {
	return hb.Member.Incarnation != 0 && hb.Healthy && !hb.Starting && !hb.Fetching && !hb.NotStreaming
}

func (p *pageLink) state() pagecheck.State {
	v := p.obs.Latest()
	known := len(v.ClusterState.Nodes) > 0 // until then it would seem to have no peers to differ from
	st := pagecheck.State{Timeline: v.ClusterState.Timeline, Chain: v.ClusterState.Chain, End: v.Postgres.End, Primary: v.Open, Running: known && v.Postgres.Running && !v.Postgres.Foreign}
	st.Rebuilding = v.Recloning
	if v.Postgres.Exists {
		st.Incarnation = v.Postgres.Incarnation
	}
	_, _, diverged := cluster.Locate(v.ClusterState.Chain, v.Postgres.History, v.Postgres.End)
	st.Serving = st.Running && !diverged && (v.Open || v.Postgres.Upstream != "")
	for _, n := range v.ClusterState.Nodes {
		if hb := p.obs.LastHeartbeat(n.ID); n.ID == p.Self {
			st.Fenced = n.Fenced && !v.Postgres.Running && !v.Busy && !diverged
		} else if !n.Witness {
			st.Peers = append(st.Peers, pagecheck.Peer{Node: n.ID, Case: hb.Pages.Case, Serving: isServing(hb.Heartbeat) && time.Since(hb.At) < 10*p.Timing.Suspect})
		}
	}
	return st
}

func (p *pageLink) send(ctx context.Context, to cluster.NodeID, req pagecheck.Request) (out pagecheck.Response, err error) {
	if to == p.Self {
		return p.serve(ctx, cluster.Identity{}, req), nil
	}
	err = p.client.Post(ctx, to, pagecheck.Path, req, &out)
	return out, err
}

func (p *pageLink) serve(ctx context.Context, _ cluster.Identity, req pagecheck.Request) pagecheck.Response {
	if p.check == nil {
		return pagecheck.Response{Error: "a witness has no Postgres"}
	}
	return p.check.Serve(ctx, req)
}

// serveAdmin forwards a request to the member that it names.
func (p *pageLink) serveAdmin(ctx context.Context, req pagecheck.Request) pagecheck.Response {
	ctx, cancel := context.WithTimeout(ctx, commands.MemberTimeout)
	defer cancel()
	out, err := p.send(ctx, req.Node, req)
	if err != nil {
		out.Error = fmt.Sprintf("the agent is unreachable or needs an upgrade (%s)", api.ShortError(err))
	}
	return out
}

// suspect asks a member to check its pages soon.
func (p *pageLink) suspect(node cluster.NodeID) {
	go p.serveAdmin(p.Ctx, pagecheck.Request{Op: pagecheck.OpSuspect, Node: node})
}

// damaged reports whether a member is known to have a damaged page.
func (p *pageLink) damaged(node cluster.NodeID) bool {
	if node == p.Self {
		return p.check != nil && p.check.Pages().Damage != ""
	}
	return p.obs.LastHeartbeat(node).Pages.Damage != ""
}

func (p *pageLink) doubts(ctx context.Context) map[cluster.NodeID]api.DamagePeriod {
	periods := map[cluster.NodeID]api.DamagePeriod{}
	_, answers, _ := p.askAll(ctx)
	for _, l := range answers {
		if l != nil && l.Pages != nil {
			periods[l.Node] = l.Pages.Doubt
		}
	}
	return periods
}
