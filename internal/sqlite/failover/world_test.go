package failover

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/infra/bucket"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// The simulator runs the shipped Keeper, Observer and claims in a synctest bubble. It
// replaces the bucket, the clocks and the application, and mirrors the role loop of sqlite.Run.

const killTime = 400 * time.Millisecond // from the end of a lease to the watchdog's kill

// network is a host's route to the bucket.
type network struct {
	latency                  time.Duration
	refuse, hang, writesOnly bool
	loseReplies              bool          // of writes, which take effect
	late                     time.Duration // a write that hangs arrives up to this much later
}

type world struct {
	began   time.Time
	running sync.WaitGroup
	ctx     context.Context

	mu         sync.Mutex
	random     *rand.Rand
	objects    map[string][]byte
	hosts      []*host
	starts     []start
	violations []string
}

type start struct {
	host  *host
	epoch uint64
	at    time.Time
}

type host struct {
	*world
	name string
	rate float64 // of its clock

	// Guarded by world.mu.
	network  network
	frozen   time.Time // holdfast is paused until then; the application and the watchdog run
	app      bool
	until    Instant
	boots    int
	powerOff func()
}

func simulate(t *testing.T, seed uint64, hosts int) *world {
	ctx, cancel := context.WithCancel(t.Context())
	w := &world{began: time.Now(), ctx: ctx, random: rand.New(rand.NewPCG(seed, 1)), objects: map[string][]byte{}}
	for i := range hosts {
		w.hosts = append(w.hosts, &host{world: w, name: fmt.Sprint("host", i), rate: 0.996 + 0.008*w.random.Float64(), network: network{latency: 20 * time.Millisecond}})
	}
	t.Cleanup(func() { cancel(); w.running.Wait(); time.Sleep(time.Minute) })
	for _, h := range w.hosts {
		h.powerOn()
	}
	return w
}

func (w *world) do(f func()) {
	w.mu.Lock()
	defer w.mu.Unlock()
	f()
}

func (w *world) upTo(d time.Duration) (drawn time.Duration) {
	w.do(func() { drawn = time.Duration(w.random.Int64N(int64(d) + 1)) })
	return drawn
}

func (h *host) clock() Instant { return time.Hour + Instant(float64(time.Since(h.began))*h.rate) }

// writing reports whether the application runs. The caller holds world.mu.
func (h *host) writing() bool { return h.app && h.clock() < h.until+killTime }

func (w *world) writers() (all []*host) {
	w.do(func() { all = slices.DeleteFunc(slices.Clone(w.hosts), func(h *host) bool { return !h.writing() }) })
	return all
}

// request delays a request, and runs effect if and when it reaches the bucket.
func (h *host) request(ctx context.Context, write bool, effect func()) error {
	thaw := func() {
		var until time.Time
		h.do(func() { until = h.frozen })
		wait.Sleep(h.ctx, time.Until(until))
	}
	thaw()
	defer thaw()
	var n network
	if h.do(func() { n = h.network }); n.writesOnly && !write {
		n = network{latency: n.latency}
	}
	switch {
	case ctx.Err() != nil:
		return ctx.Err()
	case n.refuse:
		wait.Sleep(ctx, n.latency)
		return errors.New("connection refused")
	case n.hang:
		if write && n.late > 0 {
			time.AfterFunc(h.upTo(n.late), func() { h.do(effect) })
		}
	default:
		delay := h.upTo(n.latency)
		if write {
			time.AfterFunc(delay, func() { h.do(effect) }) // even if the sender has given up
		} else if wait.Sleep(ctx, delay) {
			h.do(effect)
		}
		if write {
			wait.Sleep(ctx, delay+1)
		}
		if wait.Sleep(ctx, n.latency-delay) && (!write || !n.loseReplies) {
			return nil
		}
	}
	<-ctx.Done()
	return ctx.Err()
}

func (h *host) URL() string { return "s3://simulated" }

func (h *host) Put(ctx context.Context, key string, body io.Reader) error {
	data, _ := io.ReadAll(body)
	return h.request(ctx, true, func() { h.objects[key] = data })
}

func (h *host) Delete(ctx context.Context, keys ...string) error {
	ctx, cancel := context.WithTimeout(ctx, 30*time.Second)
	defer cancel()
	return h.request(ctx, true, func() { delete(h.objects, keys[0]) })
}

func (h *host) Get(ctx context.Context, key string) (io.ReadCloser, error) {
	var data []byte
	if err := h.request(ctx, false, func() { data = h.objects[key] }); err != nil {
		return nil, err
	} else if data == nil {
		return nil, bucket.ErrNotFound
	}
	return io.NopCloser(bytes.NewReader(data)), nil
}

func (h *host) List(ctx context.Context, prefix, _ string) (objects []bucket.Object, err error) {
	err = h.request(ctx, false, func() {
		for key := range maps.Keys(h.objects) {
			if strings.HasPrefix(key, prefix) {
				objects = append(objects, bucket.Object{Key: key})
			}
		}
	})
	slices.SortFunc(objects, func(a, b bucket.Object) int { return strings.Compare(a.Key, b.Key) })
	return objects, err
}

// process is one boot of a host.
type process struct {
	*host
	ctx      context.Context
	owner    replica.Owner
	replica  *replica.Replica
	observer *Observer
}

