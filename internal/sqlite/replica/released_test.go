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
		if b := must(r.Heartbeat(ctx, e)); b.State != Running || Seconds(b.FenceAfter) != 5*time.Second || !b.Renewal || !b.Supervised || b.ID == "" || b.Complete {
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
