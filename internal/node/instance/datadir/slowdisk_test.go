package datadir_test

import (
	"context"
	"testing"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/instance/instancetest"
)

// TestSlowDirectory: on a disk that takes its time, a node neither takes its
// directory for gone nor a new one for the old.
func TestSlowDirectory(t *testing.T) {
	t.Parallel()
	p := instancetest.NewPeers(t, "a", "b")
	p.Begin("a", "b")
	b := p.All["b"]
	seen := make(chan cluster.Postgres, 1000)
	b.Data.SlowDown()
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
		d, _ := p.Do("b", func(id uint64) cluster.Effect {
			return cluster.Reclone{ID: id, Upstream: p.Member("a"), Name: cluster.Member{Node: "b"}}
		})
		if now := b.Incarnation(); !d.Postgres.Exists || d.Postgres.Incarnation != now || d.Postgres.Made != now {
			t.Errorf("made %d, and answered with %+v", now, d.Postgres)
		}
	}
	stop()
	<-watched
	p.Do("b", func(id uint64) cluster.Effect { return cluster.StopPostgres{ID: id, Immediate: true} })

	// Another life begins on that disk.
	b.Data.ForgetStatus()
	if v := b.Monitor.Poll(t.Context()); !v.Exists || v.NeedsClone {
		t.Errorf("a directory that was not looked at yet is %+v", v)
	}
}
