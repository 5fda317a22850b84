package sqlite

import (
	"context"
	"crypto/rand"
	"fmt"
	"net"
	"path"
	"time"

	"github.com/holdfast-db/holdfast/internal/lab/result"
	"github.com/holdfast-db/holdfast/internal/lab/setup"
	"github.com/holdfast-db/holdfast/internal/sys/timemath"
)

// standIn is the application of `holdfast sqlite run`. It only shows when holdfast starts it.
const standIn = `: > "$LAB_SERVING"; exec sleep 100000`

const (
	listenPort = "7481"
	asyncFlag  = "--async"
)

func automaticKind() setup.Kind {
	return runKind("holdfast-sqlite-auto", "sqlite-full with `holdfast sqlite run --async` on two hosts, which fail over by themselves", func() setup.System { return newAsynchronous() })
}

func runKind(name, about string, system func() setup.System) setup.Kind {
	k := replicatedKind(name, about, 250*time.Millisecond, system)
	// Unless the writer runs under --exec, a bucket outage would not stop it as it stops an application.
	k.Faults, k.Heals = []setup.Fault{setup.HostPower, setup.HostLost, setup.SiteLost}, 8*time.Second
	return k
}

// runTool runs the same command in both roles.
type runTool struct {
	holdfast
	token       string // of --listen
	application string // the command of --exec, which creates $LAB_SERVING
	flags       []string
}

func servingFile(n *node) string   { return path.Join(n.Host.RunDir(), "sqlite-serving") }
func listenAddress(n *node) string { return net.JoinHostPort(n.Host.Addr(), listenPort) }

func (t runTool) replicate(ctx context.Context, n *node) error {
	if _, err := setup.Shell(ctx, n.Host, `rm -f "$1"`, servingFile(n)); err != nil {
		return err
	}
	tokenFile := path.Join(n.Host.RunDir(), "sqlite-token")
	if err := n.Host.Put(ctx, tokenFile, []byte(t.token), 0o600); err != nil {
		return err
	}
	cmd := t.command(n, "run", n.Path, t.r.url(), "--interval", t.r.tuning.Interval.String(), "--exec", t.application,
		"--listen", listenAddress(n), "--token-file", tokenFile)
	cmd.Args = append(cmd.Args, t.flags...)
	cmd.Env = append(cmd.Env, "LAB_SERVING="+servingFile(n))
	return n.start(ctx, cmd)
}

// follow returns when the standby would take over. Until then, the primary may hold the long lease of a single host.
func (t runTool) follow(ctx context.Context, n *node) error {
	if n.proc == nil { // a partitioned primary still runs, and becomes a standby by itself
		if err := t.replicate(ctx, n); err != nil {
			return err
		}
	}
	api := setup.API{Host: n.Host, Addr: listenAddress(n)}
	return t.r.await(ctx, "the standby is healthy", func(ctx context.Context) (bool, error) {
		err := api.Get(ctx, "/health")
		return err == nil, err
	})
}

// automatic is a replicated setup whose recovery the lab only watches.
type automatic struct {
	withStandby
	token string
}

func newAutomatic(application string, flags ...string) automatic {
	token := rand.Text()
	newTool := func(r *replicated) tool { return runTool{holdfast{r}, token, application, flags} }
	return automatic{withStandby{newReplicated(newTool, true)}, token}
}

// newAsynchronous returns the setup for a writer that the lab starts, and whose commits so wait for no standby.
func newAsynchronous() automatic { return newAutomatic(standIn, asyncFlag) }

func (a automatic) awaitApplication(ctx context.Context, n *node) error {
	ctx, cancel := a.within(ctx)
	defer cancel()
	err := setup.Until(ctx, n.Host.Name()+" has started the application", func() (bool, error) {
		_, err := n.Host.Get(ctx, servingFile(n))
		return err == nil, n.exited()
	})
	if err != nil {
		return fmt.Errorf("%w: %w", setup.ErrNoStart, err)
	}
	return nil
}

// hostHealth is a part of the reply of /health.
type hostHealth struct {
	Role        string                  `json:"role"`
	Ready       bool                    `json:"failover_ready"`
	Synchronous bool                    `json:"synchronous"`
	Alarms      []struct{ Name string } `json:"alarms"`
}

func (a automatic) api(n *node) setup.API {
	return setup.API{Host: n.Host, Addr: listenAddress(n), Token: a.token}
}

// leadAlone starts the primary after the loss of both hosts. It cannot prove that it has every commit, so the lab consents.
func (a automatic) leadAlone(ctx context.Context) error {
	a.spare.proc = nil
	if err := a.tool.replicate(ctx, a.primary); err != nil {
		return err
	}
	err := a.await(ctx, "the new host is the primary", func(ctx context.Context) (bool, error) {
		var health hostHealth
		err := a.api(a.primary).GetJSON(ctx, "/health", &health)
		leads := health.Role == "primary"
		if !leads && len(health.Alarms) > 0 { // it asks for a person
			_, err = a.tool.promote(ctx, a.primary)
		}
		return leads, err
	})
	if err != nil {
		return fmt.Errorf("%w: %w", setup.ErrNoStart, err)
	}
	return nil
}

func (a automatic) Recover(ctx context.Context) (setup.Recovery, error) {
	a.primary.proc = nil
	return a.TakeOver(ctx)
}

// TakeOver implements setup.Promoter.
func (a automatic) TakeOver(ctx context.Context) (setup.Recovery, error) {
	began := time.Now()
	if err := a.awaitApplication(ctx, a.spare); err != nil {
		return setup.Recovery{}, err
	}
	now := time.Now()
	a.primary, a.spare = a.spare, a.primary
	return setup.Recovery{
		How: "the standby took over by itself when the primary's lease had ended", Promoted: now, Done: now,
		Metrics: map[string]float64{"promotion_ms": timemath.Millis(now.Sub(began)), "standby_ready_ms": timemath.Millis(a.standbyReady)},
		Events:  []setup.Event{{Kind: result.EventPromoted, What: "the standby started the application", At: now}},
	}, nil
}

// Rejoin starts the same command on whatever the former primary's disk still holds, unless it still runs.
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
	return setup.Recovery{How: "the former primary rejoined as a standby", Done: time.Now()}, nil
}
