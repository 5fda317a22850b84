package commands

import (
	"context"
	"errors"
	"fmt"
	"net/url"
	"time"

	"github.com/holdfast-db/holdfast/internal/alarm"
	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/api"
)

// MemberTimeout is shorter than the admin client's timeout.
const MemberTimeout = 45 * time.Second

// RunOnMember runs a request here or forwards it.
func (a *Admin) RunOnMember(ctx context.Context, q api.MemberRequest) (r api.MemberReply) {
	ctx, cancel := context.WithTimeout(ctx, MemberTimeout)
	defer cancel()
	var err error
	if q.Node == a.proc.Self {
		r, err = a.runMemberOp(ctx, q)
	} else if err = a.client.Post(ctx, q.Node, api.PathMember, q, &r); err != nil {
		if _, unreachable := errors.AsType[*url.Error](err); unreachable {
			err = fmt.Errorf("the agent is unreachable (%s)", api.ShortError(err))
		}
	}
	r.Node = string(q.Node)
	if err != nil {
		r.Error = err.Error()
	}
	return r
}

// ServeMember runs a request that a peer has forwarded.
func (a *Admin) ServeMember(ctx context.Context, _ cluster.Identity, q api.MemberRequest) api.MemberReply {
	q.Node = a.proc.Self
	return a.RunOnMember(ctx, q)
}

func (a *Admin) runMemberOp(ctx context.Context, q api.MemberRequest) (r api.MemberReply, err error) {
	if a.inst == nil {
		return r, errors.New("a witness has no Postgres")
	}
	switch q.Op {
	case api.OpReport:
		if r.SettingsReport, err = a.inst.ReportSettings(ctx, q.Settings.Revision); err != nil {
			err = errors.New("the cluster-wide settings are not applied yet: see the agent's log")
		}
	case api.OpTrySettings:
		r.Problems, err = a.inst.TrySettings(ctx, q.Settings)
	case api.OpCheckRestart:
		err = errors.Join(a.inst.CheckBinary(ctx), a.inst.CheckRestart(ctx))
	case api.OpAllUnlogged:
		r.Unlogged, err = a.inst.AllUnloggedTables(ctx)
	case api.OpUnlogged:
		r.Unlogged, err = a.inst.ValuedUnloggedTables(ctx)
	case api.OpLogicalSlots:
		r.Problems, r.Synced, err = a.inst.LogicalSlots(ctx)
	case api.OpEndSessions:
		r.Ended, r.KnowsRole, err = a.inst.EndSessions(ctx, q.Role)
	case api.OpApps:
		r.Apps, err = a.runApps(ctx, q.Apps)
	case api.OpTryLocale:
		err = a.inst.Apps().TryLocale(ctx, q.Locale)
	case api.OpAcknowledge:
		r.Acknowledged, err = a.acknowledge(q.Alarm)
	case api.OpSubscriptions:
		r.Subscriptions, err = a.inst.Subscriptions(ctx)
	case api.OpReleaseWAL:
		r.Released, err = a.parts.Backups.ReleaseWAL(ctx)
	case api.OpDrainForStop:
		err = a.drainForStop(ctx)
	case api.OpArchiveOffer:
		r.Offer = a.ownArchiveOffer(ctx)
	case api.OpCheckpoint:
		err = a.inst.Checkpoint(ctx)
	case api.OpRestartStandby:
		err = a.inst.RestartStandby(ctx)
		a.obs.NotePlan(api.PlanRestart)
	default:
		err = fmt.Errorf("unknown operation %q: upgrade holdfast on %s", q.Op, a.proc.Self)
	}
	return r, err
}

func (a *Admin) acknowledge(kind alarm.Kind) (text string, err error) {
	for _, latched := range a.parts.Latches {
		if latched.Kind() == kind {
			return latched.Acknowledge()
		}
	}
	return "", fmt.Errorf("the alarm %q cannot be acknowledged", kind)
}
