package node

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/membership"
)

// PathCluster is the admin socket's path for a ClusterRequest. The response is a Reply.
const PathCluster = "/cluster"

// ClusterStep is one idempotent step of a `holdfast cluster` command.
type ClusterStep string

// The steps. A check changes nothing; its reply is the text to confirm, if any.
const (
	StepCheckLeave    ClusterStep = "check-leave"
	StepLeave         ClusterStep = "leave"
	StepSet           ClusterStep = "set"
	StepStopPrimary   ClusterStep = "stop-primary"
	StepStopStandbys  ClusterStep = "stop-standbys"
	StepStartStandbys ClusterStep = "start-standbys"
	StepStartPrimary  ClusterStep = "start-primary"
	StepCheckRecover  ClusterStep = "check-recover"
	StepRecover       ClusterStep = "recover"
)

// ClusterRequest asks the local agent for one step.
type ClusterRequest struct {
	Step ClusterStep    `json:"step"`
	Node cluster.NodeID `json:"node,omitempty"` // the member that leaves

	// For StepSet. Absent values stay as they are.
	Mode      *cluster.Mode `json:"mode,omitempty"`
	K         int           `json:"k,omitempty"`
	CrossZone *bool         `json:"cross_zone,omitempty"`
}

var fenceSteps = map[ClusterStep]func(*cluster.Register){
	StepStopPrimary: membership.StopPrimary, StepStopStandbys: membership.StopStandbys,
	StepStartStandbys: membership.StartStandbys, StepStartPrimary: membership.StartPrimary,
}

func (a *agent) serveCluster(w http.ResponseWriter, r *http.Request) {
	var q ClusterRequest
	if err := json.NewDecoder(io.LimitReader(r.Body, maxBody)).Decode(&q); err != nil {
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

func (a *agent) clusterStep(ctx context.Context, q ClusterRequest) (string, error) {
	if q.Step == StepCheckRecover || q.Step == StepRecover {
		return a.requestRecovery(ctx, q.Step == StepRecover)
	}
	s := a.status(ctx)
	var change func(*cluster.Register) error
	switch {
	case !s.Majority():
		return "", refusal(errors.New("a majority of the members is unreachable: start their agents, or see `holdfast cluster recover --help` if they are lost"))
	case q.Step == StepCheckLeave || q.Step == StepLeave:
		return a.leave(ctx, s, q)
	case q.Step == StepSet:
		change = func(r *cluster.Register) error {
			before := *r
			err := membership.SetReplication(r, *cmp.Or(q.Mode, &r.Mode), cmp.Or(q.K, r.WantK))
			if err == nil && q.CrossZone != nil {
				err = membership.SetCrossZone(r, *q.CrossZone, a.roster.Current())
			}
			return refusal(cmp.Or(err, membership.CheckZoneRequirement(before, *r)))
		}
	case fenceSteps[q.Step] != nil:
		if q.Step == StepStopPrimary {
			a.flushArchive(ctx, s)
		}
		change = func(r *cluster.Register) error { fenceSteps[q.Step](r); return nil }
	default:
		return "", refusal(fmt.Errorf("the agent does not support %q: restart it with this version of holdfast", q.Step))
	}
	return "", a.updateAndShow(ctx, change)
}

// updateAndShow is updateState, and returns once this node's status reflects the change.
func (a *agent) updateAndShow(ctx context.Context, change func(*cluster.Register) error) error {
	r, err := a.updateState(ctx, change)
	if err != nil {
		return err
	}
	a.tell(cluster.Applied{Version: r.Version, Epoch: r.Epoch})
	pollUntil(ctx, updateWithin, func() bool { return a.local().Register.Version >= r.Version })
	return nil
}

// errChecked aborts the update of a check that passed.
var errChecked = errors.New("checked")

func (a *agent) leave(ctx context.Context, s Status, q ClusterRequest) (warning string, err error) {
	var reachable []cluster.NodeID
	for _, m := range s.Members {
		if m.Answers {
			reachable = append(reachable, cluster.NodeID(m.Node))
		}
	}
	err = a.updateAndShow(ctx, func(r *cluster.Register) error {
		if _, listed := r.Node(q.Node); !listed {
			return nil
		}
		if err := cmp.Or(membership.CheckLeave(*r, q.Node, reachable), membership.Record(r, a.roster.Current())); err != nil {
			return refusal(err)
		}
		warning = membership.LeaveWarning(*r, q.Node)
		membership.MarkLeaving(r, q.Node)
		r.CommonFormat, _ = commonFormat(*r, a.peers.formats()) // a dead member needs no upgrade to be removed
		switch {
		case formatOf(*r) > r.CommonFormat: // updateState refuses
		case q.Step == StepCheckLeave:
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

// removedNames returns the names of former members that are not in use again.
func removedNames(m cluster.Membership) (names []string) {
	for _, id := range m.Removed {
		if _, reused := m.Host(id.Name); !reused && !slices.Contains(names, string(id.Name)) {
			names = append(names, string(id.Name))
		}
	}
	return names
}

// Stopped reports whether Postgres is fenced on every member, as after `cluster stop`.
func (s *Status) Stopped() bool {
	return s.Known && len(s.Members) > 0 && !slices.ContainsFunc(s.Members, func(m Member) bool { return m.Role != RoleWitness && !m.Fenced })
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
