package ssh

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/holdfast-db/holdfast/internal/infra/remote"
	"github.com/holdfast-db/holdfast/internal/lab/place"
	"github.com/holdfast-db/holdfast/internal/lab/place/ssh/agent"
	"github.com/holdfast-db/holdfast/internal/lab/result"
)

func (s *Site) describe(ctx context.Context, needs place.Needs) (place.Info, error) {
	info := place.Info{Facts: s.facts(needs), Binary: agent.Program, Hosts: map[string]map[string]string{}}
	var all []remote.Facts
	for _, m := range s.machines {
		info.Hosts[m.Name] = m.found.environment()
		all = append(all, m.found.Facts)
	}
	first := s.machines[0]
	info.Environment = first.found.environment()
	info.Environment["place"] = fmt.Sprintf("%s, servers: %d", info.Facts.Name, len(s.machines))
	if !needs.Postgres {
		return info, nil
	}
	major := s.fleet.PostgresMajor
	if major == 0 {
		if major = remote.CommonPostgres(all); major == 0 {
			return info, fmt.Errorf("no PostgreSQL major version is installed on every server (%s has %v); choose one with `postgres`", first.Name, first.found.Postgres)
		}
	}
	info.BinDir = remote.PostgresBinDir(major)
	version, err := first.SSH.Run(ctx, "setpriv", "--reuid=nobody", info.BinDir+"/postgres", "--version")
	info.Environment["postgres"] = strings.TrimSpace(strings.TrimPrefix(version, "postgres (PostgreSQL)"))
	return info, err
}

func (v survey) environment() map[string]string {
	var disks []string
	for _, name := range slices.Sorted(maps.Keys(v.disks)) {
		disks = append(disks, name+": "+v.disks[name].Filesystem)
	}
	env := map[string]string{
		"os": v.OS, "kernel": v.Kernel, "cpu": v.CPU, "cores": strconv.Itoa(v.Cores),
		"memory": fmt.Sprintf("%.1f GiB", float64(v.MemoryBytes)/(1<<30)), "filesystem": strings.Join(disks, ", "),
	}
	maps.DeleteFunc(env, func(_, value string) bool { return value == "" })
	return env
}

// facts completes Fleet.Facts. Unless the fleet states its evidence, that is the weakest of any server.
func (s *Site) facts(needs place.Needs) place.Facts {
	facts := s.fleet.Facts
	facts.Notes = slices.Clone(facts.Notes)
	if s.fleet.Client == SharedClient {
		facts.Notes = append(facts.Notes, "The load runs on the last database server and competes with it for CPU.")
	}
	if facts.Evidence != "" {
		return facts
	}
	weakest, container := cutByPower, false
	for i, m := range s.machines {
		if !s.fleet.dedicatedClient(i) {
			weakest, container = min(weakest, m.cutMethod()), container || m.found.Container
		}
	}
	var note string
	switch {
	case weakest == cutByKill:
		facts.Evidence, note = result.EvidenceProcessKill, "A power cut is a silent partition and SIGKILL. Set power_off and power_on, or sysrq, to test durability."
	case container:
		facts.Evidence, note = result.EvidenceProcessKill, "The servers are containers, so unflushed data may survive their power commands."
	case weakest == cutBySysrq:
		facts.Evidence, note = result.EvidenceVM, "A power cut is a kernel reset by sysrq. It drops the page cache, but not the disk's own write cache."
	default:
		facts.Evidence, note = result.EvidencePower, "Power is cut by the study's own commands. A cut is timed from the server's last heartbeat at the client host."
	}
	if slices.Contains(needs.Uses, place.CanPower) {
		facts.Notes = append(facts.Notes, note)
	}
	return facts
}
