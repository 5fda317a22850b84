package storage

import (
	"context"
	"errors"
	"sort"
	"time"

	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/lab/experiment"
	"github.com/holdfast-db/holdfast/internal/lab/history"
	"github.com/holdfast-db/holdfast/internal/lab/place"
	"github.com/holdfast-db/holdfast/internal/lab/result"
	"github.com/holdfast-db/holdfast/internal/lab/setup"
)

// standbyRate is the default number of writes a second.
const standbyRate = 200

// standbyReads reads a standby while one writer loads the primary.
type standbyReads struct{}

func (standbyReads) Name() string { return result.StandbyReads }
func (standbyReads) About() string {
	return "measure how stale a SQLite standby's reads are, and how many meet a lock"
}
func (standbyReads) NeedsDatabase() bool { return true }
func (standbyReads) Keys() []string {
	return []string{"seconds", "rate", "interval_ms", "size_mb", "bucket_ms"}
}

func (standbyReads) Requires(config.Experiment, experiment.Params) []place.Capability { return nil }

func (standbyReads) Groups(spec config.Experiment, on setup.Kind) []experiment.Params {
	if !setup.Implements[setup.ReadableStandby](on) {
		return nil
	}
	return experiment.Tuned(spec, on, []experiment.Params{{"seconds": loadTime(spec).Seconds(), "rate": experiment.OrDefault(spec.Rate, standbyRate)}})
}

func (standbyReads) Estimate(spec config.Experiment, p experiment.Params) time.Duration {
	return prepareTime + 3*p.Tuning().Interval + p.TuningTime() + loadTime(spec)
}

// stamped is an acknowledged write, or the newest one that a read found, on the collector's clock.
type stamped struct {
	at  time.Duration
	id  uint64
	err error // of a read
}

func (standbyReads) Run(ctx context.Context, env experiment.Env) ([]result.Cell, error) {
	standby, err := experiment.As[setup.ReadableStandby](env)
	if err != nil {
		return nil, err
	}
	env.Spec.Writers, env.Spec.Rate = 1, experiment.OrDefault(env.Spec.Rate, standbyRate) // one writer commits in the order of ids
	var reads, acks []stamped
	metrics, err := experiment.SteadyLoad(ctx, env, func(l *experiment.Load) error {
		if err := l.Run(ctx, 3*env.Params.Tuning().Interval); err != nil { // until the first writes have arrived
			return err
		}
		return standby.WatchStandby(ctx, experiment.LedgerTable, loadTime(env.Spec), env.Seed, func(r setup.StandbyRead) {
			reads = append(reads, stamped{l.Collector.Since(time.Now()), r.Newest, r.Err})
		})
	}, func(e *history.Event) {
		if e.Outcome == history.Acked {
			acks = append(acks, stamped{at: e.At, id: e.ID})
		}
	})
	if err != nil {
		return nil, err
	}
	return []result.Cell{judgeReads(reads, acks, metrics)}, nil
}

// judgeReads takes a read's staleness to be the age of the oldest acknowledged write that it missed.
func judgeReads(reads, acks []stamped, m map[string]float64) result.Cell {
	cell := result.Cell{Verdict: result.Held, Metrics: m}
	busy, stale := 0, experiment.NewLatencies()
	for _, r := range reads {
		missed := sort.Search(len(acks), func(i int) bool { return acks[i].id > r.id })
		switch {
		case errors.Is(r.err, setup.ErrTransient):
			busy++
		case r.err != nil:
			cell.Verdict, cell.Why = result.Broken, "A read of the standby failed: "+r.err.Error()
		case missed < len(acks):
			stale.Add(r.at - acks[missed].at)
		default:
			stale.Add(0)
		}
	}
	m["reads"], m["reads_busy_pct"] = float64(len(reads)), 100*float64(busy)/float64(max(1, len(reads)))
	if stale.TotalCount() > 0 {
		m["staleness_p50_ms"], m["staleness_max_ms"] = stale.Millis(50), stale.Millis(100)
	}
	return cell
}
