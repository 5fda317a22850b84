package history

import (
	"context"
	"fmt"
	"runtime/debug"
	"time"

	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// oracle names a property that every history must have.
type oracle string

const (
	durability oracle = "1 (no acknowledged write is lost)"
	honesty    oracle = "2 (a green verdict is true)"
	quiet      oracle = "3 (ordinary and planned work disturbs nobody)"
	toldOnce   oracle = "4 (a lasting fault is told once)"
	recovery   oracle = "5 (the cluster becomes healthy)"
	tidiness   oracle = "6 (members are equal, and nothing is left over)"
	// harness is no verdict on the product: the test could not do its own part.
	harness oracle = "none (the test could not go on)"
)

// failure ends a history. It travels as a panic, because actions run outside the test's goroutine.
type failure struct {
	oracle oracle
	text   string
	logs   string // the directory with the evidence
}

func (f *failure) Error() string { return "oracle " + string(f.oracle) + ": " + f.text }

func failf(o oracle, format string, args ...any) {
	panic(&failure{oracle: o, text: fmt.Sprintf(format, args...)})
}

func must(err error) {
	if err != nil {
		failf(harness, "%v\n%s", err, debug.Stack())
	}
}

// catch runs f and returns its failure, if any.
func catch(f func()) (caught *failure) {
	defer func() {
		if r := recover(); r != nil {
			var ok bool
			if caught, ok = r.(*failure); !ok {
				caught = &failure{oracle: harness, text: fmt.Sprintf("%v\n%s", r, debug.Stack())}
			}
		}
	}()
	f()
	return nil
}

// patience bounds the wait for anything that has to happen.
const patience = 2 * time.Minute

const pollInterval = 200 * time.Millisecond

// sleep waits for d, unless the history has failed meanwhile.
func (h *history) sleep(d time.Duration) {
	if !wait.Sleep(h.ctx, d) {
		failf(harness, "interrupted: %v", context.Cause(h.ctx))
	}
}

// poll calls try until it succeeds or the time is over, and returns its last error.
func (h *history) poll(limit time.Duration, try func() error) error {
	for began := time.Now(); ; h.sleep(max(pollInterval, min(time.Since(began)/20, time.Second))) {
		if err := try(); err == nil || time.Since(began) > limit {
			return err
		}
	}
}

// await blames an oracle unless try succeeds in time.
func (h *history) await(o oracle, what string, try func() error) {
	if err := h.poll(patience, try); err != nil {
		failf(o, "waited %s for %s: %v", patience, what, err)
	}
}
