package instance

import (
	"context"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
)

// TestSlowDirectory: on a disk that takes its time, a node neither takes its
// directory for gone nor a new one for the old.
func TestSlowDirectory(t *testing.T) {
	t.Parallel()
	p := newPeers(t, "a", "b")
	p.begin("a", "b")
	b := p.all["b"]
	seen := make(chan cluster.Postgres, 1000)
	slow := func() (dirStatus, error) {
		v, err := b.data.readStatus()
		time.Sleep(4 * diskWait)
		return v, err
	}
	b.data.status.mu.Lock()
	b.data.status.read = slow
	b.data.status.mu.Unlock()
	ctx, stop := context.WithCancel(t.Context())
	watched := make(chan struct{})
	go func() { // what is under way when the directory changes
		defer close(watched)
		b.Watch(ctx, func(e cluster.Event) {
			if x, ok := e.(cluster.PostgresSeen); ok {
				seen <- x.Postgres
			}
		})
	}()
	for range 3 {
		d, _ := p.do("b", func(id uint64) cluster.Effect {
			return cluster.Reclone{ID: id, Upstream: p.member("a"), Name: cluster.Member{Node: "b"}}
		})
		if now := b.Incarnation(); !d.Postgres.Exists || d.Postgres.Incarnation != now || d.Postgres.Made != now {
			t.Errorf("made %d, and answered with %+v", now, d.Postgres)
		}
	}
	stop()
	<-watched
	p.do("b", func(id uint64) cluster.Effect { return cluster.StopPostgres{ID: id, Immediate: true} })

	// Another life begins on that disk.
	b.data.status.mu.Lock()
	b.data.status.last = dirStatus{}
	b.data.status.mu.Unlock()
	if v := b.monitor.poll(t.Context()); !v.Exists || v.NeedsClone {
		t.Errorf("a directory that was not looked at yet is %+v", v)
	}
}
