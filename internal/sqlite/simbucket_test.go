package sqlite

import (
	"context"
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/sqlite/errkind"
	"github.com/holdfast-db/holdfast/internal/sqlite/host"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
)

// This file has the scenarios of a bucket that stalls, is far away or has aged, and those of sync.

var stall = network{hang: true}

// syncAfter calls confirm under world.mu if a sync succeeds. The application goes on meanwhile.
func (b *boot) syncAfter(confirm func()) {
	if !b.syncs {
		return
	}
	n := b.current()
	b.running.Go(func() {
		ctx, cancel := context.WithTimeout(b.powered, 10*time.Second)
		defer cancel()
		if _, err := n.host.Sync(ctx); err == nil {
			b.change(func() {
				b.confirmations++
				confirm()
			})
		}
	})
}

// confirm requires c of the application that has started last, and of every later one. The caller holds world.mu.
func (w *world) confirm(c *commit) {
	if last := w.starts[len(w.starts)-1].host; last.boot.writing() && !last.boot.db.head.includes(c) {
		w.violate("a sync confirms commit %d, which %s lacks", c.number, last.name)
	}
	if !w.confirmed.includes(c) {
		w.confirmed = c
	}
}

func (h *simHost) current() (n *node) {
	h.do(func() { n = h.boot.node })
	return n
}

func (h *simHost) reload() {
	if n := h.current(); n != nil {
		_, _ = n.host.Reload(h.ctx)
	}
}

// ageEpoch has a primary continue in a new epoch.
func (h *simHost) ageEpoch() {
	h.do(func() {
		if p := h.boot.primary; p != nil {
			p.RenewEpoch()
		}
	})
}

// heartbeat returns the current epoch and its last heartbeat.
func (h *simHost) heartbeat(t *testing.T) (*replica.Epoch, replica.Heartbeat) {
	var b *boot
	h.do(func() { b = h.boot })
	r := replica.New(b)
	history, err := r.History(t.Context())
	check(t, err)
	beat, err := r.Heartbeat(t.Context(), history.Current)
	check(t, err)
	return history.Current, beat
}

func (w *world) requireUninterrupted(t *testing.T, seed uint64, starts int) {
	t.Helper()
	var pauses int
	w.do(func() { pauses = w.pauses })
	w.only(t, seed)
	if len(w.history()) != starts || pauses > 0 {
		t.Errorf("seed %d: %d starts and %d pauses, want %d and none", seed, len(w.history()), pauses, starts)
	}
}

func TestStallPausesTheApplication(t *testing.T) {
	eachWith(t, seeds(6, 200), bucketOnly, func(t *testing.T, seed uint64, w *world, h *simHost) {
		route(stall, w.hosts...)
		time.Sleep(6*time.Second + w.upTo(90*time.Second))
		var sealed bool
		w.do(func() { sealed = h.boot.sealed })
		if len(w.writers()) > 0 || sealed || h.current().host.CurrentHealth().Writable {
			t.Errorf("seed %d: during the stall, writers=%d sealed=%t", seed, len(w.writers()), sealed)
		}
		route(healthy, w.hosts...)
		time.Sleep(4 * time.Second)
		w.only(t, seed)
		time.Sleep(20 * time.Second)
		if w.only(t, seed) != h || len(w.history()) != 1 {
			t.Errorf("seed %d: the application was restarted", seed)
		}
	})
}

func TestPauseEndsWithAKillAndASeal(t *testing.T) {
	each(t, seeds(4, 40), func(t *testing.T, seed uint64, w *world, h *simHost) {
		route(stall, h)
		cutLink(h)
		if seed/2%2 == 0 { // it finds the claim
			time.Sleep(20 * time.Second)
			route(healthy, h)
		} else {
			time.Sleep(host.DefaultMaxPause)
		}
		time.Sleep(10 * time.Second)
		w.do(func() {
			if h.boot.alive() || !h.boot.sealed {
				t.Errorf("seed %d: alive=%t sealed=%t", seed, h.boot.alive(), h.boot.sealed)
			}
		})
		route(healthy, h)
		time.Sleep(20 * time.Second)
	})
}

