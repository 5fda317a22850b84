package fault

import (
	"context"
	"fmt"
	"time"

	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/lab/experiment"
	"github.com/holdfast-db/holdfast/internal/lab/place"
	"github.com/holdfast-db/holdfast/internal/lab/setup"
)

// The directions of a partition.
const (
	bothWays    = "both"
	fromPrimary = "from-primary" // packets from the primary are dropped
	toPrimary   = "to-primary"   // packets to the primary are dropped
)

// partition isolates the primary from its standbys for hold_s. If a standby is promoted meanwhile,
// or there is none, the primary is also isolated from the client host, and a second driver
// on its own host keeps writing to it.
func partition() drill {
	return drill{
		name: "partition", about: "partition the primary in one or both directions, with or without a failover",
		keys: []string{"hold", "ways", "promote", "targets"}, requires: []place.Capability{place.CanPartition},
		groups: partitionGroups, faultSeconds: holdSeconds,
		fault: func(p experiment.Params) setup.Fault {
			if p["target"] == targetStandby {
				return setup.StandbyPartition
			}
			if p["target"] == targetBucket {
				return setup.BucketPartition
			}
			if p["promote"] == true {
				return setup.PartitionTakeover
			}
			return setup.Partition
		},
		silent:       true,
		secondDriver: func(p experiment.Params) bool { return p["drivers"] == 2 },
		inject:       injectPartition, rejoin: func(ctx context.Context, t *trial) (secondRead, error) {
			if t.failedHost != nil {
				return rereadFailedHost(ctx, t)
			}
			return rejoinFormerPrimary(ctx, t)
		},
	}
}

const (
	// targetStandby isolates one standby instead of the primary.
	targetStandby = "standby"
	// targetBucket cuts the primary off from the bucket alone.
	targetBucket = "bucket"
)

func partitionGroups(spec config.Experiment, on setup.Kind) []experiment.Params {
	var gs []experiment.Params
	for _, target := range spec.Targets {
		if target == targetStandby {
			if on.Standbys > 1 { // isolating the only standby would isolate the primary too
				gs = append(gs, experiment.Params{"hold_s": spec.Hold, "target": target, "drivers": 1})
			}
			continue
		}
		if target == targetBucket {
			if on.FailsOverThroughBucket() {
				gs = append(gs, experiment.Params{"hold_s": spec.Hold, "target": target, "drivers": 1})
			}
			continue
		}
		for _, w := range spec.Ways {
			for _, p := range promoteGroups(spec, on, experiment.Params{"ways": w}) {
				p["drivers"] = 1
				if on.Standbys == 0 || p["promote"] == true {
					p["drivers"] = 2
				}
				gs = append(gs, p)
			}
		}
	}
	return gs
}

// partitionStandby isolates the first standby, which is a synchronous one if there is any.
func (t *trial) partitionStandby(ctx context.Context) (recoveryStep, error) {
	standbys := t.cluster.Standbys()
	off, others := standbys[0], append([]place.Host{t.cluster.Primary()}, standbys[1:]...)
	began := time.Now()
	for _, o := range others {
		if err := cutLink(ctx, bothWays, off, o); err != nil {
			return nil, fmt.Errorf("partition %s from %s: %w", off.Name(), o.Name(), err)
		}
	}
	t.markInjected(began, time.Now())
	t.failedHost = off
	return t.holdFault(ctx, "a standby is partitioned", func() error { return healPartitions(ctx, off, others...) })
}

func injectPartition(ctx context.Context, t *trial) (recoveryStep, error) {
	if t.env.Params["target"] == targetStandby {
		return t.partitionStandby(ctx)
	}
	primary := t.cluster.Primary()
	others, err := t.partitionPeers()
	if err != nil {
		return nil, err
	}
	began := time.Now()
	for _, o := range others {
		if err := cutLink(ctx, t.env.Params["ways"], primary, o); err != nil {
			return nil, fmt.Errorf("partition %s from %s: %w", primary.Name(), o.Name(), err)
		}
	}
	t.markInjected(began, time.Now())
	return t.holdFault(ctx, "the primary is partitioned", func() error { return healPartitions(ctx, primary, others...) })
}

// partitionPeers returns the hosts that a partition cuts the primary off from.
func (t *trial) partitionPeers() ([]place.Host, error) {
	onlyBucket := t.env.Params["target"] == targetBucket
	needsBucketCut := t.env.Kind.FailsOverThroughBucket() && t.env.Params["promote"] == true
	if onlyBucket || needsBucketCut { // the client host stays reachable: the embedded driver reports to it
		a, err := experiment.As[setup.Archiving](t.env)
		if err != nil {
			return nil, err
		}
		if onlyBucket {
			return []place.Host{a.ArchiveEnv().Bucket}, nil
		}
		return []place.Host{a.ArchiveEnv().Bucket, a.ArchiveEnv().Spare}, nil
	}
	others := t.cluster.Standbys()
	if t.load.Beside() {
		others = append(others, t.env.Client)
	}
	return others, nil
}
