package commands

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/cluster/pgsettings"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/node/process"
	"github.com/holdfast-db/holdfast/internal/node/store"
)

// ServeSettings lists or changes the cluster-wide Postgres settings.
func (a *Admin) ServeSettings(ctx context.Context, q api.SettingsRequest) (out api.SettingsReply) {
	s := a.parts.Status.Cluster(ctx)
	v := a.obs.Latest()
	before, known := v.ClusterState.Settings, v.Known
	after := before
	var err error
	switch mixed := a.store.CheckPeers(); {
	case q.Change != nil && mixed != nil: // it may be why no majority is known
		err = mixed
	case !known || q.Change != nil && !s.Majority():
		err = process.Refusal(errors.New("the cluster state is unavailable: start a majority of the agents"))
	case q.Change != nil:
		before, after, err = a.changeSettings(ctx, s, q)
	}
	out.Reply, out.Invalid = store.ReplyOf(err), errors.Is(err, process.ErrConfig)
	if err != nil {
		return out
	}
	out.Changed, out.Previous = after.Revision != before.Revision, before.Values
	out.Settings, out.HBA = pgsettings.Merge(after.Values, nil), append([]string{}, after.HBA...)
	report := api.MemberRequest{Op: api.OpReport}
	if !q.DryRun {
		report.Settings.Revision = after.Revision
	}
	out.Members = a.onDataMembers(ctx, s, report)
	return out
}

// changeSettings validates a change on the reachable members and stores exactly what they accepted.
func (a *Admin) changeSettings(ctx context.Context, s api.Status, q api.SettingsRequest) (before, after cluster.Settings, err error) {
	r, err := a.store.UpdateAnytime(ctx, func(*cluster.ClusterState) error { return nil }) // a linearizable read
	if err != nil {
		return before, after, err
	}
	before = r.Settings
	if after, err = q.Change.Apply(before); err != nil {
		return before, after, fmt.Errorf("%w: %w", process.ErrConfig, err)
	}
	if after.Revision == before.Revision {
		return before, after, nil
	}
	if err := a.trySettings(ctx, s, before, after, *q.Change); err != nil || q.DryRun {
		return before, after, err
	}
	_, err = a.store.UpdateAnytime(ctx, func(r *cluster.ClusterState) error {
		if !pgsettings.Equal(r.Settings, before) && !pgsettings.Equal(r.Settings, after) {
			return process.Refusal(errors.New("the settings were changed concurrently: check `holdfast config list` and run the command again"))
		}
		r.Settings = after
		return nil
	})
	return before, after, err
}

// trySettings returns the members' objections to next. A member that objects to the stored settings
// as well cannot prevent a removal, so that bad settings can be undone one by one.
func (a *Admin) trySettings(ctx context.Context, s api.Status, stored, next cluster.Settings, change pgsettings.Change) error {
	s.Members = slices.DeleteFunc(slices.Clone(s.Members), func(m api.Member) bool { return !m.Answers })
	replies := a.onDataMembers(ctx, s, api.MemberRequest{Op: api.OpTrySettings, Settings: next})
	if len(replies) == 0 {
		return process.Refusal(errors.New("no member with Postgres is reachable to validate the change"))
	}
	objects := func(r api.MemberReply) bool { return r.Error != "" || len(r.Problems) > 0 }
	if len(change.Set)+len(change.AddHBA) == 0 && slices.ContainsFunc(replies, objects) {
		for i, r := range a.onDataMembers(ctx, s, api.MemberRequest{Op: api.OpTrySettings, Settings: stored}) {
			if len(r.Problems) > 0 {
				replies[i] = api.MemberReply{}
			}
		}
	}
	nodes := map[string][]string{} // by problem
	for _, r := range replies {
		if r.Error != "" {
			return process.Refusal(fmt.Errorf("nothing was changed, because %s cannot validate the change: %s", r.Node, r.Error))
		}
		for _, p := range r.Problems {
			nodes[p] = append(nodes[p], r.Node)
		}
	}
	if len(nodes) == 0 {
		return nil
	}
	var b strings.Builder
	for _, p := range slices.Sorted(maps.Keys(nodes)) {
		fmt.Fprintf(&b, "\n  on %s: %s", strings.Join(nodes[p], ", "), p)
	}
	return fmt.Errorf("%w, and nothing was changed:%s", process.ErrConfig, b.String())
}

// onDataMembers runs q concurrently on all members but witnesses.
func (a *Admin) onDataMembers(ctx context.Context, s api.Status, q api.MemberRequest) []api.MemberReply {
	members := slices.DeleteFunc(slices.Clone(s.Members), func(m api.Member) bool { return m.Role == api.RoleWitness })
	replies := make([]api.MemberReply, len(members))
	var all sync.WaitGroup
	for i, m := range members {
		if !m.Answers {
			replies[i] = api.MemberReply{Node: m.Node, Error: "unreachable and not checked; it applies the cluster-wide settings when it returns"}
			continue
		}
		all.Go(func() {
			replies[i] = a.RunOnMember(ctx, api.MemberRequest{Node: cluster.NodeID(m.Node), Op: q.Op, Settings: q.Settings})
		})
	}
	all.Wait()
	return replies
}
