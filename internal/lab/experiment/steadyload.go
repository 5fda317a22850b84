package experiment

import (
	"context"
	"errors"
	"io"
	"os"
	"path/filepath"
	"time"

	"github.com/HdrHistogram/hdrhistogram-go"

	"github.com/holdfast-db/holdfast/internal/lab/history"
	"github.com/holdfast-db/holdfast/internal/lab/setup"
)

// SteadyLoad runs the load without a fault while during runs. It then passes each outcome to
// visit, in order, and returns the setup's own metrics. The history is not kept.
func SteadyLoad(ctx context.Context, env Env, during func(*Load) error, visit func(*history.Event)) (map[string]float64, error) {
	l, err := startLoad(ctx, env, nil, false)
	if err != nil {
		return nil, err
	}
	metrics := map[string]float64{}
	err = during(l)
	if m, ok := env.System.(setup.Metered); ok && err == nil {
		metrics, err = m.Metrics(ctx)
	}
	if err := errors.Join(err, l.Stop(ctx)); err != nil {
		return nil, err
	}
	name := filepath.Join(env.Dir, HistoryFile(env.Key))
	err = eachOutcome(name, visit)
	return metrics, errors.Join(err, os.Remove(name))
}

func eachOutcome(name string, visit func(*history.Event)) error {
	h, err := history.Open(name)
	if err != nil {
		return err
	}
	defer func() { _ = h.Close() }()
	var e history.Event
	for {
		switch err := h.Next(&e); {
		case errors.Is(err, io.EOF):
			return nil
		case err != nil:
			return err
		case e.Kind == history.KindOutcome:
			visit(&e)
		}
	}
}

// Latencies is a distribution of durations from 1 µs to an hour.
type Latencies struct{ *hdrhistogram.Histogram }

// NewLatencies returns an empty distribution.
func NewLatencies() Latencies { return Latencies{hdrhistogram.New(1, time.Hour.Microseconds(), 3)} }

// Add records d, limited to the range.
func (l Latencies) Add(d time.Duration) { _ = l.RecordValue(max(1, min(d, time.Hour).Microseconds())) }

// Millis returns a percentile.
func (l Latencies) Millis(percentile float64) float64 {
	return float64(l.ValueAtQuantile(percentile)) / 1000
}

// Text encodes the distribution for result.Cell.
func (l Latencies) Text() (string, error) {
	out, err := l.Encode(hdrhistogram.V2CompressedEncodingCookieBase)
	return string(out), err
}
