package deploy

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"github.com/holdfast-db/holdfast/internal/infra/remote"
	"github.com/holdfast-db/holdfast/internal/postgres"
)

// Check inspects every host and returns what Apply would do. It changes nothing, but an upgrade
// refreshes apt's lists, and keeps the agents from installing a minor release themselves.
func (d *Deployment) Check(ctx context.Context) (plan []string, err error) {
	err = d.followCluster(ctx)
	if err == nil && d.Upgrade && !d.DryRun {
		err = d.holdPatching(ctx)
	}
	if err == nil {
		err = d.inspect(ctx)
	}
	if err == nil {
		err = d.copyFromMember(ctx)
	}
	if err == nil && d.Upgrade {
		d.programSum, err = d.sumProgram(ctx)
	}
	if err != nil {
		return nil, fmt.Errorf("no host was changed:\n%w", err)
	}
	if problems := d.problems(); len(problems) > 0 {
		return nil, fmt.Errorf("%w, and no host was changed:\n  %s", ErrRefused, strings.Join(problems, "\n  "))
	}
	if err := d.checkSharedValues(); err != nil {
		return nil, err
	}
	if err := d.tryKeys(ctx); err != nil {
		return nil, err
	}
	if d.Upgrade {
		if plan, err = d.planUpgrade(ctx); err != nil {
			return nil, err
		}
	}
	if err := d.checkJoinVersions(ctx); err != nil {
		return nil, err
	}
	for _, n := range d.nodes {
		for _, s := range slices.Concat(d.steps(n), d.extensionSteps(n)) {
			plan = append(plan, n.Name+": "+s.what)
		}
		if n.needsStart() {
			plan = append(plan, n.Name+": enable and start "+n.unit())
		}
		if n.found.started() && !n.found.sameConfig {
			d.warn("%s: %s differs from the one in %s and is kept; to change it, edit it on the host and run `holdfast config reload`", n.Name, n.configFile(), n.dir)
		}
		d.warnOfKeptFiles(n)
		if first := d.nodes[0]; n.found.OS != first.found.OS && !n.Witness && !first.Witness {
			d.warn("%s runs %s and %s runs %s; different collations can break text indexes after a failover", first.Name, first.found.OS, n.Name, n.found.OS)
		}
	}
	onProxies, err := d.checkProxies(ctx)
	return slices.Concat(plan, d.planDatabase(ctx), onProxies), err
}

func (d *Deployment) inspect(ctx context.Context) error {
	if err := remote.Each(d.nodes, func(_ int, n *node) error { return n.inspect(ctx) }); err != nil {
		return err
	}
	d.learnNeeds(ctx)
	return remote.Each(d.nodes, func(_ int, n *node) error {
		err := d.inspectExtensions(ctx, n)
		return errors.Join(err, d.inspectConfig(ctx, n))
	})
}

// major returns the PostgreSQL version that the node's agent would choose, or 0 if that is not known.
func (n *node) major() (major int) {
	switch bin := n.config.Postgres.Bin; {
	case n.Witness:
	case n.found.dataMajor != 0:
		major = n.found.dataMajor
	case bin != "":
		_, _ = fmt.Sscanf(bin, "/usr/lib/postgresql/%d/bin", &major)
	case len(n.found.Postgres) > 0:
		major = slices.Max(n.found.Postgres)
	}
	return major
}

// pgdgMajor is the default with --pgdg. PGDG's own may be newer than holdfast, and 19 was tested only as a release candidate.
const pgdgMajor = 18

// major returns the cluster's PostgreSQL version, or 0 for the distribution's default.
func (d *Deployment) major() int {
	major := d.Postgres
	for _, n := range d.nodes {
		if d.Postgres == 0 && (major == 0 || n.found.dataMajor != 0) {
			major = n.major()
		}
	}
	if major == 0 && d.PGDG {
		return pgdgMajor
	}
	return major
}

// serverFromPGDG reports whether a new host gets its server from PGDG: because the user says so, or a member has it from there.
func (d *Deployment) serverFromPGDG() bool {
	return d.PGDG || slices.ContainsFunc(d.nodes, func(n *node) bool { return n.found.started() && n.hasPGDGServer() })
}

