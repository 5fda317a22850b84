package deploy

import (
	"context"
	"fmt"
	"time"

	"github.com/holdfast-db/holdfast/internal/infra/remote"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
	"github.com/holdfast-db/holdfast/packaging"
)

const patchUnitPath = "/etc/systemd/system/" + packaging.PatchUnitName

// patchUnitSteps let a member's agent install minor releases. holdfast's package has the unit too.
func (d *Deployment) patchUnitSteps(n *node) []step {
	getsPackage := d.Package != "" && (n.found.version == "" || d.replacesProgram(n))
	if n.Witness || !n.found.Apt || n.found.patchUnit || getsPackage {
		return nil
	}
	return []step{n.write(patchUnitPath, packaging.PatchUnit)}
}

// holdPatching keeps the agents from installing a minor release until Close, and waits for the step that one may have begun.
// An agent announces a step before it looks for holds, so one of the two sees the other.
func (d *Deployment) holdPatching(ctx context.Context) error {
	for _, n := range d.nodes {
		d.held = append(d.held, n.ssh)
	}
	renew := func(ctx context.Context) error { return d.runOnHosts(ctx, "touch", packaging.DeployHold) }
	if err := renew(ctx); err != nil {
		return err
	}
	renewing, stop := context.WithCancel(ctx)
	stopped := make(chan struct{})
	go func() {
		defer close(stopped)
		for wait.Sleep(renewing, packaging.DeployHoldLasts/4) {
			_ = renew(renewing) // a host may be rebooting, and the hold of any other suffices
		}
	}()
	d.stopHolding = func() {
		stop()
		<-stopped
	}
	err := d.poll(ctx, d.Timeout, func(ctx context.Context) string {
		s, _ := d.status(ctx) // an agent that does not answer takes no step
		for _, m := range s.Members {
			if m.Packages != nil && m.Packages.Working {
				return m.Node + " to finish its step of a minor release"
			}
		}
		return ""
	})
	if err != nil {
		return fmt.Errorf("%w: it %w", ErrRefused, err)
	}
	return nil
}

// Close lets the agents install minor releases again.
func (d *Deployment) Close(ctx context.Context) {
	if d.stopHolding == nil {
		return
	}
	d.stopHolding()
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), 10*time.Second)
	defer cancel()
	_ = d.runOnHosts(ctx, "rm", "-f", packaging.DeployHold) // a hold also expires
}

func (d *Deployment) runOnHosts(ctx context.Context, args ...string) error {
	return remote.Each(d.held, func(_ int, h remote.Host) error {
		_, err := h.Run(ctx, args...)
		return err
	})
}

// patchingText says who installs minor releases. It is empty if the agents do not say.
func (s status) patchingText() string {
	const setting = "`holdfast config set holdfast.patch_window="
	switch {
	case s.Patching == nil:
		return ""
	case s.Patching.Window == "off":
		return "The cluster only tells of PostgreSQL's minor releases. To have them installed, run " + setting + "02:00-04:00`."
	case !s.Patching.SparesHost:
		return "The cluster cannot spare a host, so it only tells of PostgreSQL's minor releases. Install them with --upgrade."
	}
	return "The cluster installs PostgreSQL's minor releases by itself, daily at " + s.Patching.Window + ", with one switchover. To change that, run " + setting + "HH:MM-HH:MM`, or =off."
}
