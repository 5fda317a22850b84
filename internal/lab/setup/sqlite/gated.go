package sqlite

import (
	"context"
	"errors"
	"fmt"
	"path"
	"time"

	sqlitedriver "github.com/holdfast-db/holdfast/internal/lab/driver/sqlite"
	"github.com/holdfast-db/holdfast/internal/lab/place"
	"github.com/holdfast-db/holdfast/internal/lab/result"
	"github.com/holdfast-db/holdfast/internal/lab/setup"
	"github.com/holdfast-db/holdfast/internal/sys/timemath"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

const (
	// takeoverDeadline is how long the lab waits for the standby before it powers the former primary on. It is not yet scaled.
	takeoverDeadline = 20 * time.Second
	// betweenBoots lets the first host that returns from a power cut of both act alone.
	betweenBoots = 2 * time.Second
)

func gatedKind(name, about, synchronous string, flags ...string) setup.Kind {
	k := runKind(name, about, func() setup.System { return newGated(synchronous, flags) })
	k.Standbys, k.Heals = 1, 3*time.Second
	k.Faults = []setup.Fault{
		setup.HostPower, setup.HostLost, setup.StandbyPower, setup.AllPower, setup.SiteLost, setup.BucketOutage,
		setup.Partition, setup.PartitionTakeover, setup.BucketPartition, setup.Freeze, setup.FreezeTakeover,
	}
	return k
}

// ungatedKind is the negative control of holdfast-sqlite-standby.
func ungatedKind() setup.Kind {
	k := gatedKind("holdfast-sqlite-nowait", "negative control: holdfast-sqlite-standby with --async", sqlitedriver.Full, asyncFlag)
	k.Faults, k.Control = []setup.Fault{setup.HostPower, setup.HostLost, setup.PartitionTakeover}, true
	return k
}

// gated is `holdfast sqlite run` with the writer as its application, so each commit waits for the standby.
type gated struct {
	automatic
	async bool
}

func newGated(synchronous string, flags []string) gated {
	a := newAutomatic(`exec holdfast lab-driver serve "$LAB_SERVING"`, flags...)
	a.synchronous = synchronous
	return gated{a, len(flags) > 0}
}

// Promise has no bound for the loss of both hosts, because no commit waits for the bucket.
func (gated) Promise(f setup.Fault) setup.Bound {
	if f == setup.SiteLost {
		return setup.Bound{Lose: result.LoseUnbounded}
	}
	return setup.Bound{Lose: result.LoseNothing}
}

func (g gated) Standbys() []place.Host { return []place.Host{g.spare.Host} }

func (g gated) Endpoint() setup.Endpoint {
	e := g.primary.Endpoint()
	e.Application = servingFile(g.primary)
	return e
}

func (g gated) Prepare(ctx context.Context, table string) error {
	if err := g.automatic.Prepare(ctx, table); err != nil {
		return err
	}
	return g.awaitReady(ctx)
}

// awaitReady waits until status would say "Failover: ready", which is when the promise applies.
func (g gated) awaitReady(ctx context.Context) error {
	return g.await(ctx, "commits wait for the standby", func(ctx context.Context) (bool, error) {
		for _, n := range []*node{g.primary, g.spare} {
			var health hostHealth
			if err := g.api(n).GetJSON(ctx, "/health", &health); err != nil {
				return false, err
			}
			if !health.Ready || health.Synchronous == g.async {
				return false, fmt.Errorf("%s reports %+v", n.Host.Name(), health)
			}
		}
		err := g.serves(ctx, g.primary)
		return err == nil, err
	})
}

// serves fails unless n is the primary and its application listens.
func (g gated) serves(ctx context.Context, n *node) error {
	conn, err := n.Host.Dial(ctx, "unix", servingFile(n))
	if err != nil {
		return err
	}
	return errors.Join(conn.Close(), g.api(n).Get(ctx, "/primary"))
}

// awaitPrimary waits until one of the nodes serves, and records it as the primary.
func (g gated) awaitPrimary(ctx context.Context, nodes ...*node) (setup.Recovery, error) {
	ctx, cancel := g.within(ctx)
	defer cancel()
	var serving *node
	err := setup.Until(ctx, "a host runs the application", func() (_ bool, err error) {
		for _, serving = range nodes {
			if err = g.serves(ctx, serving); err == nil {
				return true, nil
			}
		}
		return false, errors.Join(err, g.primary.exited(), g.spare.exited())
	})
	if err != nil {
		return setup.Recovery{}, fmt.Errorf("%w: %w", setup.ErrNoStart, err)
	}
	rec := setup.Recovery{How: "the primary kept its role", Done: time.Now()}
	if serving == g.spare {
		g.primary, g.spare = g.spare, g.primary
		rec.How, rec.Promoted = "the standby took over by itself", rec.Done
		rec.Events = []setup.Event{{Kind: result.EventPromoted, What: "the standby started the application", At: rec.Done}}
	}
	return rec, nil
}

// Settle implements setup.Healing.
func (g gated) Settle(ctx context.Context, _ time.Time) (setup.Recovery, error) {
	return g.awaitPrimary(ctx, g.spare, g.primary)
}

// TakeOver implements setup.Promoter.
func (g gated) TakeOver(ctx context.Context) (setup.Recovery, error) {
	ctx, cancel := g.env.Within(ctx, takeoverDeadline)
	defer cancel()
	began := time.Now()
	rec, err := g.awaitPrimary(ctx, g.spare)
	if err != nil {
		return rec, fmt.Errorf("%w: %s", setup.ErrNotTaken, err.Error())
	}
	rec.Metrics = map[string]float64{"promotion_ms": timemath.Millis(rec.Done.Sub(began))}
	return rec, nil
}

// Recover powers the former primary on if the standby does not take over. One that was given up before the cut must not.
func (g gated) Recover(ctx context.Context) (setup.Recovery, error) {
	g.primary.proc = nil
	rec, err := g.TakeOver(ctx)
	if err == nil || ctx.Err() != nil {
		return rec, err
	}
	g.env.Trace("%v", err)
	rec, err = g.RecoverAll(ctx, []place.Host{g.primary.Host})
	rec.How, rec.Operator = "the standby did not take over, so the former primary was powered on", true
	rec.Metrics = map[string]float64{"not_taken_over": 1}
	return rec, err
}

// RecoverAll implements setup.ColdStarter.
func (g gated) RecoverAll(ctx context.Context, order []place.Host) (setup.Recovery, error) {
	for i, h := range order {
		if i > 0 {
			wait.Sleep(ctx, betweenBoots)
		}
		if err := g.boot(ctx, h); err != nil {
			return setup.Recovery{}, err
		}
	}
	return g.awaitPrimary(ctx, g.spare, g.primary)
}

func (g gated) nodeOn(h place.Host) *node {
	if h == g.primary.Host {
		return g.primary
	}
	return g.spare
}

// boot powers h on, if it is off, and starts holdfast on whatever its disk still holds.
func (g gated) boot(ctx context.Context, h place.Host) error {
	if setup.Powered(h) {
		return nil
	}
	n := g.nodeOn(h)
	if err := setup.PowerOn(ctx, h); err != nil {
		return err
	}
	if _, err := setup.Shell(ctx, h, `mkdir -p "$1"`, path.Dir(n.Path)); err != nil {
		return err
	}
	if err := n.equip(ctx, g.s3); err != nil {
		return err
	}
	return g.tool.replicate(ctx, n)
}

// Return implements setup.Returner.
func (g gated) Return(ctx context.Context, h place.Host) (setup.Recovery, error) {
	if err := g.boot(ctx, h); err != nil {
		return setup.Recovery{}, err
	}
	if err := g.awaitReady(ctx); err != nil {
		return setup.Recovery{}, fmt.Errorf("%w: %w", setup.ErrNotWhole, err)
	}
	return setup.Recovery{How: "the other host rejoined as the standby", Done: time.Now()}, nil
}

func (g gated) Rejoin(ctx context.Context) (setup.Recovery, error) {
	return g.Return(ctx, g.spare.Host)
}

// Restore uses the standby's host, with an empty directory. If both hosts were lost, it also starts the application there.
func (g gated) Restore(ctx context.Context) (time.Duration, error) {
	if setup.Powered(g.primary.Host) {
		return g.replicated.Restore(ctx)
	}
	g.spare.proc = nil
	if err := setup.PowerOn(ctx, g.spare.Host); err != nil {
		return 0, err
	}
	took, err := g.replicated.Restore(ctx)
	if err != nil {
		return took, err
	}
	if err := g.leadAlone(ctx); err != nil {
		return took, err
	}
	_, err = g.awaitPrimary(ctx, g.primary)
	return took, err
}

// SurvivorsOn implements setup.MemberReader.
func (g gated) SurvivorsOn(ctx context.Context, h place.Host, table string, sink func(setup.Scan, uint64)) error {
	if h == g.spare.Host {
		if err := g.awaitStandby(ctx); err != nil {
			return fmt.Errorf("%w: %w", setup.ErrNoStart, err)
		}
	}
	return g.nodeOn(h).Survivors(ctx, table, sink)
}