func (n *node) hasPGDGServer() bool { return strings.Contains(n.found.packages[n.major()], "pgdg") }

func (d *Deployment) needsPostgres(n *node) bool {
	return !n.Witness && !n.found.hasBin && !n.found.HasPostgres(d.major())
}

func (n *node) needsStart() bool { return !n.found.active || !n.found.enabled }

func (d *Deployment) problems() (list []string) {
	for _, n := range d.nodes {
		for _, p := range slices.Concat(d.softwareProblems(n), n.conflicts(), n.missingFiles()) {
			list = append(list, fmt.Sprintf("%s (%s): %s", n.Name, n.ssh.Target, p))
		}
	}
	return list
}

func (d *Deployment) softwareProblems(n *node) (list []string) {
	add := func(format string, args ...any) { list = append(list, fmt.Sprintf(format, args...)) }
	h := n.found
	if !h.Systemd {
		add("systemd is not running; install by hand, as docs/cluster/install-by-hand.md describes")
	}
	if problem := d.programProblem(n); problem != "" {
		add("%s", problem)
	}
	switch major, bin := n.major(), n.config.Postgres.Bin; {
	case major != 0 && (major < postgres.MinMajor || major > postgres.MaxMajor):
		add("PostgreSQL %d is not supported; set postgres.bin to a version from %d to %d", major, postgres.MinMajor, postgres.MaxMajor)
	case major != 0 && major != d.major():
		add("it would run PostgreSQL %d, and the cluster %d; set postgres.bin to %s", major, d.major(), remote.PostgresBinDir(d.major()))
	case major == 0 && bin != "" && !h.hasBin:
		add("postgres.bin %q has no server; install it first", bin)
	case d.needsPostgres(n) && !h.Apt:
		add("%s has no apt-get; install PostgreSQL yourself and set postgres.bin", h.OS)
	}
	if problem := d.extensionProblem(n); problem != "" {
		add("%s", problem)
	}
	return list
}

// conflicts lists what belongs to somebody else and is in the node's way.
func (n *node) conflicts() (list []string) {
	add := func(format string, args ...any) { list = append(list, fmt.Sprintf(format, args...)) }
	h, c := n.found, n.config
	switch {
	case h.started():
		return nil
	case h.foreign:
		add("%s belongs to another node or another `cluster init`; check the host. After `cert rotate`, use the directory that it wrote. If the host is of a former member, move that directory away", c.Identity)
		return list
	case h.hasState:
		add("the state directory %q is not empty; set `state` to a new one", c.State)
	}
	if h.hasData {
		add("the data directory %q is not empty; set postgres.data to a new one, or adopt it by hand", c.Postgres.Data)
	}
	if a, err := netip.ParseAddrPort(n.Address); err == nil && c.Listen == "" && !h.HasAddr(a.Addr()) {
		add("the member's address %s is not one of the host's (%s); check `members` and --ssh", a.Addr(), strings.Join(h.Addrs, ", "))
	}
	for _, address := range []string{n.Postgres, n.Address, c.HTTP.Listen} {
		switch port := portOf(address); {
		case port == 0:
		case h.clusters[port] != "":
			add("port %d belongs to an existing Postgres (%s); choose another with `cluster init --port`", port, h.clusters[port])
		case slices.Contains(h.Listening, port):
			add("port %d is in use; choose another in `cluster init`", port)
		}
	}
	return list
}

func portOf(address string) int {
	_, text, _ := net.SplitHostPort(address)
	port, _ := strconv.Atoi(text)
	return port
}

// checkJoinVersions refuses to install this version on a new member of a cluster from before 1.1.
func (d *Deployment) checkJoinVersions(ctx context.Context) error {
	installs := slices.ContainsFunc(d.nodes, func(n *node) bool { return n.found.version == "" })
	if !installs || !slices.ContainsFunc(d.nodes, func(n *node) bool { return n.found.started() }) {
		return nil
	}
	s, _ := d.status(ctx) // an agent that does not answer may be of any version
	return s.checkVersions()
}
