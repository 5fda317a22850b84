package ship

import (
	"cmp"
	"context"
	"time"

	"github.com/holdfast-db/holdfast/internal/archive/archiveapi"
	"github.com/holdfast-db/holdfast/internal/postgres/xlog"
	"github.com/holdfast-db/holdfast/internal/sys/pulse"
)

const (
	maxPending    = 4096 // bounds the marks kept during an outage
	sourceTimeout = 5 * time.Second
)

// poll decides every interval how much WAL is due. It never waits for the bucket.
func (s *Shipper) poll(ctx context.Context, dir walDir) {
	p := poller{Shipper: s, activity: activity{dir: dir}}
	for {
		tick := time.After(pulse.Next(time.Now(), min(s.cfg.Interval, LagResolution)))
		p.tick(ctx)
		select {
		case <-ctx.Done():
			return
		case <-tick:
		case durable := <-s.flush:
			p.observe(durable)
			p.schedule()
		}
	}
}

type poller struct {
	*Shipper
	activity   activity
	ticked     time.Time
	durable    xlog.LSN
	scheduled  mark
	unfinished time.Time // when a client first wrote to the current segment
}

func (p *poller) tick(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, sourceTimeout)
	defer cancel()
	durable, err := p.cfg.Source.DurableLSN(ctx)
	written := time.Now() // the earliest time of what this call is the first to see
	p.update(func(st *Status) {
		if st.SourceErr != nil {
			written = p.answered
		} else if due := p.answered.Add(LagResolution); due.Before(written) { // this poll is late
			written = due
		}
		written = cmp.Or(p.waiting, written)
		st.SourceErr = err
		if err != nil {
			return
		}
		st.Durable, p.answered = max(st.Durable, durable), time.Now()
		if source, ok := p.cfg.Source.(QuorumSource); ok {
			p.waiting = source.WaitingSince()
		}
	})
	// The wall clock also counts the time for which the host was suspended.
	now := time.Now().Round(0)
	if !p.ticked.IsZero() && now.Sub(p.ticked) > maxPause {
		p.update(func(*Status) { p.doubt.Store(true) })
	}
	p.ticked = now
	if err != nil {
		return
	}
	if p.observe(durable) && p.unscheduled.IsZero() {
		p.update(func(*Status) { p.unscheduled = written })
	}
	switch {
	case !p.unscheduled.IsZero() && time.Since(p.scheduled.seen) < p.cfg.Interval-LagResolution:
		return
	case !p.unscheduled.IsZero():
		p.schedule()
	case p.activity.switchedTo > p.scheduled.lsn && p.activity.switchedTo <= p.durable:
	case time.Since(p.scheduled.seen) < p.cfg.IdleInterval:
		return
	}
	// During an outage a switch would only use up the room for retained WAL.
	if !p.unfinished.IsZero() && time.Since(p.unfinished) >= p.cfg.SwitchAfter && p.Status().Err == nil {
		p.unfinished = time.Now()
		if err = p.cfg.Source.SwitchWAL(ctx); err == nil {
			p.scheduled.seen = time.Now()
			return
		}
		p.cfg.Log.Warn("cannot switch the WAL segment", "error", err)
	}
	p.scheduleIdle()
}

// observe reads new WAL and reports whether a client wrote any of it.
func (p *poller) observe(durable xlog.LSN) (busy bool) {
	// A timeline enters the archive only once the quorum holds some of it.
	if durable <= max(p.durable, p.activity.dir.history.Fork()) {
		return false
	}
	segment := durable.Floor(p.size)
	if segment > p.durable {
		p.unfinished = time.Time{}
	}
	if began := p.cfg.Began; p.durable == 0 && began != 0 && began < durable { // clients may be segments ahead by now
		early := activity{dir: p.activity.dir}
		early.advance(min(durable, began+maxInspected/2, began.Floor(p.size)+p.size))
		p.offer(early)
	}
	p.activity.advance(durable)
	p.offer(p.activity)
	if p.unfinished.IsZero() && p.activity.lastWrite > segment {
		p.unfinished = time.Now()
	}
	busy, p.durable = p.activity.lastWrite > p.durable, durable
	return busy
}

func (p *poller) offer(a activity) {
	if p.cfg.Committed != nil {
		p.cfg.Committed(archiveapi.ColdStart{Timeline: p.cfg.Timeline, End: a.commitEnd, Commit: a.lastCommit})
	}
}

func (p *poller) schedule() { p.setTarget(mark{p.durable, time.Now(), p.activity.lastCommit}) }

// scheduleIdle asks for a finished segment or a tail but not both, which keeps
// an idle server at two PUTs per idle interval.
func (p *poller) scheduleIdle() {
	if segment := p.durable.Floor(p.size); segment > p.scheduled.lsn {
		p.setTarget(mark{lsn: segment, seen: time.Now()})
	} else {
		p.schedule()
	}
}

func (p *poller) setTarget(m mark) {
	if m.lsn <= p.scheduled.lsn {
		return
	}
	p.scheduled = m
	p.update(func(*Status) {
		if !p.unscheduled.IsZero() {
			m.seen, p.unscheduled = p.unscheduled, time.Time{}
		}
		p.target = m
		if len(p.pending) < maxPending {
			p.pending = append(p.pending, m)
		} else {
			p.pending[maxPending-1].lsn = m.lsn
		}
	})
}

// LagResolution is the longest time between two looks at the WAL, whatever the upload interval.
const LagResolution = 250 * time.Millisecond
