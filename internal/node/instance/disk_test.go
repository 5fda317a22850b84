package instance

import (
	"context"
	"errors"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
)

// TestDirectoryUnknown: a disk that hangs or fails says nothing about the directory.
// Taken for one that is gone, it would be copied anew over what may be the only copy.
func TestDirectoryUnknown(t *testing.T) { synctest.Test(t, testDirectoryUnknown) }

func testDirectoryUnknown(t *testing.T) {
	type answer struct {
		v   dirStatus
		err error
	}
	answers := make(chan answer)
	d := dirStatusCache{log: slog.New(slog.DiscardHandler), read: func() (dirStatus, error) { a := <-answers; return a.v, a.err }}
	look := func(a answer) {
		ended := d.refresh()
		answers <- a
		<-ended
	}
	first := d.refresh()
	if _, known := d.view(true); known {
		t.Fatal("a disk that has not answered is believed")
	}
	was, next := dirStatus{exists: true, incarnation: 7}, dirStatus{exists: true, incarnation: 8}
	answers <- answer{v: was}
	<-first
	see := func(want cluster.Incarnation) {
		t.Helper()
		if v, known := d.view(false); !known || !v.Exists || v.Incarnation != want {
			t.Fatalf("known %v: %+v, want incarnation %d", known, v, want)
		}
	}
	see(7)
	look(answer{err: errors.New("input/output error")})
	see(7)

	// A look is under way when another directory takes the place: it is not what
	// whoever put it there is told.
	d.refresh()
	done := make(chan struct{})
	go func() { d.awaitFresh(t.Context()); close(done) }()
	synctest.Wait() // until it waits for the read that is under way
	answers <- answer{v: was}
	select {
	case <-done:
		t.Fatal("answered with a look that began before")
	case answers <- answer{v: next}:
	}
	<-done
	see(8)
}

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
