package sqlite

import (
	"context"
	"fmt"
	"path"
	"time"

	"github.com/holdfast-db/holdfast/internal/lab/result"
	"github.com/holdfast-db/holdfast/internal/lab/setup"
)

// standIn is the application of `holdfast sqlite run`. It only shows when holdfast starts it.
const standIn = `: > "$LAB_SERVING"; exec sleep 100000`

func automaticKind() setup.Kind {
	k := replicatedKind("holdfast-sqlite-auto", "sqlite-full with `holdfast sqlite run` on two hosts, which fail over by themselves", 250*time.Millisecond,
		func() setup.System {
			return automatic{withStandby{newReplicated(func(r *replicated) tool { return runTool{holdfast{r}} }, true)}}
		})
	// The lab's writer does not run under --exec, so a bucket outage would not stop it as it stops an application.
	k.Faults, k.Heals = []setup.Fault{setup.HostPower, setup.HostLost, setup.SiteLost}, 8*time.Second
	return k
}

// runTool runs the same command in both roles.
type runTool struct{ holdfast }

func servingFile(n *node) string { return path.Join(n.Host.RunDir(), "sqlite-serving") }

func (t runTool) replicate(ctx context.Context, n *node) error {
	if _, err := setup.Shell(ctx, n.Host, `rm -f "$1"`, servingFile(n)); err != nil {
		return err
	}
	cmd := t.command(n, "run", n.Path, t.r.url(), "--interval", t.r.tuning.Interval.String(), "--exec", standIn)
	cmd.Env = append(cmd.Env, "LAB_SERVING="+servingFile(n))
	return n.start(ctx, cmd)
}

func (t runTool) follow(ctx context.Context, n *node) error { return t.replicate(ctx, n) }

// automatic is a replicated setup whose recovery the lab only watches.
type automatic struct{ withStandby }

func (a automatic) Recover(ctx context.Context) (setup.Recovery, error) {
	a.primary.proc = nil
	began := time.Now()
	ctx, cancel := a.within(ctx)
	defer cancel()
	err := setup.Until(ctx, "the standby has started the application", func() (bool, error) {
		_, err := a.spare.Host.Get(ctx, servingFile(a.spare))
		return err == nil, a.spare.exited()
	})
	if err != nil {
		return setup.Recovery{}, fmt.Errorf("%w: %w", setup.ErrNoStart, err)
	}
	now := time.Now()
	a.primary, a.spare = a.spare, a.primary
	return setup.Recovery{
		How: "the standby took over by itself when the primary's lease had ended", Promoted: now, Done: now,
		Metrics: map[string]float64{"promotion_ms": millis(now.Sub(began)), "standby_ready_ms": millis(a.standbyReady)},
		Events:  []setup.Event{{Kind: result.EventPromoted, What: "the standby started the application", At: now}},
	}, nil
}

// Rejoin starts the same command on whatever the former primary's disk still holds.
func (a automatic) Rejoin(ctx context.Context) (setup.Recovery, error) {
	if err := setup.PowerOn(ctx, a.spare.Host); err != nil {
		return setup.Recovery{}, err
	}
	if _, err := setup.Shell(ctx, a.spare.Host, `mkdir -p "$1"`, path.Dir(a.spare.Path)); err != nil {
		return setup.Recovery{}, err
	}
	if err := a.spare.equip(ctx, a.s3); err != nil {
		return setup.Recovery{}, err
	}
	err := a.awaitReplica(ctx)
	if err == nil {
		err = a.startStandby(ctx)
	}
	if err != nil {
		return setup.Recovery{}, fmt.Errorf("%w: %w", setup.ErrNotWhole, err)
	}
	return setup.Recovery{How: "the former primary was powered on and rejoined as a standby", Done: time.Now()}, nil
}
