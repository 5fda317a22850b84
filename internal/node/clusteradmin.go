package node

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/node/membership"
	"github.com/holdfast-db/holdfast/internal/node/transport"
)

var fenceSteps = map[api.ClusterStep]func(*cluster.ClusterState){
	api.StepStopPrimary: membership.StopPrimary, api.StepStopStandbys: membership.StopStandbys,
	api.StepStartStandbys: membership.StartStandbys, api.StepStartPrimary: membership.StartPrimary,
}

func (a *adminServer) serveCluster(w http.ResponseWriter, r *http.Request) {
	var q api.ClusterRequest
	if err := json.NewDecoder(io.LimitReader(r.Body, transport.MaxBody)).Decode(&q); err != nil {
		reply(w, nil, err)
		return
	}
	text, err := a.clusterStep(r.Context(), q)
	out := replyOf(err)
	if err == nil {
		out.Text = text
	}
	reply(w, out, nil)
}

func (a *adminServer) clusterStep(ctx context.Context, q api.ClusterRequest) (string, error) {
	if q.Step == api.StepCheckRecover || q.Step == api.StepRecover {
		return a.startup.requestRecovery(ctx, q.Step == api.StepRecover)
	}
	s := a.status.cluster(ctx)
	var change func(*cluster.ClusterState) error
	switch {
	case !s.Majority():
		return "", refusal(errors.New("a majority of the members is unreachable: start their agents, or see `holdfast cluster recover --help` if they are lost"))
	case q.Step == api.StepCheckLeave || q.Step == api.StepLeave:
		return a.leave(ctx, s, q)
	case q.Step == api.StepSet:
		change = func(r *cluster.ClusterState) error {
			before := *r
			err := membership.SetReplication(r, *cmp.Or(q.Mode, &r.Mode), cmp.Or(q.K, r.WantK))
			if err == nil && q.CrossZone != nil {
				err = membership.SetCrossZone(r, *q.CrossZone, a.roster.Current())
			}
			return refusal(cmp.Or(err, membership.CheckZoneRequirement(before, *r)))
		}
	case fenceSteps[q.Step] != nil:
		if q.Step == api.StepStopPrimary {
			a.archive.flushArchive(ctx, s)
		}
		change = func(r *cluster.ClusterState) error { fenceSteps[q.Step](r); return nil }
	default:
		return "", refusal(fmt.Errorf("the agent does not support %q: restart it with this version of holdfast", q.Step))
	}
	return "", a.updateAndShow(ctx, change)
}

// updateAndShow is updateState, and returns once this node's status reflects the change.
func (a *adminServer) updateAndShow(ctx context.Context, change func(*cluster.ClusterState) error) error {
	r, err := a.store.update(ctx, change)
	if err != nil {
		return err
	}
	a.tell(cluster.Applied{Version: r.Version, Epoch: r.Epoch})
	pollUntil(ctx, updateWithin, func() bool { return a.obs.now().ClusterState.Version >= r.Version })
	return nil
}

// errChecked aborts the update of a check that passed.
var errChecked = errors.New("checked")

func (a *adminServer) leave(ctx context.Context, s api.Status, q api.ClusterRequest) (warning string, err error) {
	var reachable []cluster.NodeID
	for _, m := range s.Members {
		if m.Answers {
			reachable = append(reachable, cluster.NodeID(m.Node))
		}
	}
	err = a.updateAndShow(ctx, func(r *cluster.ClusterState) error {
		if _, listed := r.Node(q.Node); !listed {
			return nil
		}
		if err := cmp.Or(membership.CheckLeave(*r, q.Node, reachable), membership.Record(r, a.roster.Current())); err != nil {
			return refusal(err)
		}
		warning = membership.LeaveWarning(*r, q.Node)
		membership.MarkLeaving(r, q.Node)
		r.CommonFormat, _ = commonFormat(*r, a.peers.Formats()) // a dead member needs no upgrade to be removed
		switch {
		case formatOf(*r) > r.CommonFormat: // updateState refuses
		case q.Step == api.StepCheckLeave:
			return errChecked
		case r.Primary.Node == q.Node:
			return refusal(fmt.Errorf("%s has just become the primary: run the command again", q.Node))
		}
		return nil
	})
	if errors.Is(err, errChecked) {
		err = nil
	}
	return warning, err
}

// pollUntil reports whether done became true in time.
func pollUntil(ctx context.Context, within time.Duration, done func() bool) bool {
	ctx, cancel := context.WithTimeout(ctx, within)
	defer cancel()
	for !done() {
		select {
		case <-ctx.Done():
			return false
		case <-time.After(20 * time.Millisecond):
		}
	}
	return true
}
