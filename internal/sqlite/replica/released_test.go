package replica

import (
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/infra/bucket"
	"github.com/holdfast-db/holdfast/internal/testutil/released"
)

// The primary of epoch 1 handed over to a standby, which was then killed while it held the lease.
func TestReleasedLease(t *testing.T) {
	released.EachWith(t, "sqlite-lease", func(t *testing.T, release released.Release) {
		const dir = "sqlite-lease/bucket/"
		ctx := t.Context()
		r := must(Open(ctx, bucket.Options{URL: "file://" + release.Copy(t, "sqlite-lease/bucket")}))
		h := must(r.History(ctx))
		e := h.Current
		if h.Newest != e || e.Number != 2 || e.Parent == nil || e.Parent.Epoch != 1 || e.Started.IsZero() || e.Node == "" || e.Instance == "" {
			t.Fatalf("current epoch %+v, newest %+v", e, h.Newest)
		}
		if b := must(r.Heartbeat(ctx, e)); b.State != Running || b.Lease() != 5*time.Second || !b.Renewal || !b.Supervised || b.ID == "" || b.Complete {
			t.Errorf("the lease is %+v", b)
		}
		if b := must(r.Heartbeat(ctx, must(r.Epoch(ctx, 1)))); b.State != Stopped || !b.Complete || !b.Waiting || b.TXID != e.Parent.TXID {
			t.Errorf("the handover is %+v", b)
		}
		if !r.Answered(ctx, e) {
			t.Error("the answer to the claim is not found")
		}
		for _, n := range h.Numbers {
			released.Decode[Epoch](t, release.Read(t, dir+epochKey(n)))
			released.Decode[Epoch](t, release.Read(t, dir+outcomeKey(n)))
			released.Decode[Heartbeat](t, release.Read(t, dir+heartbeatKey(n)))
		}
	})
}

// The primary of a directory and its standby ran with notifications, and were killed. Up to 1.0 they
// gave promises, which only running hosts of that release used. Since 1.1 they have a link.
func TestReleasedDirectoryRecords(t *testing.T) {
	const dir = "sqlite-directory/bucket/"
	released.EachWith(t, "sqlite-directory", func(t *testing.T, release released.Release) {
		ctx := t.Context()
		r := must(Open(ctx, bucket.Options{URL: "file://" + release.Copy(t, "sqlite-directory/bucket")}))
		e := must(r.History(ctx)).Current
		if e.Number != 1 || !e.Directory {
			t.Fatalf("current epoch %+v", e)
		}
		released.Decode[Epoch](t, release.Read(t, dir+epochKey(1)))
		released.Decode[Heartbeat](t, release.Read(t, dir+heartbeatKey(1)), "promises.primary", "promises.roster")
		beat := must(r.Heartbeat(ctx, e))
		if len(beat.Streams) != 2 || beat.Lease() == 0 {
			t.Fatalf("heartbeat %+v", beat)
		}

		namesStandby := func(report Report) bool {
			if release.Before(released.V1_1) {
				return beat.Link == nil
			}
			standby := must(r.Standby(ctx, e))
			return standby.Current && standby.Node == report.Node && beat.Link != nil && beat.Link.Standby.Log == standby.Log
		}
		reports := must(r.Reports(ctx, must(r.Nodes(ctx))))
		notifiers := must(r.Notifiers(ctx, must(r.NotifierNodes(ctx))))
		if len(reports) != 2 || len(notifiers) != 2 {
			t.Fatalf("reports %+v, notifiers %+v", reports, notifiers)
		}
		for _, report := range reports {
			released.Decode[Report](t, release.Read(t, dir+hostKey(report.Node)), "address")
			if report.Node == e.Node {
				continue
			}
			if report.Role != RoleStandby || !report.Automatic || report.Epoch != 1 || !namesStandby(report) {
				t.Errorf("the standby reports %+v, and the heartbeat is %+v", report, beat)
			}
		}
		for _, n := range notifiers {
			released.Decode[Notifier](t, release.Read(t, dir+notifierKey(n.Node)))
			if len(n.Receivers) != 2 {
				t.Errorf("notifier %+v", n)
			}
		}
	})
}
