package deploy

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/holdfast-db/holdfast/packaging"

	"github.com/holdfast-db/holdfast/internal/infra/remote"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// An upgrade stores no state. Each step follows from what a host has and runs, so a second run continues the first.

// settleWithin is how long a cluster that is not ready gets before an upgrade is refused.
const settleWithin = 20 * time.Second

// planUpgrade returns the steps of an upgrade. It refuses one that the cluster is not ready for.
func (d *Deployment) planUpgrade(ctx context.Context) (plan []string, err error) {
	if err := d.findUpdates(ctx); err != nil {
		return nil, fmt.Errorf("no host was changed:\n%w", err)
	}
	todo := d.outdated()
	if len(todo) == 0 {
		return nil, nil
	}
	s, err := d.awaitTurn(ctx, min(settleWithin, d.Timeout), todo)
	if err := s.checkVersions(); err != nil {
		return nil, err
	}
	if err != nil {
		return nil, fmt.Errorf("%w, and no host was changed: an upgrade needs a healthy cluster, and it %w. See `holdfast status` on a member", ErrRefused, err)
	}
	if !s.canFailOver() {
		d.warn("this cluster cannot fail over, so writes pause while a host is upgraded")
	}
	for _, n := range s.inUpgradeOrder(todo) {
		for _, st := range d.upgradeSteps(n, s) {
			plan = append(plan, n.Name+": "+st.what)
		}
		if unit := n.found.program.unitSum; unit != "" && !packaging.IsUneditedNodeUnit(unit) {
			d.warn("%s: %s was edited and is kept; move your changes to `systemctl edit %s`", n.Name, unitPath, n.unit())
		}
	}
	return plan, nil
}

// serverPackage returns the Debian package of the server that a node runs, or "".
func (n *node) serverPackage() string {
	major := n.major()
	if bin := n.bin(); n.found.packages[major] == "" || bin != "" && strings.TrimSuffix(bin, "/") != remote.PostgresBinDir(major) {
		return ""
	}
	return remote.PostgresPackage(major)
}

// findUpdates asks each member's apt for a newer minor release.
func (d *Deployment) findUpdates(ctx context.Context) error {
	err := remote.Each(d.nodes, func(_ int, n *node) (err error) {
		if name := n.serverPackage(); name != "" && n.found.started() {
			n.update, err = n.ssh.FindUpdate(ctx, name)
		}
		return err
	})
	for _, n := range d.nodes {
		if n.update.Doubt != "" {
			d.warn("%s: apt could not read all of its sources, so it may miss a newer PostgreSQL: %s", n.Name, n.update.Doubt)
		}
		if n.found.started() && !n.Witness && n.serverPackage() == "" {
			d.warn("%s: PostgreSQL is not from a Debian package; install its minor release yourself, and this command restarts it", n.Name)
		}
	}
	return err
}

// movesToPGDG reports whether an upgrade replaces the distribution's build of the server.
func (d *Deployment) movesToPGDG(n *node) bool {
	return d.PGDG && n.serverPackage() != "" && !n.hasPGDGServer()
}

// outdated returns the members that an upgrade changes or restarts.
func (d *Deployment) outdated() []*node {
	return slices.DeleteFunc(slices.Clone(d.nodes), func(n *node) bool { return !n.found.started() || len(d.hostSteps(n)) == 0 })
}

// upgradeSteps begin with a switchover on the primary, so that its host is upgraded as a standby.
func (d *Deployment) upgradeSteps(n *node, s status) []step {
	steps := d.hostSteps(n)
	if n.Name != s.Primary || !s.Open || !slices.ContainsFunc(s.Members, func(m api.Member) bool { return m.Promotable && m.Node != n.Name }) {
		return steps
	}
	return slices.Insert(steps, 0, step{"switch over", func(ctx context.Context) error { return d.switchOver(ctx, n) }})
}

func (d *Deployment) hostSteps(n *node) []step {
	steps := d.replaceProgramSteps(n)
	restartsAgent := len(steps) > 0 || !n.found.program.agentCurrent
	name := n.serverPackage()
	upgradeServer := func(ctx context.Context) error {
		return n.ssh.Upgrade(ctx, name, "postgresql-client-"+strconv.Itoa(n.major()))
	}
	switch {
	case d.movesToPGDG(n):
		steps = append(steps, step{addPGDG, n.ssh.AddPGDG}, step{"upgrade " + name + " to PGDG's build", func(ctx context.Context) error {
			if _, err := n.ssh.FindUpdate(ctx, name); err != nil {
				return err
			}
			return upgradeServer(ctx)
		}})
	case n.update.Version != "":
		steps = append(steps, step{"upgrade " + name + " to " + n.update.Version, upgradeServer})
	}
	if restartsAgent {
		steps = append(steps, step{"restart " + n.unit(), func(ctx context.Context) error { return d.restartAgent(ctx, n) }})
	}
	switch {
	case d.Reboot:
		steps = append(steps, step{"reboot", func(ctx context.Context) error { return d.reboot(ctx, n) }})
	case d.movesToPGDG(n) || n.update.Version != "" || n.found.program.oldPostgres:
		steps = append(steps, step{"restart Postgres", func(ctx context.Context) error {
			return d.command(ctx, n, "restart", "--rolling", "--only", n.Name, "--timeout", d.Timeout.String())
		}})
	}
	return steps
}

