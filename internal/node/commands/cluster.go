package commands

import (
	"context"
	"errors"
	"fmt"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/cluster/change"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/node/observe"
	"github.com/holdfast-db/holdfast/internal/node/process"
	"github.com/holdfast-db/holdfast/internal/node/store"
)

var fenceSteps = map[api.ClusterStep]func(*cluster.ClusterState){
	api.StepStopPrimary: change.StopPrimary, api.StepStopStandbys: change.StopStandbys,
	api.StepStartStandbys: change.StartStandbys, api.StepStartPrimary: change.StartPrimary,
}

// ServeCluster answers api.PathCluster.
func (a *Admin) ServeCluster(ctx context.Context, q api.ClusterRequest) api.Reply {
	var text string
	var survey change.Survey
	var err error
	switch q.Step {
	case api.StepCheckRecover:
		text, survey, err = a.parts.Recovery.Check(ctx, q.AllowUnreplayed)
	case api.StepRecover:
		err = a.parts.Recovery.Begin(ctx, q.Consent, q.AllowUnreplayed)
	default:
		text, err = a.clusterStep(ctx, q)
	}
	out := store.ReplyOf(err)
	if err == nil {
		out.Text = text
	}
	if q.Step == api.StepCheckRecover && text != "" {
		out.Consent = new(change.ConsentFor(survey))
	}
	return out
}

func (a *Admin) clusterStep(ctx context.Context, q api.ClusterRequest) (string, error) {
	s := a.parts.Status.Cluster(ctx)
	var edit func(*cluster.ClusterState) error
	switch {
	case !s.Majority():
		return "", process.Refusal(errors.New("a majority of the members is unreachable: start their agents, or see `holdfast cluster recover --help` if they are lost"))
	case q.Step == api.StepCheckLeave || q.Step == api.StepLeave:
		return a.leave(ctx, s, q)
	case q.Step == api.StepSet:
		edit = func(r *cluster.ClusterState) error {
			return process.Refusal(change.Set(r, q.Mode, q.K, q.CrossZone, a.proc.Roster.Current()))
		}
	case fenceSteps[q.Step] != nil:
		if q.Step == api.StepStopPrimary {
			a.parts.FlushArchive(ctx, s)
			a.drainPrimary(ctx, s)
		}
		edit = func(r *cluster.ClusterState) error { return process.Refusal(change.Fence(r, fenceSteps[q.Step])) }
	default:
		return "", process.Refusal(fmt.Errorf("the agent does not support %q: restart it with this version of holdfast", q.Step))
	}
	return "", a.updateAndShow(ctx, edit)
}

// drainPrimary does not keep a stop from going on.
func (a *Admin) drainPrimary(ctx context.Context, s api.Status) {
	if !s.Open || len(s.Proxies) == 0 {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, AnswerTimeout/3)
	defer cancel()
	if r := a.RunOnMember(ctx, api.MemberRequest{Node: cluster.NodeID(s.Primary), Op: api.OpDrainForStop}); r.Error != "" {
		a.proc.Log.Warn("cannot drain the proxies", "error", r.Error)
	}
}

// updateAndShow is store.Store.Update, and returns once this node's status reflects the change.
func (a *Admin) updateAndShow(ctx context.Context, edit func(*cluster.ClusterState) error) error {
	r, err := a.store.Update(ctx, edit)
	if err != nil {
		return err
	}
	a.proc.Tell(cluster.Applied{Version: r.Version, Epoch: r.Epoch})
	observe.WaitFor(ctx, store.UpdateTimeout, func() bool { return a.obs.Latest().ClusterState.Version >= r.Version })
	return nil
}

// errChecked aborts the update of a check that passed.
var errChecked = errors.New("checked")

func (a *Admin) leave(ctx context.Context, s api.Status, q api.ClusterRequest) (warning string, err error) {
	if s.OnlySound(string(q.Node)) {
		return "", process.Refusal(fmt.Errorf("%s may hold the only good copy of the other members' damaged pages: run `holdfast pages status` for the procedure", q.Node))
	}
	var present []cluster.Member
	for _, m := range s.Members {
		if m.Answers {
			present = append(present, cluster.Member{Node: cluster.NodeID(m.Node), Incarnation: m.Incarnation})
		}
	}
	err = a.updateAndShow(ctx, func(r *cluster.ClusterState) (err error) {
		if warning, err = change.Leave(r, q.Node, present, a.proc.Roster.Current()); err != nil {
			return process.Refusal(err)
		}
		r.CommonFormat, _ = store.CommonFormat(*r, a.parts.PeerFormats()) // a dead member needs no upgrade to be removed
		switch {
		case store.FormatOf(*r) > r.CommonFormat: // Update refuses
			return nil
		case q.Step == api.StepCheckLeave:
			return errChecked
		}
		return process.Refusal(change.CheckNotPrimary(*r, q.Node))
	})
	if errors.Is(err, errChecked) {
		err = nil
	}
	return warning, err
}
