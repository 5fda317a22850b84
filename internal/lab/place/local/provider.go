package local

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"time"

	simdisk "github.com/holdfast-db/holdfast/internal/lab/disk"
	"github.com/holdfast-db/holdfast/internal/lab/place"
	"github.com/holdfast-db/holdfast/internal/measure"
	"github.com/holdfast-db/holdfast/internal/postgres"
)

// Kind is the place's entry in the catalog.
func Kind() place.Kind {
	return place.Kind{
		Name: "local", About: "namespaces and simulated disks on this machine; needs root",
		Flags: []place.Flag{{Name: "work-dir", Usage: "directory for simulated or virtual disks (default " + DefaultWorkDir + " at place local)", Dir: true}},
		New: func(o place.Options) (place.Provider, error) {
			return provider{opts: Options{Binary: o.Self, WorkDir: o.Flags["work-dir"]}, binDir: o.Getenv("HOLDFAST_PG_BINDIR")}, nil
		},
	}
}

type provider struct {
	opts   Options
	binDir string // the user's choice, if any
}

func (provider) Capabilities() place.Capabilities { return Capabilities() }

// Capabilities are those of every local place.
func Capabilities() place.Capabilities {
	c := place.Capabilities{
		Can: []place.Capability{
			place.CanRun, place.CanFault, place.CanPower, place.CanPartition, place.CanFreeze,
			place.CanWipe, place.CanAttach, place.CanControlDisk, place.CanLimitMemory,
		},
		Hints:      map[place.Capability]string{place.CanKubernetes: "use --place kubernetes", place.CanMirror: "use --place qemu"},
		Concurrent: true, LocalPrograms: true,
	}
	for _, d := range simdisk.NamedDisks() {
		c.Disks = append(c.Disks, place.Disk{Name: d.Name, About: d.About, Volumes: []place.VolumeKind{place.Instance, place.Network}})
	}
	return c
}

func (p provider) Preflight(_ context.Context, needs place.Needs) error {
	p.opts.Space = needs.Space
	if err := Preflight(p.opts); err != nil {
		return err
	}
	_, err := p.findPostgres(needs)
	return err
}

func (p provider) findPostgres(needs place.Needs) (string, error) {
	if !needs.Postgres {
		return "", nil
	}
	dir, err := postgres.FindBinDir(p.binDir)
	if err != nil {
		return "", fmt.Errorf("%w (HOLDFAST_PG_BINDIR)", err)
	}
	return dir, nil
}

func (p provider) Open(ctx context.Context, needs place.Needs) (place.Site, error) {
	binDir, err := p.findPostgres(needs)
	if err != nil {
		return nil, err
	}
	facts := Facts()
	if slices.ContainsFunc(needs.Deployments, func(hosts []place.HostSpec) bool { return hosts[0].Volume == place.Network }) {
		facts.Simulation = append(facts.Simulation, fmt.Sprintf("Network volumes: detaching and attaching take a fixed %s each. This is an assumption, not a measurement.", DefaultAttachDelay/2))
	}
	return site{p.opts, place.Info{Facts: facts, Binary: p.opts.Binary, BinDir: binDir, Environment: Environment(ctx, binDir, p.opts.WorkDir)}}, nil
}

func (p provider) Clean(ctx context.Context) ([]string, error) {
	if checkRoot() != nil {
		return nil, errors.New("lab clean needs root: run it with sudo")
	}
	return Clean(ctx, p.opts)
}

// site holds nothing: each deployment has a network and hosts of its own.
type site struct {
	opts Options
	info place.Info
}

func (s site) Info() place.Info                              { return s.info }
func (s site) NewPlace(context.Context) (place.Place, error) { return New(s.opts) }
func (site) Close(context.Context) error                     { return nil }

// slowFault is the page fault time worth reporting. The measured time is left out, because
// `lab resume` compares environments.
const slowFault = 3 * time.Microsecond

// Environment describes this machine for run.json. Both directories may be empty.
func Environment(ctx context.Context, binDir, workDir string) map[string]string {
	facts := measure.DiskFacts(nearestExisting(cmp.Or(workDir, DefaultWorkDir)))
	e := map[string]string{
		"cpu": facts["cpu"], "cores": fmt.Sprint(runtime.NumCPU()), "kernel": facts["kernel"],
		"filesystem": facts["filesystem"] + " (under the simulated disks)",
		"place":      "local: every host is a set of namespaces on this machine, every disk is simulated",
	}
	if binDir != "" {
		if out, err := exec.CommandContext(ctx, filepath.Join(binDir, "pg_controldata"), "--version").Output(); err == nil {
			e["postgres"] = strings.TrimSpace(strings.TrimPrefix(string(out), "pg_controldata (PostgreSQL)"))
		}
	}
	if data, err := os.ReadFile("/proc/meminfo"); err == nil {
		var kb int64
		if _, err := fmt.Sscanf(string(data), "MemTotal: %d kB", &kb); err == nil {
			e["memory"] = fmt.Sprintf("%.1f GiB", float64(kb)/(1<<20))
		}
	}
	if t, err := measure.PageFault(); err == nil && t >= slowFault {
		e["page_faults"] = fmt.Sprintf("slow (over %v each): processes and connections take long to start here, and so do failovers", slowFault)
	}
	loadavg, _ := os.ReadFile("/proc/loadavg")
	if text := overload(string(loadavg), runtime.NumCPU()); text != "" {
		e["overload"] = text
	}
	return e
}

// overload describes a machine with more than twice as much work as its CPUs can do, and is empty otherwise.
func overload(loadavg string, cpus int) string {
	var load float64
	if _, err := fmt.Sscan(loadavg, &load); err != nil || load <= float64(2*cpus) {
		return ""
	}
	return fmt.Sprintf("load average %.0f on %d CPUs at the start", load, cpus)
}

// nearestExisting returns dir or its nearest ancestor that exists.
func nearestExisting(dir string) string {
	for dir != "/" && dir != "." {
		if _, err := os.Stat(dir); err == nil {
			break
		}
		dir = filepath.Dir(dir)
	}
	return dir
}
