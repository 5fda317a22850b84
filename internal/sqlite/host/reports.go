package host

import (
	"context"
	"slices"
	"time"

	"github.com/holdfast-db/holdfast/internal/sqlite/plan"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
	"github.com/holdfast-db/holdfast/internal/sys/pulse"
)

// ReportPoll is the time between two looks at a host's own health.
const ReportPoll = 300 * time.Millisecond

// Identity is the part of this host's report that never changes.
func (n *Host) Identity() replica.Report {
	return replica.Report{Host: n.Dir.Owner.Host, Node: n.Dir.Owner.Node, Automatic: n.Automatic, Link: replica.LinkVersion, Key: n.LinkKey, Async: n.Async, Period: n.Timing().Report.Seconds()}
}

// SendReports tells the bucket about this host: regularly while it is not the primary, and after each change.
func (n *Host) SendReports(ctx context.Context) {
	var last replica.Report
	var sent time.Time
	send := func(ctx context.Context, r replica.Report, limit time.Duration) {
		ctx, cancel := context.WithTimeout(ctx, limit)
		defer cancel()
		began := time.Now()
		err := n.Replica.WriteReport(ctx, r)
		if err == nil {
			last, sent = r, began
		}
		if err == nil || n.PrimaryIsSteady() {
			n.Upstream.cannotReport.Store(err != nil)
		}
		if err == nil || !n.Automatic { // `follow` may have only read access
			n.MarkReported(r.Role)
		}
	}
	for pulse.Sleep(ctx, ReportPoll) && n.Replica.AwaitReport(ctx, n.Dir.Owner.Node) == nil {
		h, r := n.CurrentHealth(), n.Identity()
		r.Role, r.Position, r.Lag = h.Role, replica.Position{Epoch: h.Epoch, TXID: h.TXID}, h.Lag
		if h.Role != replica.RolePrimary {
			r.Blocker, r.Spare, r.Newcomer = h.FailoverReason, h.Spare, n.IsNewcomer()
		}
		changed := r.Role != last.Role || r.Epoch != last.Epoch || r.Newcomer != last.Newcomer || (r.Blocker == "") != (last.Blocker == "")
		period := n.Timing().Report
		if n.PrimaryIsSteady() { // its heartbeats vouch for this host
			period = max(period, steadyReport)
		}
		if due := h.Role != replica.RolePrimary && time.Since(sent) > period-ReportPoll/2; n.Joined.Load() && (changed || due) {
			send(ctx, r, n.Timing().Report+time.Second)
		}
	}
	if last.Role != "" {
		last.Role = replica.RoleStopped
		send(context.WithoutCancel(ctx), last, time.Second)
	}
}

// Standbys says whether another host may take over. It asks the bucket, because a deploy has just restarted the standbys.
// Without an answer, it returns presumed.
func (n *Host) Standbys(presumed plan.Standbys) plan.Standbys {
	return n.standbysWithin(replica.RequestTimeout, presumed)
}

// PresumedStandbys is what the host's own disk says about the others.
func (n *Host) PresumedStandbys() plan.Standbys {
	if n.IsLone() {
		return plan.NoStandby
	}
	return plan.MayTakeOver
}

func (n *Host) standbysWithin(patience time.Duration, presumed plan.Standbys) plan.Standbys {
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	nodes, err := n.Replica.Nodes(ctx)
	if err != nil {
		return presumed
	}
	nodes = slices.DeleteFunc(nodes, func(node string) bool { return node == n.Dir.Owner.Node })
	if len(nodes) == 0 {
		return plan.NoStandby
	}
	reports, _ := n.Replica.Reports(ctx, nodes) // it leaves out those that it cannot read
	stopped := slices.DeleteFunc(reports, func(r replica.Report) bool { return r.Role != replica.RoleStopped })
	if len(stopped) == len(nodes) {
		return plan.AllStopped
	}
	return plan.MayTakeOver
}

// MarkReported records the role in the last report.
func (n *Host) MarkReported(role string) { n.reported.Store(role == replica.RoleStandby) }

// HasReported reports whether the bucket has this host's report as a standby, or has refused that of `follow`.
func (n *Host) HasReported() bool { return n.reported.Load() }

// CannotReport reports whether the bucket has refused a report while the primary vouched for this host, and has taken none since.
func (n *Host) CannotReport() bool { return n.Upstream.cannotReport.Load() }