func (h *host) powerOn() *process {
	ctx, cancel := context.WithCancel(h.ctx)
	p := &process{host: h, ctx: ctx, replica: replica.New(h)}
	h.do(func() {
		h.boots++
		p.owner = replica.Owner{Host: h.name, Instance: fmt.Sprint(h.name, "/", h.boots)}
		h.powerOff = func() { h.do(func() { cancel(); h.app = false }) }
	})
	p.observer = NewObserver(p.replica, h.clock, h.name, MinLease)
	h.running.Go(func() {
		for wait.Sleep(ctx, 250*time.Millisecond) {
			if e := p.takeRole(); e != nil {
				p.serve(e)
			}
		}
	})
	return p
}

// takeRole returns an epoch in which this host may try to run the application.
func (p *process) takeRole() *replica.Epoch {
	h, err := p.replica.History(p.ctx)
	if err != nil {
		return nil
	}
	if h.Current != nil && h.Newest == h.Current && h.Current.Instance == p.owner.Instance {
		return h.Current
	}
	former := h.Current == nil
	if !former {
		writer, _, err := p.replica.LastWriter(p.ctx, h.Current)
		if err != nil {
			return nil
		}
		former = writer.Instance == p.owner.Instance || writer.Parent == nil && writer.Number == h.Current.Number && len(p.history()) == 0
	}
	if former {
		if h.Newest != nil && h.Newest.Instance != p.owner.Instance {
			if beat, err := p.replica.Heartbeat(p.ctx, h.Newest); err != nil || beat.Alive() {
				return nil
			}
		}
		return p.promote(h, false)
	}
	watching, stop := context.WithCancel(p.ctx)
	p.observer.Run(watching, func(a Advice) {
		if a == Claim {
			stop()
		}
	})
	stop()
	if h, err = p.replica.History(p.ctx); err != nil || !p.observer.Due(h) {
		return nil
	}
	return p.promote(h, true)
}

func (w *world) history() (starts []start) {
	w.do(func() { starts = slices.Clone(w.starts) })
	return starts
}

func (p *process) promote(h replica.History, standby bool) *replica.Epoch {
	e, err := p.replica.Claim(p.ctx, h, "", p.owner)
	if err != nil {
		return nil
	}
	claimed, release := p.clock(), p.replica.HoldClaim(p.ctx, e)
	defer func() {
		if release(); e.Started.IsZero() {
			_ = p.replica.Abandon(p.ctx, e)
		}
	}()
	if h, err = p.replica.History(p.ctx); err != nil || h.Newest.Number != e.Number {
		return nil
	}
	var parent *replica.Position
	if h.Current != nil {
		old, beat, err := p.replica.LastWriter(p.ctx, h.Current)
		if err != nil {
			return nil
		}
		if old.Instance != p.owner.Instance {
			var v Verdict
			if _, v, err = p.observer.AwaitHandover(p.ctx, e, old, Terms{Claimed: claimed, Limit: time.Minute}); err != nil || v != Safe && (standby || beat.State != replica.Starting) {
				return nil
			}
		}
		parent = &replica.Position{Epoch: old.Number}
	}
	if p.replica.Start(p.ctx, e, parent) != nil {
		return nil
	}
	return e
}

func (p *process) serve(e *replica.Epoch) {
	started := false
	keeper := &Keeper{Replica: p.replica, Clock: p.clock, Lease: MinLease, Extend: func(until Instant) {
		p.do(func() {
			if p.ctx.Err() == nil && (!started || p.clock() < p.until) {
				p.until = until
			}
		})
	}}
	valid := func() (ok bool) {
		p.do(func() { ok = p.clock() < p.until })
		return ok
	}
	beat := replica.Heartbeat{State: replica.Running, Supervised: true, Entering: true}
	report := func() replica.Heartbeat { return beat }
	if next, err := keeper.Enter(p.ctx, e, report); err != nil || next != nil || !valid() {
		return
	}
	p.startApplication(e)
	defer p.stopApplication()
	started, beat.Entering = true, false
	for pause := RenewalPeriod(MinLease); wait.Sleep(p.ctx, pause) && valid(); {
		began := time.Now()
		next, err := keeper.Beat(p.ctx, report)
		if next != nil {
			p.stopApplication()
			beat.State, beat.Complete = replica.Stopped, true
			if _, err := keeper.Beat(p.ctx, report); err != nil { // it may still arrive, so the epoch is not resumed
				p.owner.Instance += "'"
			}
			return
		}
		if pause = RenewalPeriod(MinLease) - time.Since(began); err != nil {
			pause = 200 * time.Millisecond
		}
	}
}

func (p *process) stopApplication() {
	p.do(func() {
		if p.ctx.Err() == nil {
			p.app = false
		}
	})
}

// startApplication checks that no other one runs, and that the history includes every earlier one.
func (p *process) startApplication(e *replica.Epoch) {
	p.do(func() {
		if p.ctx.Err() != nil {
			return
		}
		for _, other := range p.hosts {
			if other != p.host && other.writing() {
				p.violations = append(p.violations, fmt.Sprintf("%s: %s starts in epoch %d while %s writes", time.Since(p.began), p.name, e.Number, other.name))
			}
		}
		if n := len(p.starts); n > 0 {
			if last := p.starts[n-1].epoch; e.Number < last || e.Number > last && (e.Parent == nil || e.Parent.Epoch < last) {
				p.violations = append(p.violations, fmt.Sprintf("%s: epoch %d with parent %v runs after epoch %d", time.Since(p.began), e.Number, e.Parent, last))
			}
		}
		p.app, p.starts = true, append(p.starts, start{p.host, e.Number, time.Now()})
	})
}
