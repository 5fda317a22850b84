package node

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/instance"
)

// PathMember takes a MemberRequest, on the admin socket and between agents.
const PathMember = "/member"

// MemberOp is an operation on one member's Postgres that does not involve the core.
type MemberOp string

// The operations.
const (
	OpReport         MemberOp = "report" // once Settings.Revision is applied
	OpTrySettings    MemberOp = "try-settings"
	OpCheckRestart   MemberOp = "check-restart"
	OpCheckpoint     MemberOp = "checkpoint"
	OpRestartStandby MemberOp = "restart-standby"
)

// MemberRequest asks for an operation on Node.
type MemberRequest struct {
	Node     cluster.NodeID   `json:"node"`
	Op       MemberOp         `json:"op"`
	Settings cluster.Settings `json:"settings,omitzero"`
}

// MemberReply is the outcome of a MemberRequest.
type MemberReply struct {
	Node     string   `json:"node"`
	Error    string   `json:"error,omitempty"`
	Problems []string `json:"problems,omitempty"` // found by OpTrySettings
	instance.SettingsReport
}

// memberOpWithin is shorter than the admin client's timeout.
const memberOpWithin = 45 * time.Second

// onMember runs a request here or forwards it.
func (a *agent) onMember(ctx context.Context, q MemberRequest) (r MemberReply) {
	ctx, cancel := context.WithTimeout(ctx, memberOpWithin)
	defer cancel()
	var err error
	if q.Node == a.self {
		r, err = a.runMemberOp(ctx, q)
	} else if err = a.ask.post(ctx, q.Node, PathMember, q, &r); err != nil {
		if _, unheard := errors.AsType[*url.Error](err); unheard {
			err = fmt.Errorf("the agent is unreachable (%s)", shortError(err))
		} else if a.peers.formats()[q.Node] == 0 {
			err = errors.New("the agent is too old for this command: upgrade holdfast there")
		}
	}
	if r.Node = string(q.Node); err != nil {
		r.Error = err.Error()
	}
	return r
}

func (a *agent) serveMember(ctx context.Context, _ cluster.Identity, q MemberRequest) MemberReply {
	q.Node = a.self
	return a.onMember(ctx, q)
}

func (a *agent) runMemberOp(ctx context.Context, q MemberRequest) (r MemberReply, err error) {
	if a.inst == nil {
		return r, errors.New("a witness has no Postgres")
	}
	switch q.Op {
	case OpReport:
		if r.SettingsReport, err = a.inst.ReportSettings(ctx, q.Settings.Revision); err != nil {
			err = errors.New("the cluster-wide settings are not applied yet: see the agent's log")
		}
	case OpTrySettings:
		r.Problems, err = a.inst.TrySettings(ctx, q.Settings)
	case OpCheckRestart:
		err = errors.Join(a.inst.CheckBinary(ctx), a.inst.CheckRestart(ctx))
	case OpCheckpoint:
		err = a.inst.Checkpoint(ctx)
	case OpRestartStandby:
		err = a.inst.RestartStandby(ctx)
	default:
		err = fmt.Errorf("unknown operation %q: upgrade holdfast on %s", q.Op, a.self)
	}
	return r, err
}

// fromAdmin adapts a handler to the admin socket.
func fromAdmin[In, Out any](serve func(context.Context, In) Out) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		var in In
		if err := json.NewDecoder(io.LimitReader(r.Body, maxBody)).Decode(&in); err != nil {
			reply(w, nil, err)
			return
		}
		reply(w, serve(r.Context(), in), nil)
	}
}

// StopPostgres stops this host's Postgres cleanly. The agent must have exited.
func StopPostgres(ctx context.Context, o Options, within time.Duration) error {
	unlock, err := lockGuard(o.Config.Run)
	if err != nil {
		return err
	}
	defer unlock()
	if there, _ := agentThere(ctx, o); there {
		return errors.New("a supervisor has restarted the agent, so Postgres keeps running: stop the service first, then run this command again")
	}
	a, err := newAgent(o)
	if err != nil {
		return err
	}
	i, err := instance.New(a.instanceConfig())
	if err != nil {
		return err
	}
	return errors.Join(i.StopCleanly(ctx, within), i.Close(), runOfflineHook(ctx, o, ""))
}
