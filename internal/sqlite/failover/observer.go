package failover

import (
	"context"
	"sync"
	"time"

	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
	"github.com/holdfast-db/holdfast/internal/sys/pulse"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

const handoverPoll = 50 * time.Millisecond

// Observer watches the primary from another host. It is safe for concurrent use.
type Observer struct {
	replica *replica.Replica
	clock   Clock
	name    string

	mu    sync.Mutex
	watch Watch
	beat  replica.Heartbeat // of the last sighting's writer
}

// NewObserver returns the observer of a node.
func NewObserver(r *replica.Replica, clock Clock, node string, lease time.Duration) *Observer {
	return &Observer{replica: r, clock: clock, name: node, watch: Watch{Lease: lease}}
}

func (o *Observer) reportOf(e *replica.Epoch, h replica.Heartbeat) Report {
	lease, usual := h.Lease(), replica.Seconds(h.UsualLease)
	if h.Alone() && e.Node == o.name { // a host knows that its own application has ended
		lease, usual = usual, 0
	}
	stopped := h.State == replica.Stopped
	var rest time.Duration
	if h.Steady {
		rest = replica.Seconds(h.Period)
	}
	return Report{
		Rest: rest, Epoch: e.Number, Stamp: h.Stamp(), Lease: lease, Usual: usual, Renewal: h.Renewal, Entering: h.Entering,
		Recent:   !stopped && time.Since(h.Time).Abs() < h.Lease()/2,
		Stopping: h.State == replica.Stopping, Stopped: stopped, Fenced: stopped && h.Supervised, Complete: h.Complete && !h.LeftWritable,
		Resigned: h.Resigned,
	}
}

func (o *Observer) snapshot() Watch {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.watch
}

func (o *Observer) update(change func(*Watch)) {
	o.mu.Lock()
	defer o.mu.Unlock()
	change(&o.watch)
}

// Due reports whether a standby that has read h should claim an epoch now.
func (o *Observer) Due(h replica.History) bool {
	w := o.snapshot()
	return h.Newest != nil && h.Newest.Number == w.last.Newest && w.Advice(o.clock()) == Claim
}

// Run watches until ctx ends. After each look that finds the primary in doubt, it calls advise.
// It does not look while steady reports that the link shows the same.
func (o *Observer) Run(ctx context.Context, steady func() bool, advise func(Advice)) {
	var writer *replica.Epoch
	for ctx.Err() == nil {
		if steady() {
			pulse.Sleep(ctx, PingPeriod)
			continue
		}
		began := o.clock()
		writer = o.look(ctx, writer)
		w := o.snapshot()
		if w.Advice(o.clock()) == Probe {
			probe, cancel := context.WithTimeout(ctx, w.RequestLimit())
			asked, err := o.clock(), o.replica.Probe(probe, o.name)
			cancel()
			o.update(func(w *Watch) { w.Probed(err == nil, asked, o.clock()) })
		} else if advice := w.Advice(o.clock()); advice != Follow {
			advise(advice)
		}
		period := w.Period()
		if w.last.Writer.Lease == 0 && !w.last.Writer.Fenced && w.sighted {
			period = w.Lease / 3 // listings cost money, and nothing can follow from them yet
		}
		if !wait.Sleep(ctx, period-(o.clock()-began)) {
			return
		}
	}
}

// look reads the known writer's heartbeat, and the epochs if that is in doubt. It returns the writer.
func (o *Observer) look(ctx context.Context, writer *replica.Epoch) *replica.Epoch {
	w := o.snapshot()
	s := w.last
	if writer != nil && !w.Doubtful(o.clock()) {
		ctx, cancel := context.WithTimeout(ctx, w.RequestLimit())
		defer cancel()
		if beat, err := o.replica.Heartbeat(ctx, writer); err == nil {
			s.Writer = o.reportOf(writer, beat)
			o.saw(s, beat)
		}
		return writer
	}
	ctx, cancel := context.WithTimeout(ctx, 4*w.RequestLimit())
	defer cancel()
	h, err := o.replica.History(ctx)
	if err != nil || h.Current == nil {
		return nil
	}
	writer, beat, err := o.replica.LastWriter(ctx, h.Current)
	if err != nil {
		return nil
	}
	s = Sighting{Writer: o.reportOf(writer, beat), Newest: h.Newest.Number}
	if s.Newest != writer.Number {
		claim, err := o.replica.Heartbeat(ctx, h.Newest)
		if err != nil {
			return nil
		}
		s.Claim = claim.Stamp()
	}
	o.saw(s, beat)
	return writer
}

func (o *Observer) saw(s Sighting, beat replica.Heartbeat) {
	o.update(func(w *Watch) {
		w.Saw(s, o.clock())
		o.beat = beat
	})
}

// LastHeartbeat returns the last writer's epoch and heartbeat, as the last look found them.
func (o *Observer) LastHeartbeat() (epoch uint64, beat replica.Heartbeat) {
	o.update(func(w *Watch) { epoch, beat = w.last.Writer.Epoch, o.beat })
	return epoch, beat
}

// Terms say how long AwaitHandover waits for a primary that seems alive.
type Terms struct {
	Claimed  Instant                                   // when the claim was stored
	Patience func(replica.Heartbeat) time.Duration     // for its answer; nil means none
	Limit    time.Duration                             // for a primary that is stopping
	AsHeard  func(replica.Heartbeat) replica.Heartbeat // corrects the timing in a heartbeat
	LongWait func(replica.Heartbeat)                   // is called once if that primary was a lone host
}

// AwaitHandover waits until the last writer, old, has stopped, has lost its lease, or has
// been silent for long enough. It returns the last heartbeat.
func (o *Observer) AwaitHandover(ctx context.Context, claim, old *replica.Epoch, terms Terms) (beat replica.Heartbeat, v Verdict, err error) {
	h := Handover{Claimed: terms.Claimed, Seen: o.snapshot().Seen}
	var announce sync.Once
	for first, answered := true, false; ; first = false {
		if beat, err = o.replica.Heartbeat(ctx, old); err != nil {
			return beat, Waiting, err
		}
		heard := terms.AsHeard(beat)
		h.Timeout, h.Limit = heard.Timeout(), terms.Limit+replica.Seconds(beat.StopTimeout)
		if first && heard.Alive() && terms.Patience != nil {
			h.Patience = terms.Patience(heard)
		}
		if !answered && beat.State != replica.Stopped && o.replica.Answered(ctx, claim) {
			answered = true
			h.Answered(o.clock())
		}
		if v = h.Step(o.reportOf(old, beat), o.clock()); v != Waiting {
			return beat, v, nil
		}
		pause := handoverPoll
		if beat.Alone() && !beat.Alive() && old.Node != o.name {
			announce.Do(func() { terms.LongWait(beat) })
			pause = replica.ClaimPoll
		}
		if !wait.Sleep(ctx, pause) {
			return beat, Waiting, ctx.Err()
		}
	}
}
