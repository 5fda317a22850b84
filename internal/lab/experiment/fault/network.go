package fault

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/holdfast-db/holdfast/internal/lab/history"
	"github.com/holdfast-db/holdfast/internal/lab/place"
)

// lagStandbys partitions the standbys from the primary and runs the load for lag.
// The caller heals the partition. If lag is 0, it does nothing and began is zero.
func (t *trial) lagStandbys(ctx context.Context, lag time.Duration, primary place.Host, standbys ...place.Host) (began time.Time, err error) {
	if lag == 0 {
		return began, nil
	}
	began = time.Now()
	t.load.Collector.Mark(history.MarkFault)
	for _, s := range standbys {
		if err := inBothDirections(primary, s, func(p place.Partitioner, to place.Host) error { return p.Cut(ctx, to) }); err != nil {
			return began, fmt.Errorf("partition %s: %w", s.Name(), err)
		}
	}
	return began, t.load.Run(ctx, lag-time.Since(began))
}

func cutLink(ctx context.Context, ways any, primary, other place.Host) error {
	p, ok := primary.(place.Partitioner)
	o, ok2 := other.(place.Partitioner)
	if !ok || !ok2 {
		return errors.New("this place cannot partition hosts")
	}
	switch ways {
	case fromPrimary:
		return p.Cut(ctx, other)
	case toPrimary:
		return o.Cut(ctx, primary)
	}
	return errors.Join(p.Cut(ctx, other), o.Cut(ctx, primary))
}

// healPartitions restores the links between h and each of the others.
func healPartitions(ctx context.Context, h place.Host, others ...place.Host) error {
	for _, o := range others {
		if err := inBothDirections(h, o, func(p place.Partitioner, to place.Host) error { return p.Heal(ctx, to) }); err != nil {
			return fmt.Errorf("heal the partition of %s: %w", o.Name(), err)
		}
	}
	return nil
}

func inBothDirections(a, b place.Host, do func(place.Partitioner, place.Host) error) error {
	pa, ok := a.(place.Partitioner)
	pb, ok2 := b.(place.Partitioner)
	if !ok || !ok2 {
		return errors.New("this place cannot partition hosts")
	}
	return errors.Join(do(pa, b), do(pb, a))
}
