package fault

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/holdfast-db/holdfast/internal/lab/setup"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

const (
	dbaStepTimeout = 10 * time.Second
	dbaUndoTimeout = time.Minute
	dbaRetry       = 500 * time.Millisecond
)

// dbaTurn is one planned action of the DBA.
type dbaTurn struct {
	action      string
	pause, hold time.Duration // before the action; before it is undone
}

// planDBA draws rounds that hold each action once. It has its own random stream, so the faults
// of a seed are the same with and without a DBA.
func planDBA(seed uint64, actions []string, length, heals time.Duration) (plan []dbaTurn) {
	rnd := rand.New(rand.NewPCG(seed, 0x646261))
	for length > 0 && len(actions) > 0 {
		for _, i := range rnd.Perm(len(actions)) {
			turn := dbaTurn{actions[i], time.Second + time.Duration(rnd.Float64()*float64(heals)/2), time.Duration(rnd.Float64() * float64(heals))}
			plan, length = append(plan, turn), length-turn.pause-turn.hold
		}
	}
	return plan
}

// dba performs its plan beside the faults, so that they hit while a mistake is in place.
type dba struct {
	setup setup.Administered
	trace func(format string, a ...any)
	stop  context.CancelFunc
	done  chan struct{}

	// Valid once done is closed.
	tried     []string
	performed []dbaRecord
	skipped   int
}

type dbaRecord struct {
	action, host string
	began, ended time.Time
}

// startDBA returns a DBA, who has no plan unless the study asks for one.
func startDBA(ctx context.Context, t *trial) *dba {
	active, stop := context.WithCancel(ctx)
	d := &dba{trace: t.env.Trace, stop: stop, done: make(chan struct{})}
	var plan []dbaTurn
	if s, ok := t.cluster.(setup.Administered); ok && t.env.Params["dba"] == true {
		d.setup, plan = s, planDBA(t.env.Seed, s.DBAActions(), t.seconds("hold_s"), t.seconds("heals_s"))
	}
	go func() {
		defer close(d.done)
		for _, turn := range plan {
			if !wait.Sleep(active, turn.pause) {
				break
			}
			d.perform(active, turn)
		}
		d.undoAll(ctx)
	}()
	return d
}

func (d *dba) perform(ctx context.Context, turn dbaTurn) {
	d.tried = append(d.tried, turn.action)
	began := time.Now()
	limited, cancel := context.WithTimeout(ctx, dbaStepTimeout)
	defer cancel()
	host, err := d.setup.DoDBA(limited, turn.action)
	if err != nil {
		d.trace("nemesis: skipped dba-%s: %v", turn.action, err)
		d.skipped++
	} else {
		d.trace("nemesis: dba-%s: %s", turn.action, host)
		wait.Sleep(ctx, turn.hold)
	}
	_ = d.undo(ctx, turn.action) // undoAll repeats it
	if err == nil {
		d.performed = append(d.performed, dbaRecord{turn.action, host, began, time.Now()})
	}
}

// undo retries until ctx ends, because a host may be down.
func (d *dba) undo(ctx context.Context, action string) error {
	for {
		limited, cancel := context.WithTimeout(ctx, dbaStepTimeout)
		err := d.setup.UndoDBA(limited, action)
		cancel()
		if err == nil || !wait.Sleep(ctx, dbaRetry) {
			return err
		}
	}
}

// undoAll undoes every action once more. An undo that still fails is only
// logged: the cluster is then not healthy, and the cell's verdict says so.
func (d *dba) undoAll(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, dbaUndoTimeout)
	defer cancel()
	var wg sync.WaitGroup // one undo may need another, such as the fix of a typo
	slices.Sort(d.tried)
	for _, action := range slices.Compact(d.tried) {
		wg.Go(func() {
			if err := d.undo(ctx, action); err != nil {
				d.trace("nemesis: cannot undo dba-%s: %v", action, err)
			}
		})
	}
	wg.Wait()
}

// report waits for a stopped DBA and adds the actions to the results.
func (d *dba) report(n *nemesisRun) {
	<-d.done
	n.skipped += d.skipped
	for _, r := range d.performed {
		n.counts["dba-"+r.action]++
		n.t.addEvent(fmt.Sprintf("dba-%s: %s", r.action, r.host), r.began, r.ended)
	}
}
