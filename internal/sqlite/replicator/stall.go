package replicator

import (
	"context"
	"errors"
	"fmt"
	"os"
	"sync"
	"time"

	"github.com/prometheus/procfs"

	"github.com/holdfast-db/holdfast/internal/sqlite/child"
	"github.com/holdfast-db/holdfast/internal/sqlite/litestream"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
	"github.com/holdfast-db/holdfast/internal/sqlite/routine"
	"github.com/holdfast-db/holdfast/internal/sys/priority"
)

// visibleTransfer is the size above which the sending of a file shows in the process's counters. Socket buffers hide less.
const visibleTransfer = 1 << 20

// progressWatch gathers the facts about an upload that takes long, and has Litestream restarted if it is stuck.
type progressWatch struct {
	stream  *stream
	stall   litestream.StallWatch
	cpu     child.CPUWatch
	probed  chan probeResult
	hurried int  // the process to which it has lent our priority, or 0
	refused bool // the bucket refused the last request

	lastProbe time.Time
	io, txid  uint64 // at the last progress
}

func (w *progressWatch) finished(err error) {
	w.hurry(false)
	w.refused = errors.Is(err, litestream.ErrRefused)
	if err == nil {
		w.stall.Succeeded()
	}
}

// look is called while a request has not succeeded. running is the age of the one that is under way, or 0.
func (w *progressWatch) look(ctx context.Context, running time.Duration, staging bool, now time.Time) {
	s, r := w.stream, w.stream.replicator
	var txid uint64
	isSlow := w.stall.WaitingFor(now) > time.Second
	s.update(func() {
		txid, s.remote.uploading = s.remote.count.ReadBack, isSlow
		if running > time.Second && errors.Is(s.remote.syncErr, litestream.ErrNoAnswer) { // it was starting, and has taken this request
			s.remote.syncErr = nil
		}
	})
	if !isSlow {
		return
	}
	s.verifyNow.Send()
	size := int64(-1)
	if info, err := os.Stat(r.file.Dir.StagedFile(s.id.Number, txid+1)); err == nil {
		size = info.Size()
	}
	// The counters are those of all databases, so they do not vouch for a small file. Nor are refused requests progress.
	onlyRefusals := w.refused && running < litestream.ProbeAfter
	countsIO := !staging && !onlyRefusals && (size < 0 || size > visibleTransfer)
	io := w.transferred()
	if txid != w.txid || countsIO && io-w.io > 32<<10 {
		w.io, w.txid = io, txid
		w.stall.Progressed(now)
		s.update(func() {
			if s.remote.syncErr == nil || running > litestream.ProbeAfter {
				s.recordProgress(now)
			}
		})
	}
	w.lookAtHost(now)
	if !w.stall.NeedsProbe(now) {
		return
	}
	if now.Sub(w.lastProbe) >= probePeriod-uploadPoll/2 { // probes overlap, because a lost one says nothing for seconds
		w.lastProbe = now
		go func() { routine.Offer(w.probed, r.set.prober.probe(ctx)) }()
	}
	if io == 0 {
		size = -1
	}
	if quiet := w.stall.Stalled(now, size); quiet > 0 {
		r.reportStall(fmt.Errorf("no upload for %s although the bucket answers", quiet.Round(time.Second)))
	}
}

// lookAtHost finds out whether Litestream stands still for want of CPU, disk or memory.
func (w *progressWatch) lookAtHost(now time.Time) {
	s := w.stream
	pid := s.replicator.litestreamPID()
	waits, explains := w.stall.WaitsForCPU(w.cpu.Lacks(pid, now), now)
	w.hurry(waits)
	if w.stall.Starved(explains || child.HasThreadIn(pid, child.WaitsForHost), now) {
		s.update(func() {
			s.remote.starved = now
			s.tracker.progress(now)
		})
	}
}

// hurry lends our priority to a Litestream that stands still for want of a CPU. That lasts only
// until the next poll finds it running, so that a snapshot does not push the application aside.
func (w *progressWatch) hurry(on bool) {
	switch {
	case on:
		w.hurried = w.stream.replicator.litestreamPID()
		priority.Lend(w.hurried, true) // again, because another database may have taken it back
	case w.hurried > 0:
		priority.Lend(w.hurried, false)
		w.hurried = 0
	}
}

// endsOutage records a probe, and reports whether the bucket is back.
func (w *progressWatch) endsOutage(r probeResult) bool {
	if !w.stall.Probed(r.err == nil, r.began, time.Now()) {
		return false
	}
	w.stream.replicator.set.reconnect()
	w.stream.verifyNow.Send()
	return true
}

func (w *progressWatch) forgetIO() { w.io = w.transferred() }

// transferred returns the bytes that Litestream has read and written, sockets included, or 0 if the kernel does not say.
func (w *progressWatch) transferred() uint64 {
	process, err := procfs.NewProc(w.stream.replicator.litestreamPID())
	if err != nil {
		return 0
	}
	io, _ := process.IO()
	return io.RChar + io.WChar
}

// probePeriod is the time between two test writes, however many uploads stand still.
const probePeriod = time.Second

type probeResult struct {
	began time.Time
	err   error
}

// prober asks whether the bucket takes writes. It is safe for concurrent use.
type prober struct {
	replica *replica.Replica

	mu     sync.Mutex
	sent   int
	began  time.Time
	result func() error // of the last probe
}

// probe returns the result of a probe that is about as recent as the call.
func (p *prober) probe(ctx context.Context) probeResult {
	p.mu.Lock()
	if time.Since(p.began) >= probePeriod-uploadPoll {
		p.sent++
		name := fmt.Sprint("primary-", p.sent%8) // writes to one key are spaced
		p.began = time.Now()
		p.result = routine.Start(func() error {
			ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), replica.RequestTimeout)
			defer cancel()
			return p.replica.Probe(ctx, name)
		})
	}
	began, result := p.began, p.result
	p.mu.Unlock()
	return probeResult{began, result()}
}
