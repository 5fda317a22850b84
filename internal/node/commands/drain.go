package commands

import (
	"context"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/cluster/change"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/node/observe"
	"github.com/holdfast-db/holdfast/internal/node/store"
)

// drainedCommand runs a switchover or restart while the proxies hold their clients.
func (a *Admin) drainedCommand(ctx context.Context, c cluster.Command, run func(context.Context, cluster.Command) (api.Reply, error)) (api.Reply, error) {
	if !a.obs.Latest().Open { // the core refuses
		return run(ctx, c)
	}
	began := time.Now()
	end, unfinished, err := a.parts.Proxies.Drain(ctx)
	if err != nil {
		return api.Reply{}, err
	}
	defer end()
	if len(unfinished) > 0 && c.RequireDrain {
		return api.Reply{Text: "not started, because " + strings.Join(unfinished, ", and ")}, nil
	}
	if len(unfinished) > 0 {
		a.proc.Log.Warn("proxies did not drain", "proxies", strings.Join(unfinished, "; "))
	} else if n := len(a.parts.Proxies.Proxies()); n > 0 {
		a.proc.Log.Info("drained the proxies", "count", n, "took", time.Since(began))
	}
	r, err := run(a.proc.Ctx, c) // the drain must outlast a client that goes away
	for _, text := range unfinished {
		r.Warnings = append(r.Warnings, text+"; its clients may see errors")
	}
	return r, err
}

// drainForStop lets the pooled transactions finish before `cluster stop` fences this primary. The
// proxies hold new ones until it has closed, or until the fence cannot come any more.
func (a *Admin) drainForStop(ctx context.Context) error {
	v := a.obs.Latest()
	if !v.Open {
		return nil
	}
	if err := change.CheckNotFrozen(v.ClusterState); err != nil { // the stop will be refused
		return err
	}
	end, unfinished, err := a.parts.Proxies.Drain(ctx)
	if err != nil {
		return err
	}
	if len(unfinished) > 0 {
		a.proc.Log.Warn("proxies did not drain", "proxies", strings.Join(unfinished, "; "))
	}
	go func() {
		defer end()
		observe.WaitFor(a.proc.Ctx, store.UpdateTimeout, func() bool { return !a.obs.Latest().Open })
	}()
	return nil
}

// Disconnect ends a role's pooled clients, and then its sessions on every member.
// The latter include the unpooled clients.
func (a *Admin) Disconnect(ctx context.Context, q api.DisconnectRequest) api.DisconnectReply {
	s := a.parts.Status.Cluster(ctx)
	out := api.DisconnectReply{Role: q.Role}
	out.Pooled, out.Unconfirmed = a.parts.Proxies.Disconnect(ctx, q.Role, s.Proxies)
	members := slices.DeleteFunc(s.Members, func(m api.Member) bool { return m.Postgres == "" })
	replies := make([]api.MemberReply, len(members))
	var all sync.WaitGroup
	for i, m := range members {
		all.Go(func() {
			ctx, cancel := context.WithTimeout(ctx, AnswerTimeout/3)
			defer cancel()
			replies[i] = a.RunOnMember(ctx, api.MemberRequest{Node: cluster.NodeID(m.Node), Op: api.OpEndSessions, Role: q.Role})
		})
	}
	all.Wait()
	for _, r := range replies {
		out.Sessions += r.Ended
		out.KnownRole = out.KnownRole || r.KnowsRole
		if r.Error != "" {
			out.Unconfirmed = append(out.Unconfirmed, "member "+r.Node+": "+r.Error)
		}
	}
	return out
}
