package fault

import (
	"context"
	"errors"
	"time"

	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/lab/experiment"
	"github.com/holdfast-db/holdfast/internal/lab/place"
	"github.com/holdfast-db/holdfast/internal/lab/result"
	"github.com/holdfast-db/holdfast/internal/lab/setup"
)

const (
	lagPoll         = 200 * time.Millisecond
	catchUpDeadline = 5 * time.Minute
)

// bucketOutage drops all packets between the cluster and its bucket for a while.
func bucketOutage() drill {
	return drill{
		name: result.BucketOutage, about: "make the bucket unreachable, then check that the archive catches up without a gap",
		keys: []string{"hold"}, requires: []place.Capability{place.CanPartition},
		groups: func(spec config.Experiment, on setup.Kind) []experiment.Params {
			groups := archiveGroups(spec, on)
			for _, p := range groups {
				p["hold_s"] = spec.Hold
			}
			return groups
		},
		faultSeconds: func(p experiment.Params) float64 {
			hold, _ := result.Number(p["hold_s"])
			return experiment.ArchiveDeploySeconds + hold
		},
		fault: func(experiment.Params) setup.Fault { return setup.BucketOutage }, archive: true, silent: true,
		inject: injectBucketOutage, rejoin: restoreAfterOutage,
	}
}

// lagMeter finds the highest age of WAL that was not archived.
type lagMeter struct {
	waiting []walSample // oldest first
	max     time.Duration
}

type walSample struct {
	at  time.Time
	lsn setup.Position
}

// observe records how far WAL is written and archived. The result errs high by at most one poll.
func (m *lagMeter) observe(now time.Time, written, archived setup.Position) {
	m.waiting = append(m.waiting, walSample{now, written})
	m.max = max(m.max, now.Sub(m.waiting[0].at))
	for len(m.waiting) > 0 && m.waiting[0].lsn <= archived {
		m.waiting = m.waiting[1:]
	}
}

func (m *lagMeter) poll(ctx context.Context, a setup.Archiving) (archived setup.Position, err error) {
	written, err := a.Written(ctx)
	if err != nil {
		return 0, err
	}
	archived, err = a.Archived(ctx)
	m.observe(time.Now(), written, archived)
	return archived, err
}

func injectBucketOutage(ctx context.Context, t *trial) (recoveryStep, error) {
	a, err := experiment.As[setup.Archiving](t.env)
	if err != nil {
		return nil, err
	}
	if err := setup.AwaitArchive(ctx, a); err != nil { // every tool starts without a backlog
		return nil, err
	}
	began := time.Now()
	for _, h := range t.env.Hosts() {
		if err := inBothDirections(a.ArchiveEnv().Bucket, h, func(p place.Partitioner, to place.Host) error { return p.Cut(ctx, to) }); err != nil {
			return nil, err
		}
	}
	t.markInjected(began, time.Now())
	var lag lagMeter
	for end := began.Add(t.seconds("hold_s")); time.Now().Before(end); {
		if _, err := lag.poll(ctx, a); err != nil {
			return nil, err
		}
		if err := t.load.Run(ctx, min(time.Second, time.Until(end))); err != nil {
			return nil, err
		}
	}
	if err := healPartitions(ctx, a.ArchiveEnv().Bucket, t.env.Hosts()...); err != nil {
		return nil, err
	}
	t.current().until = time.Now()
	t.addEvent("the bucket is unreachable", began, t.current().until)
	return t.thenAwaitWrites(func(ctx context.Context) error {
		if err := awaitCatchUp(ctx, t, a, &lag); err != nil {
			return err
		}
		t.metrics["lag_max_ms"] = experiment.Millis(lag.max)
		return nil
	}), nil
}

// awaitCatchUp waits until the archive has the WAL of the outage. A timeout is a result.
func awaitCatchUp(ctx context.Context, t *trial, a setup.Archiving, lag *lagMeter) error {
	healed := t.current().until
	want, err := a.RequestArchive(ctx)
	if err != nil {
		return err
	}
	for time.Since(healed) < t.env.Timeout(catchUpDeadline) {
		if archived, err := lag.poll(ctx, a); err != nil {
			return err
		} else if archived >= want {
			t.metrics["catch_up_ms"] = experiment.Millis(time.Since(healed))
			t.addEvent("the archive catches up", healed, time.Now())
			return nil
		}
		if err := t.load.Run(ctx, lagPoll); err != nil {
			return err
		}
	}
	t.metrics["not_caught_up"] = 1
	return nil
}

// restoreAfterOutage makes the second read use a restored server, so that a gap in the archive counts as loss.
func restoreAfterOutage(ctx context.Context, t *trial) (secondRead, error) {
	a, err := experiment.As[setup.Archiving](t.env)
	if err == nil && t.metrics["not_caught_up"] == 0 {
		err = setup.AwaitArchive(ctx, a)
	}
	if err != nil {
		return secondRead{}, err
	}
	_, err = a.Restore(ctx)
	if errors.Is(err, setup.ErrDataUnreadable) || setupTimedOut(ctx, err, setup.ErrNoStart) {
		t.env.Trace("%v", err)
		err = nil // the read reports it
	}
	return secondRead{enabled: true}, err
}
