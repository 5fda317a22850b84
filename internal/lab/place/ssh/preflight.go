package ssh

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"github.com/holdfast-db/holdfast/internal/infra/remote"
	"github.com/holdfast-db/holdfast/internal/lab/place"
	"github.com/holdfast-db/holdfast/internal/lab/place/drbd"
	"github.com/holdfast-db/holdfast/internal/lab/place/ssh/agent"
)

// survey is what the lab found on one server.
type survey struct {
	remote.Facts
	addr    netip.Addr
	workDir remote.Dir
	disks   map[string]remote.Dir // by disk name
	missing []string              // packages
}

const postgresPort = 5432

// privatePorts are those of etcd and Patroni, if the run uses them. The firewall
// admits only the lab's servers to them.
func privatePorts(needs place.Needs) []int {
	if slices.Contains(needs.Packages, "patroni") {
		return []int{2379, 2380, 8008}
	}
	return nil
}

func (f *Fleet) agentPort() int { return cmp.Or(f.AgentPort, DefaultAgentPort) }

func (f *Fleet) dedicatedClient(i int) bool {
	return f.Client == DedicatedClient && i == len(f.Servers)-1
}

// Preflight reports every problem of every server. It changes nothing.
func (f *Fleet) Preflight(ctx context.Context, needs place.Needs) error {
	_, err := f.inspect(ctx, needs)
	return err
}

func (f *Fleet) inspect(ctx context.Context, needs place.Needs) ([]survey, error) {
	found := make([]survey, len(f.Servers))
	err := remote.Each(f.Servers, func(i int, s *Server) (err error) {
		if found[i], err = f.survey(ctx, s, needs); err != nil {
			return err
		}
		for _, problem := range f.problems(i, found[i], needs) {
			err = errors.Join(err, fmt.Errorf("%s: %s", s.Name, problem))
		}
		return err
	})
	if err != nil {
		return nil, err
	}
	for i, a := range found {
		if j := slices.IndexFunc(found[:i], func(b survey) bool { return a.addr == b.addr }); j >= 0 {
			return nil, fmt.Errorf("%s and %s both have the address %s; list each server once, or set `address`", f.Servers[j].Name, f.Servers[i].Name, a.addr)
		}
	}
	return found, nil
}

func (f *Fleet) survey(ctx context.Context, s *Server, needs place.Needs) (v survey, err error) {
	names := slices.Sorted(maps.Keys(s.Disks))
	dirs := []string{agent.WorkDir}
	for _, name := range names {
		dirs = append(dirs, s.Disks[name])
	}
	if v.Facts, err = s.SSH.Inspect(ctx, dirs...); err != nil {
		return v, err
	}
	v.addr, _ = netip.ParseAddr(cmp.Or(s.Addr, v.Addr))
	v.workDir, v.disks = v.Dirs[0], map[string]remote.Dir{}
	for i, name := range names {
		v.disks[name] = v.Dirs[i+1]
	}
	packages := slices.Clone(needs.Packages)
	if slices.Contains(needs.Uses, place.CanPartition) || slices.Contains(needs.Uses, place.CanPower) || privatePorts(needs) != nil {
		packages = append(packages, "nftables")
	}
	v.missing, err = s.SSH.Missing(ctx, packages...)
	if needs.Postgres && !v.HasPostgres(f.PostgresMajor) {
		v.missing = append(v.missing, remote.PostgresPackage(f.PostgresMajor))
	}
	return v, err
}

// problems lists why server i cannot take part.
func (f *Fleet) problems(i int, v survey, needs place.Needs) (list []string) {
	s := f.Servers[i]
	add := func(format string, args ...any) { list = append(list, fmt.Sprintf(format, args...)) }
	if v.workDir.State != remote.DirMissing {
		add("another lab run is using this server or was killed (%s exists); if it is over, use `holdfast lab clean --place FILE`", agent.WorkDir)
		return list
	}
	if s.Binary == "" {
		if err := remote.CheckBinary(f.Binary, v.Arch); err != nil {
			add("%v; set `binary` in the study to a holdfast build for the servers", err)
		}
	}
	switch {
	case !v.addr.IsValid() || v.addr.IsLoopback() && len(f.Servers) > 1:
		add("cannot tell at which address the other servers reach it; set `address` to one of: %s", strings.Join(v.Addrs, ", "))
	case !v.HasAddr(v.addr):
		add("it does not have the address %s; set `address` to one of: %s", v.addr, strings.Join(v.Addrs, ", "))
	}
	ports := append(privatePorts(needs), f.agentPort())
	if needs.Postgres && !f.dedicatedClient(i) {
		ports = append(ports, postgresPort)
	}
	mirrored := slices.Contains(needs.Uses, place.CanMirror)
	if mirrored {
		port, _ := strconv.Atoi(drbd.Port)
		ports = append(ports, port)
	}
	for _, port := range ports {
		if slices.Contains(v.Listening, port) {
			add("the lab needs TCP port %d, which is in use; use another server or stop that service yourself", port)
		}
	}
	for _, name := range slices.Sorted(maps.Keys(v.disks)) {
		space := needs.HostSpace
		onDRBD := func(specs []place.HostSpec) bool { return specs[0].Volume.Mirrored() && specs[0].Disk == name }
		if mirrored && i < 2 && s.DRBDDevice == "" && slices.ContainsFunc(needs.Deployments, onDRBD) {
			space = uint64(mirrorMB(needs)) << 20
		}
		switch d, dir := v.disks[name], s.Disks[name]; {
		case d.State == remote.DirUsed:
			add("disk %s: %q is not an empty directory; name an empty or new one", name, dir)
		case d.State == remote.DirNoParent:
			add("disk %s: the parent of %q does not exist; check that the disk is mounted", name, dir)
		case d.Filesystem == "tmpfs":
			add("disk %s: %q is in memory (tmpfs); name a directory on a disk", name, dir)
		case d.FreeBytes < space:
			add("disk %s: %q has %d MiB free, and the study needs %d MiB", name, dir, d.FreeBytes>>20, space>>20)
		}
	}
	switch missing := strings.Join(v.missing, ", "); {
	case missing != "" && !v.Apt:
		add("the study needs the Debian packages %s, and the server runs %s; use Debian or Ubuntu", missing, v.OS)
	case missing != "" && !f.Install:
		add("missing packages: %s; set `install: true` or install them yourself", missing)
	}
	if s.Sysrq {
		if err := agent.CheckSysrq(v.Container, v.BootID, agent.BootID()); err != nil {
			add("%v; remove `sysrq`", err)
		}
	}
	return list
}