// upgrade takes one member at a time. It reads the roles again for each, because a failover may have changed them.
func (d *Deployment) upgrade(ctx context.Context) error {
	for todo := d.outdated(); len(todo) > 0; {
		s, err := d.awaitTurn(ctx, d.Timeout, todo)
		todo = s.inUpgradeOrder(todo)
		if err != nil {
			return stoppedAt(todo, fmt.Errorf("it %w", err))
		}
		if err := d.run(ctx, todo[0], d.upgradeSteps(todo[0], s)); err != nil {
			return stoppedAt(todo, err)
		}
		todo = todo[1:]
	}
	if err := d.inspect(ctx); err != nil {
		return err
	}
	for _, n := range d.nodes {
		for _, unit := range n.found.program.oldUnits {
			if slices.ContainsFunc(d.proxies, func(p *proxyHost) bool { return p.unit() == unit && p.found.BootID == n.found.BootID }) {
				continue // deployProxies restarts it
			}
			d.warn("%s: %s still runs the former holdfast; restart it when its sessions may end", n.Name, unit)
		}
	}
	return nil
}

func stoppedAt(todo []*node, cause error) error {
	text := ""
	for _, n := range todo[1:] {
		text += n.Name + " was not touched. "
	}
	return fmt.Errorf("the upgrade stopped at %s: %w\n%sSee `holdfast status`, and `journalctl -u %s` on %[1]s. Then run the command again, which continues here",
		todo[0].Name, cause, text, todo[0].unit())
}

// awaitTurn waits until the first of the nodes may be taken down. That one may be down already,
// so that a second run can repair what the first has left.
func (d *Deployment) awaitTurn(ctx context.Context, within time.Duration, todo []*node) (status, error) {
	return d.await(ctx, within, func(s status) string {
		first := s.inUpgradeOrder(todo)[0]
		if m, _ := s.member(first.Name); !m.Answers {
			return s.unhealthy(first.Name)
		}
		return s.unready()
	})
}

func (d *Deployment) awaitReady(ctx context.Context) error {
	if _, err := d.await(ctx, d.Timeout, status.unready); err != nil {
		return fmt.Errorf("it %w", err)
	}
	return nil
}

// await polls the status until pending returns "".
func (d *Deployment) await(ctx context.Context, within time.Duration, pending func(status) string) (s status, err error) {
	err = d.poll(ctx, within, func(ctx context.Context) string {
		now, err := d.status(ctx)
		if err != nil {
			return "an agent to answer"
		}
		s = now
		return pending(s)
	})
	return s, err
}

// poll repeats pending until it returns "", and reports each new answer. Its error has no subject.
func (d *Deployment) poll(ctx context.Context, within time.Duration, pending func(context.Context) string) error {
	limited, cancel := context.WithTimeout(ctx, within)
	defer cancel()
	waiting := "an answer"
	for pause := time.Second; ; pause = min(pause*5/4, 5*time.Second) {
		now := pending(limited)
		if now == "" {
			return nil
		}
		if now != waiting && limited.Err() == nil {
			waiting = now
			d.Progress("waiting for " + waiting)
		}
		if !wait.Sleep(limited, pause) {
			return cmp.Or(interrupted(ctx), fmt.Errorf("waited %s for %s", within, waiting))
		}
	}
}

func interrupted(ctx context.Context) error {
	if ctx.Err() == nil {
		return nil
	}
	return fmt.Errorf("was interrupted: %w", ctx.Err())
}

// command runs holdfast on a member, shows its warnings, and waits until the cluster is ready again.
func (d *Deployment) command(ctx context.Context, n *node, args ...string) error {
	var warnings strings.Builder
	args = slices.Concat([]string{"holdfast"}, args, []string{"--config", n.configFile()})
	if err := n.ssh.Exec(ctx, remote.Cmd{Args: args, Stderr: &warnings}); err != nil {
		return err
	}
	if text := strings.TrimSpace(warnings.String()); text != "" {
		d.Progress(n.Name + ": " + text)
	}
	return d.awaitReady(ctx)
}

func (d *Deployment) switchOver(ctx context.Context, n *node) error {
	args := []string{"switchover"}
	if d.AcceptLoss {
		args = append(args, "--yes")
	}
	// The other members are upgraded by now, so their program knows what needs consent.
	if i := slices.IndexFunc(d.nodes, func(o *node) bool { return o != n && o.found.started() }); i >= 0 {
		n = d.nodes[i]
	}
	return d.command(ctx, n, args...)
}

func (d *Deployment) restartAgent(ctx context.Context, n *node) error {
	if _, err := n.ssh.Script(ctx, `systemctl daemon-reload; systemctl restart --no-block "$1"`, n.unit()); err != nil {
		return err
	}
	return d.awaitAgent(ctx, n, func(context.Context) bool { return true })
}

func (d *Deployment) reboot(ctx context.Context, n *node) error {
	// A unit that is not enabled would stay down. The connection may end before the answer.
	_, err := n.ssh.Script(ctx, `systemctl -q enable "$1"; systemctl reboot`, n.unit())
	if err != nil && !errors.Is(err, remote.ErrUnreachable) {
		return err
	}
	return d.awaitAgent(ctx, n, func(ctx context.Context) bool {
		facts, err := n.ssh.Inspect(ctx)
		return err == nil && facts.BootID != n.found.BootID
	})
}

// awaitAgent waits for a host that is back, for an agent that runs the installed program, and then for the cluster.
func (d *Deployment) awaitAgent(ctx context.Context, n *node, isBack func(context.Context) bool) error {
	err := d.poll(ctx, d.Timeout, func(ctx context.Context) string {
		if !isBack(ctx) {
			return n.Name + " to boot"
		}
		if n.inspectProgram(ctx) != nil || !n.found.program.agentCurrent {
			return "the agent of " + n.Name + " to start"
		}
		return ""
	})
	if err != nil {
		return fmt.Errorf("it %w", err)
	}
	return d.awaitReady(ctx)
}
