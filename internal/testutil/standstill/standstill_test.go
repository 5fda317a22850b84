package standstill

import (
	"os/exec"
	"testing"
	"time"
)

const still = 300 * time.Millisecond

// stop stops this process for a while.
func stop(t *testing.T) {
	t.Helper()
	if out, err := exec.Command("sh", "-c", "kill -STOP $PPID; sleep 0.3; kill -CONT $PPID").CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
}

func TestWatch(t *testing.T) {
	stood := Watch(t)
	began := time.Now()
	stop(t)
	over := time.Now()
	first := stood(began)
	if took := over.Sub(began); first < still-2*tick || first > took {
		t.Errorf("it stood still for %v of %v, and %v are told", still, took, first)
	}
	time.Sleep(2 * tick)
	if again := stood(began); again < first {
		t.Errorf("%v became %v", first, again)
	}
	if after := stood(over); after > time.Since(over) {
		t.Errorf("%v of the %v since then", after, time.Since(over))
	}
}

func TestExcused(t *testing.T) {
	runs := 0
	Excused(t, 3, still/2, func() string {
		runs++
		if runs == 3 {
			return ""
		}
		stop(t)
		return "it is late"
	})
	if runs != 3 {
		t.Errorf("%d runs", runs)
	}
}
