package syncrep

import (
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/instance/observed"
)

// replayModel is a primary whose clients commit as fast as they can, and one standby.
type replayModel struct {
	now                time.Time
	received, replayed float64
	meter              observed.ReplayMeter
}

// advance passes one sample interval at these rates, in bytes per second.
func (m *replayModel) advance(write, replay float64) {
	m.now = m.now.Add(observed.ReplaySampleInterval)
	m.received += write * observed.ReplaySampleInterval.Seconds()
	m.replayed = min(m.received, m.replayed+replay*observed.ReplaySampleInterval.Seconds())
	m.meter.Observe(m.now, cluster.LSN(m.received), cluster.LSN(m.replayed))
}

func TestReplayEstimate(t *testing.T) {
	const mb = 1 << 20
	m := replayModel{now: time.Now()}
	want := func(what string, seconds float64, known bool) {
		t.Helper()
		got, ok := m.meter.Estimate()
		if ok != known || got.Seconds() < 0.95*seconds || got.Seconds() > 1.05*seconds {
			t.Errorf("%s: %s, %t; want %g s, %t", what, got, ok, seconds, known)
		}
	}
	want("no sample", 0, false)
	m.advance(mb, 10*mb)
	m.advance(mb, 10*mb)
	want("keeping up", 0, true)
	m.advance(500*mb, 10*mb)
	want("a burst", 0, false)
	for range 10 {
		m.advance(10*mb, 10*mb)
	}
	want("a backlog of 98 MB", 9.8, true)
	for range 20 {
		m.advance(0, 0)
	}
	want("paused", 0, false)
	m.advance(0, 1000*mb)
	want("caught up", 0, true)
}

func TestThrottleBoundsBacklog(t *testing.T) {
	const replay = 4 << 20
	for _, limit := range []time.Duration{500 * time.Millisecond, 30 * time.Second} {
		for _, excess := range []float64{0.5, 1.5, 4, 20} {
			m, state := replayModel{now: time.Now()}, throttleState{}
			var delay time.Duration
			var worst float64
			const steps, commit = 3000, time.Millisecond
			for i := range steps {
				m.advance(excess*replay*commit.Seconds()/(commit+delay).Seconds(), replay)
				delay = state.step(m.now, limit, []observed.ReplayMeter{m.meter})
				if i > 100 {
					worst = max(worst, (m.received-m.replayed)/replay)
				}
				if delay > maxCommitDelay || excess < 1 && delay > 0 {
					t.Fatalf("limit %s, load %g: the delay is %s", limit, excess, delay)
				}
			}
			used := m.replayed / (replay * steps * observed.ReplaySampleInterval.Seconds())
			if worst > 1.2*limit.Seconds() || used < 0.8*min(excess, 1) {
				t.Errorf("limit %s, load %g: the backlog reached %.2f s, and replay was busy %.0f %% of the time", limit, excess, worst, 100*used)
			}
		}
	}
}

func TestThrottleIgnoresStandbysThatItCannotHelp(t *testing.T) {
	m, state := replayModel{now: time.Now()}, throttleState{}
	run := func(steps int, replay float64) (delay time.Duration) {
		for range steps {
			m.advance(10<<20, replay)
			delay = state.step(m.now, time.Second, []observed.ReplayMeter{m.meter})
		}
		return delay
	}
	if delay := run(20, 1<<20); delay != maxCommitDelay {
		t.Errorf("far behind: the delay is %s", delay)
	}
	if delay := run(20, 0); delay != 0 {
		t.Errorf("paused: the delay is %s", delay)
	}
	if run(20, 1<<20) == 0 || state.step(m.now, time.Second, nil) != 0 {
		t.Error("the delay does not return with replay, or stays without a standby")
	}
}

func TestSlowReplayEndsOnlyWithProof(t *testing.T) {
	const mb = 1 << 20
	m, verdict := replayModel{now: time.Now()}, observed.SlowReplay{}
	for _, x := range []struct {
		what          string
		seconds       int
		write, replay float64
		slow          bool
	}{
		{"keeping up", 2, mb, 2 * mb, false},
		{"a query holds up a small backlog", 8, mb, 0, false},
		{"replay resumes slowly", 1, 0, mb, true},
		{"it stands still again", 5, 0, 0, true},
		{"caught up", 1, 0, 100 * mb, false},
		{"a burst", 1, 50 * mb, 10 * mb, false},
		{"a large backlog stands still", 5, 0, 0, true},
	} {
		why := ""
		for range x.seconds {
			for range time.Second / observed.ReplaySampleInterval {
				m.advance(x.write, x.replay)
			}
			why = verdict.Check(m.meter, 2*time.Second)
		}
		if (why != "") != x.slow {
			t.Errorf("%s: the verdict is %q", x.what, why)
		}
	}
}