// The old primary's upload succeeds after the takeover, or just before it, and its answer is held up until then.
func TestSyncDoesNotConfirmWhatATakeoverLeavesOut(t *testing.T) {
	refusals := 0
	eachWith(t, seeds(10, 400), setup{syncs: true, async: true, apart: true}, func(t *testing.T, seed uint64, w *world, h *simHost) {
		time.Sleep(w.upTo(time.Second))
		until := time.Now().Add(12 * time.Second)
		var c *commit
		w.do(func() {
			h.boot.commit()
			c = h.boot.db.head
		})
		answer := make(chan error, 1)
		go func() {
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			_, err := h.current().host.Sync(ctx)
			answer <- err
		}()
		time.Sleep(w.upTo(2 * healthy.latency))
		w.do(func() { h.frozen = until })
		switch err := <-answer; {
		case err == nil:
			w.do(func() { w.confirm(c) })
		case errors.Is(err, errkind.ErrRefused):
			refusals++
		default:
			t.Errorf("seed %d: %v", seed, err)
		}
		time.Sleep(30 * time.Second)
		if w.only(t, seed) == h {
			t.Errorf("seed %d: no takeover", seed)
		}
		if _, err := h.current().host.Sync(t.Context()); !errors.Is(err, errkind.ErrRefused) {
			t.Errorf("seed %d: a sync on a standby returned %v", seed, err)
		}
	})
	if refusals == 0 {
		t.Error("no takeover came before the answer")
	}
}

// A replaced primary can still upload, and nobody reads that.
func TestSyncOfAReplacedPrimaryFails(t *testing.T) {
	eachWith(t, seeds(4, 100), setup{syncs: true}, func(t *testing.T, seed uint64, w *world, h *simHost) {
		route(network{latency: healthy.latency, onlyUploads: true}, h)
		cutLink(h)
		time.Sleep(15 * time.Second)
		w.do(h.boot.commit) // by another program, because a pause does not seal
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
		defer cancel()
		time.AfterFunc(5*time.Second, func() { route(healthy, h) })
		if _, err := h.current().host.Sync(ctx); !errors.Is(err, errkind.ErrRefused) {
			t.Errorf("seed %d: %v", seed, err)
		}
		time.Sleep(20 * time.Second)
	})
}

func TestAgedEpochContinuesWithoutATransfer(t *testing.T) {
	for _, s := range []setup{{syncs: true}, withDirectory} {
		eachWith(t, seeds(1, 20), s, func(t *testing.T, seed uint64, w *world, h *simHost) {
			before, _ := h.heartbeat(t)
			var restores, confirmations int
			w.do(func() { restores = w.restores })
			h.ageEpoch()
			time.Sleep(5 * time.Second)
			w.do(func() { confirmations = w.confirmations })
			time.Sleep(5 * time.Second)
			e, beat := h.heartbeat(t)
			if e.Number != before.Number+1 || beat.NeedsBase || slices.ContainsFunc(beat.Streams, func(s replica.Stream) bool { return s.FirstTXID == 1 }) {
				t.Errorf("seed %d: epoch %d after %d: %+v", seed, e.Number, before.Number, beat)
			}
			w.do(func() {
				if w.restores != restores || w.confirmations == confirmations {
					t.Errorf("seed %d: %d restores, and %d syncs since", seed, w.restores-restores, w.confirmations-confirmations)
				}
			})
			w.requireUninterrupted(t, seed, 1)
			h.powerOff()
			time.Sleep(15 * time.Second)
			w.only(t, seed)
		})
	}
}

func TestReloadNeedsNoBucket(t *testing.T) {
	alone(t, 2, func(t *testing.T, seed uint64, w *world, h *simHost) {
		route(stall, h)
		time.Sleep(20 * time.Second)
		restarted, err := h.current().host.Reload(t.Context())
		if !restarted || err != nil {
			t.Fatalf("seed %d: %t, %v", seed, restarted, err)
		}
		route(healthy, h)
		time.Sleep(10 * time.Second)
		w.requireUninterrupted(t, seed, 2)
	})
}
