package driver

import (
	"bytes"
	"context"
	"math"
	"syscall"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/holdfast-db/holdfast/internal/lab/history"
)

const patience = time.Minute

func TestFill(t *testing.T) {
	a, b := make([]byte, 61), make([]byte, 61)
	fill(a, 1, 2)
	fill(b, 1, 2)
	if !bytes.Equal(a, b) {
		t.Error("the same seed and id make different payloads")
	}
	for _, other := range [][2]uint64{{1, 3}, {2, 2}} {
		fill(b, other[0], other[1])
		if bytes.Equal(a, b) {
			t.Errorf("seed %d and id %d make the same payload", other[0], other[1])
		}
	}
	fill(nil, 1, 2)
}

// TestTurns: the share of reads is kept to within one turn, from any number of
// turns on.
func TestTurns(t *testing.T) {
	rapid.Check(t, func(rt *rapid.T) {
		turns := turns{share: rapid.Float64Range(0, 0.9).Draw(rt, "share")}
		reads := 0
		for n := 1; n <= rapid.IntRange(1, 500).Draw(rt, "turns"); n++ {
			if turns.read() {
				reads++
			}
			if want := turns.share * float64(n); math.Abs(float64(reads)-want) > 1+1e-6 {
				rt.Fatalf("%d of %d turns are reads, want %.2f", reads, n, want)
			}
		}
	})
}

// TestPacer: the writes of all writers are spread evenly, a small delay is made
// up for, an outage is not.
func TestPacer(t *testing.T) {
	const rate, writers = 1000.0, 4
	for w := range writers {
		p := pacer{rate: rate, writers: writers, writer: w}
		now := time.Duration(0)
		for k := range 1000 {
			now += max(p.next(now), 0)
			want := time.Duration((float64(k*writers+w) / rate) * 1e9)
			if d := now - want; d.Abs() > time.Microsecond {
				t.Fatalf("write %d of writer %d is due at %v, want %v", k, w, now, want)
			}
		}
		// 50 ms late: the next ones are due at once, until it has caught up.
		now += 50 * time.Millisecond
		caught := 0
		for p.next(now) <= 0 {
			caught++
		}
		if caught < 11 || caught > 13 {
			t.Errorf("%d writes made up for after 50 ms, want 12", caught)
		}
		now += time.Minute
		missed := 0
		for p.next(now) <= 0 {
			missed++
		}
		if missed > 1 {
			t.Errorf("%d writes made up for after a minute", missed)
		}
	}
	free := pacer{writers: 1}
	if d := free.next(time.Hour); d != 0 {
		t.Errorf("without a rate the next write is due in %v", d)
	}
}

// TestRejectionsAreAskedAgainSoon: a server that turned a probe away is asked again
// sooner than others, yet not while it still has one to answer: where processes are
// slow to start, probes that overlap would be the load that they wait out.
func TestRejectionsAreAskedAgainSoon(t *testing.T) {
	const every = 100 * time.Millisecond
	rejected, standby := &Error{Starting: true}, &Error{ReadOnly: true}
	for _, c := range []struct {
		name    string
		last    error
		running int
		greeted int
		want    time.Duration
	}{
		{"turned away", rejected, 0, 0, every / 4},
		{"not listening", syscall.ECONNREFUSED, 0, 0, every / 4},
		{"turned away, with a probe under way", rejected, 1, 0, every},
		{"busy with a login", rejected, 1, 1, 3 * every},
		{"busy with one login, silent to another", standby, 2, 1, every},
		{"a standby", standby, 0, 0, every},
		{"silent", context.DeadlineExceeded, 1, 0, every},
	} {
		var now time.Duration
		f := &finder{every: every, now: func() time.Duration { return now }, errs: []error{c.last}, running: []int{c.running}, greeted: []int{c.greeted}, begun: []time.Duration{0}}
		for !f.due(0) {
			now += time.Millisecond
		}
		if early := c.want - c.want/8; now < early || now > c.want {
			t.Errorf("%s: due after %v, want %v", c.name, now, c.want)
		}
	}
}

// hanging is a client whose write returns only when it is closed.
type hanging struct {
	Client
	arrived, closed chan struct{}
}

func (h hanging) Close() { close(h.closed) }

func (h hanging) Write(*Row, time.Duration) Result {
	close(h.arrived)
	<-h.closed
	return Result{Outcome: history.Unknown, Code: "closed"}
}

// TestInterrupt: when another server is found, a write in flight is unknown and the next is not sent.
func TestInterrupt(t *testing.T) {
	c := hanging{arrived: make(chan struct{}), closed: make(chan struct{})}
	s := &session{client: c, now: func() time.Duration { return 1 }}
	go func() { <-c.arrived; s.interrupt() }()
	for _, want := range []history.Outcome{history.Unknown, history.Refused} {
		if r := s.insert(&Row{ID: 1}, patience); r.outcome != want || r.code != "switched" || r.usable {
			t.Errorf("got %+v, want %v", r, want)
		}
	}
}
