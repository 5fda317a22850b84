package kubernetes

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os/exec"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/holdfast-db/holdfast/internal/infra/kube"
)

const powerTimeout = 5 * time.Minute

type powerSwitch interface {
	Off(ctx context.Context) error
	On(ctx context.Context) error
}

func (p *provider) powerSwitch(n nodeObject) (powerSwitch, error) {
	switch {
	case !p.hasPower():
		return nil, errors.New("power control is not configured; pass the run's place file with --place, or start the node by hand")
	case p.config.Power == "":
		return commandSwitch{n.Name, p.config.PowerOff, p.config.PowerOn}, nil
	}
	digits, ok := strings.CutPrefix(n.Spec.ProviderID, "hcloud://")
	id, err := strconv.ParseInt(digits, 10, 64)
	if !ok || err != nil {
		return nil, fmt.Errorf("node %s has the provider ID %q, which names no Hetzner Cloud server; use power_off and power_on instead", n.Name, n.Spec.ProviderID)
	}
	return p.hetzner.Power(id), nil
}

var namesNode = regexp.MustCompile(`\$\{?NODE\b`).MatchString

type commandSwitch struct{ node, off, on string }

func (c commandSwitch) Off(ctx context.Context) error { return c.run(ctx, "power_off", c.off) }
func (c commandSwitch) On(ctx context.Context) error  { return c.run(ctx, "power_on", c.on) }

// run names the key in its errors, because the command may contain a password.
func (c commandSwitch) run(ctx context.Context, key, script string) error {
	cmd := exec.CommandContext(ctx, "/bin/sh", "-c", script)
	cmd.Env = append(cmd.Environ(), "NODE="+c.node)
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true} // out of reach of Ctrl-C
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
	cmd.WaitDelay = time.Second
	if out, err := cmd.CombinedOutput(); err != nil && !errors.Is(err, exec.ErrWaitDelay) {
		return fmt.Errorf("%s: %w: %s", key, err, bytes.TrimSpace(out))
	}
	return nil
}

// powerOff cuts one node. A call that has begun is completed, so that it cannot
// take effect after the cleanup's power-on.
func (l *launcher) powerOff(ctx context.Context, name string) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), powerTimeout)
	defer cancel()
	all, err := kube.List[nodeObject](ctx, l.api.Resource(nodes), "")
	if err != nil {
		return err
	}
	i := slices.IndexFunc(all, func(n nodeObject) bool { return n.Name == name })
	switch {
	case i < 0 || !slices.Contains(l.handoff.Disposable, name) || !l.isDisposable(all[i], all):
		return fmt.Errorf("node %s is not disposable", name)
	case l.off != nil:
		return fmt.Errorf("node %s is still off; the lab cuts one node at a time", l.off.Name)
	}
	power, err := l.powerSwitch(all[i])
	if err != nil {
		return err
	}
	if err := l.annotate(ctx, offAnnotation, name); err != nil {
		return err
	}
	l.off = &all[i] // even a failed call may have cut the power
	return power.Off(ctx)
}

// powerOn starts the node that is off, if any. It works without the API server.
func (l *launcher) powerOn(ctx context.Context) error {
	if l.off == nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), powerTimeout)
	defer cancel()
	power, err := l.powerSwitch(*l.off)
	if err == nil {
		err = power.On(ctx)
	}
	// The cut may have failed, and some tools refuse to start a running server.
	if err != nil && !l.renewsLease(ctx, l.off.Name) {
		return fmt.Errorf("power on node %s: %w", l.off.Name, err)
	}
	l.off = nil
	return l.annotate(ctx, offAnnotation, "")
}

// renewsLease reports whether the node's kubelet is alive. The Ready condition
// stays true for most of a minute after a power cut; the lease changes every 10 s.
func (p *provider) renewsLease(ctx context.Context, node string) bool {
	changed, err := changesWithin(ctx, p.api.Resource(leases).Namespace("kube-node-lease"), node, 15*time.Second)
	return err == nil && changed
}
