// Package standstill tells tests for how long the machine stood still: what came
// late for that reason alone is not held against the program.
package standstill

import (
	"context"
	"runtime"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

const (
	tick = 10 * time.Millisecond
	busy = 20 * time.Millisecond // later than this a tick does not come for want of a turn alone
)

// Watch looks until the test ends. The returned function says for how long, since a
// moment after that, one of the processors let nobody run: the one that was worst off.
func Watch(t testing.TB) func(since time.Time) time.Duration {
	all := make([]processor, runtime.NumCPU())
	for n := range all {
		all[n].last = time.Now()
		go all[n].watch(t.Context(), n)
	}
	return func(since time.Time) (most time.Duration) {
		for n := range all {
			most = max(most, all[n].stood(since))
		}
		return most
	}
}

// Excused runs a check that returns what is wrong, or "". When the machine stood still
// for so long meanwhile, that is nobody's fault: the check runs once more. When it does
// so in every one of these tries, nothing is shown, and the test is skipped.
func Excused(t testing.TB, tries int, long time.Duration, check func() string) {
	t.Helper()
	stood := Watch(t)
	for range tries {
		began := time.Now()
		wrong := check()
		if wrong == "" {
			return
		}
		still := stood(began)
		if still < long {
			t.Fatal(wrong)
		}
		t.Logf("%s; but the machine stood still for %v: once more", wrong, still.Round(time.Millisecond))
	}
	t.Skip("the machine stands still too often")
}

type processor struct {
	mu    sync.Mutex
	last  time.Time // of the ticks
	stops []pause
}

type pause struct {
	until time.Time
	long  time.Duration
}

func (p *processor) watch(ctx context.Context, n int) {
	// A thread that ended would take programs along that it had started (Pdeathsig).
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	var all, one unix.CPUSet
	if unix.SchedGetaffinity(0, &all) == nil {
		defer func() { _ = unix.SchedSetaffinity(0, &all) }()
		one.Set(n)
		_ = unix.SchedSetaffinity(0, &one) // where that is not allowed, any processor will do
	}
	for ctx.Err() == nil {
		time.Sleep(tick)
		p.mu.Lock()
		s := p.due()
		p.last = s.until
		if s.long > busy {
			p.stops = append(p.stops, s)
		}
		p.mu.Unlock()
	}
}

// due is by how much the tick that is due comes late; p.mu is held.
func (p *processor) due() pause {
	now := time.Now()
	return pause{now, now.Sub(p.last) - tick}
}

func (p *processor) stood(since time.Time) (sum time.Duration) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, s := range append(p.stops, p.due()) {
		if s.long > busy {
			sum += max(0, min(s.long, s.until.Sub(since)))
		}
	}
	return sum
}
