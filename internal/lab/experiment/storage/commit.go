package storage

import (
	"context"
	"fmt"
	"time"

	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/lab/experiment"
	"github.com/holdfast-db/holdfast/internal/lab/history"
	"github.com/holdfast-db/holdfast/internal/lab/result"
	"github.com/holdfast-db/holdfast/internal/lab/setup"
)

const (
	loadSeconds = 20
	warmUp      = time.Second
	prepareTime = 3 * time.Second
	driverTool  = "holdfast's write driver"
)

// Commit extends the commit experiment of Postgres to the other engines. They are
// measured with the write driver, one row per transaction.
type Commit struct{ experiment.Experiment }

func (Commit) About() string { return "measure commit latency and throughput (Postgres: with pgbench)" }

func (c Commit) Keys() []string {
	return append(c.Experiment.Keys(), "interval_ms", "size_mb", "bucket_ms")
}

func (c Commit) Groups(spec config.Experiment, on setup.Kind) (groups []experiment.Params) {
	if on.Engine == setup.Postgres {
		return c.Experiment.Groups(spec, on)
	}
	if spec.Script != "" {
		return nil
	}
	for _, clients := range spec.Clients {
		p := experiment.Params{"clients": clients, "seconds": experiment.OrDefault(spec.Seconds, loadSeconds), "tool": driverTool}
		if spec.Rate > 0 {
			p["rate"] = spec.Rate
		}
		groups = append(groups, p)
	}
	return experiment.Tuned(spec, on, groups)
}

func (c Commit) Estimate(spec config.Experiment, p experiment.Params) time.Duration {
	if p["tool"] != driverTool {
		return c.Experiment.Estimate(spec, p)
	}
	return prepareTime + p.TuningTime() + loadTime(spec)
}

func loadTime(spec config.Experiment) time.Duration {
	return experiment.Seconds(experiment.OrDefault(spec.Seconds, loadSeconds))
}

func (c Commit) Run(ctx context.Context, env experiment.Env) ([]result.Cell, error) {
	if env.Params["tool"] != driverTool {
		return c.Experiment.Run(ctx, env)
	}
	env.Spec.Writers = env.Params["clients"].(int)
	w := newCommitWindow(loadTime(env.Spec))
	metrics, err := experiment.SteadyLoad(ctx, env, func(l *experiment.Load) error {
		w.from = l.Collector.Since(time.Now()) + warmUp
		return l.Run(ctx, warmUp+w.length)
	}, w.add)
	if err != nil {
		return nil, err
	}
	cell, err := w.cell(metrics)
	return []result.Cell{cell}, err
}

// commitWindow collects the writes that ended after the warm-up.
type commitWindow struct {
	from, length time.Duration
	acked        experiment.Latencies
	failed       int
	series       []result.Second
}

func newCommitWindow(length time.Duration) *commitWindow {
	w := &commitWindow{length: length, acked: experiment.NewLatencies()}
	for t := time.Duration(0); t < length; t += time.Second {
		w.series = append(w.series, result.Second{T: t.Seconds()})
	}
	return w
}

func (w *commitWindow) add(e *history.Event) {
	at := e.At - w.from
	if at < 0 || at >= w.length {
		return
	}
	switch second := &w.series[at/time.Second]; e.Outcome {
	case history.Acked:
		second.Acked++
		w.acked.Add(e.Latency)
		return
	case history.Refused:
		second.Refused++
	default:
		second.Unknown++
	}
	w.failed++
}

func (w *commitWindow) cell(m map[string]float64) (c result.Cell, err error) {
	c = result.Cell{Verdict: result.Held, Metrics: m, Series: w.series}
	if w.acked.TotalCount() == 0 {
		c.Verdict, c.Why = result.Invalid, fmt.Sprintf("no write was acknowledged, and %d failed", w.failed)
		return c, nil
	}
	m["tps"], m["failed"] = float64(w.acked.TotalCount())/w.length.Seconds(), float64(w.failed)
	m["latency_mean_ms"] = w.acked.Mean() / 1000
	m["latency_p50_ms"], m["latency_p99_ms"], m["latency_p999_ms"] = w.acked.Millis(50), w.acked.Millis(99), w.acked.Millis(99.9)
	c.Histogram, err = w.acked.Text()
	return c, err
}
