package standby

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/instance/worker"
)

func TestContinues(t *testing.T) {
	one, two := []cluster.Branch{{Epoch: 1, Timeline: 1}}, []cluster.Branch{{Timeline: 1}, {Timeline: 4, Fork: 100}}
	for _, c := range []struct {
		mine   []cluster.Branch
		end    cluster.LSN
		theirs []cluster.Branch
		want   bool
	}{
		{[]cluster.Branch{{Timeline: 1}}, 50, []cluster.Branch{{Timeline: 1}}, true},
		{[]cluster.Branch{{Timeline: 1}}, 100, two, true},
		{[]cluster.Branch{{Timeline: 1}}, 101, two, false},
		{two, 150, []cluster.Branch{{Timeline: 1}}, false},
		{two, 150, []cluster.Branch{{Timeline: 1}, {Timeline: 4, Fork: 101}}, false},
		{one, 150, nil, false},
	} {
		if got := continues(c.mine, c.end, c.theirs); got != c.want {
			t.Errorf("%v to %d, then %v: %v", c.mine, c.end, c.theirs, got)
		}
	}
}

func TestFence(t *testing.T) {
	var f fence
	before := f.Token(t.Context())
	ctx, end := before.Join(t.Context())
	defer end()
	if err := before.do(func() error { return nil }); err != nil {
		t.Fatal(err)
	}
	f.Raise(t.Context())
	select {
	case <-ctx.Done():
	case <-time.After(time.Minute):
		t.Fatal("what was begun before goes on")
	}
	if !errors.Is(context.Cause(ctx), worker.ErrCancelled) {
		t.Fatalf("ended by %v", context.Cause(ctx))
	}
	if err := before.do(func() error { t.Error("it wrote"); return nil }); !errors.Is(err, worker.ErrCancelled) {
		t.Fatal(err)
	}
	if err := f.Token(t.Context()).do(func() error { return nil }); err != nil {
		t.Fatal(err)
	}
}
