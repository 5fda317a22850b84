package fault

import (
	"context"
	"errors"
	"time"

	"github.com/holdfast-db/holdfast/internal/lab/experiment"
	"github.com/holdfast-db/holdfast/internal/lab/place"
	"github.com/holdfast-db/holdfast/internal/lab/result"
	"github.com/holdfast-db/holdfast/internal/lab/setup"
)

// trial is one run of a drill: one load, and the faults that are injected during it.
type trial struct {
	drill   drill
	env     experiment.Env
	cluster setup.Cluster    // set by setUp
	load    *experiment.Load // set by startLoad

	faultsLeft    int            // to inject, including the current one
	injections    []*injection   // the faults so far, in order
	failedHost    place.Host     // the member whose rows are read after it rejoins, or nil
	earlyFailover setup.Recovery // an automatic failover that was seen while the fault lasted
	resumeTimeout time.Duration  // for writes to resume; 0 means defaultResumeTimeout

	// Failures of the setup. They are results, not errors of the lab.
	recoveryErr   error // the setup did not recover, or its rows cannot be read
	failoverErr   error // no standby took over from a live primary
	rejoinErr     error // the setup accepts writes, but a member did not rejoin
	writesStopped bool  // writes did not resume, or stopped again

	survivors      experiment.Survivors
	survivorsSaved bool // at least the first read is on disk
	events         []timelineEvent
	metrics        map[string]float64 // specific to the drill or the setup
}

// run takes the trial through its five phases. Each phase is in the file of its name.
//
// Whatever the setup does is a result and goes into the cell. An error means that
// the lab itself failed, except for experiment.ErrSpent, which comes with a cell.
func (t *trial) run(ctx context.Context) ([]result.Cell, error) {
	// 1. Set up: prepare the deployed setup for the fault.
	err := t.setUp(ctx)
	if errors.Is(err, setup.ErrNotStaged) {
		return []result.Cell{{Verdict: experiment.Skipped, Why: err.Error()}}, nil
	}
	if err != nil {
		return nil, err
	}

	// 2. Load: write numbered rows, and record the outcome of each in the history.
	if err := t.startLoad(ctx); err != nil {
		return nil, t.abort(ctx, err)
	}

	for repeat := true; repeat; {
		// 3. Inject: apply the fault while the load runs.
		recovery, err := t.inject(ctx)
		if err != nil {
			return nil, t.abort(ctx, err)
		}

		// 4. Recover: wait until the setup acknowledges writes again.
		if repeat, err = t.recover(ctx, recovery); err != nil {
			return nil, t.abort(ctx, err)
		}
	}

	// 5. Check: read the surviving rows, and compare them with the history.
	return t.check(ctx)
}

// abort stops the load after a failure of the lab, and returns cause with any error from that.
func (t *trial) abort(ctx context.Context, cause error) error {
	if t.load == nil {
		return cause
	}
	return errors.Join(cause, t.load.Stop(ctx))
}

func (t *trial) param(name string) float64 {
	v, _ := result.Number(t.env.Params[name])
	return v
}

// seconds returns a parameter that is given in seconds.
func (t *trial) seconds(name string) time.Duration { return experiment.Seconds(t.param(name)) }
