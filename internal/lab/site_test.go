package lab

import (
	"context"
	"errors"
	"io"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/lab/experiment"
	"github.com/holdfast-db/holdfast/internal/lab/place"
	"github.com/holdfast-db/holdfast/internal/lab/place/local"
	"github.com/holdfast-db/holdfast/internal/lab/result"
	"github.com/holdfast-db/holdfast/internal/lab/setup"
)

func localPlan(t *testing.T, s *config.Study) *Plan {
	t.Helper()
	offers := local.Capabilities()
	offers.LocalPrograms = false
	return mustPlan(t, s, offers)
}

func mustPlan(t *testing.T, s *config.Study, offers place.Capabilities) *Plan {
	t.Helper()
	p, err := NewPlan(s, 1, offers)
	if err != nil {
		t.Fatal(err)
	}
	return p
}

// twoServers take turns and permit no faults. One has a volume that cannot move.
var twoServers = place.Capabilities{
	Can: []place.Capability{place.CanRun}, Hints: map[place.Capability]string{place.CanFault: "mark them"}, Hosts: 2,
	Disks: []place.Disk{{Name: place.LocalDisk}, {Name: place.VolumeDisk, Hosts: 1}},
}

func TestUnsupportedCellsAreRefused(t *testing.T) {
	for _, c := range []struct{ setup, experiment, want string }{
		{"pg-any1", "commit", "[2:18] setups[0].setup: the setup needs 3 hosts"},
		{"pg-single, disk: floppy", "commit", `[2:35] setups[0].disk: unknown disk "floppy"`},
		{"pg-sync, disk: cloud-volume", "commit", "needs disk cloud-volume on 2 hosts"},
		{"pg-volume", "commit", "is no network volume"},
		{"pg-single, crash: random-sectors", "commit", "setups[0].crash: a crash policy needs simulated disks"},
		{"pg-lying-disk", "commit", "the setup needs simulated disks"},
		{"pg-single", "power-off", "[3:28] experiments[0].experiment: power-off needs disposable hosts, which place local lacks: mark them"},
	} {
		s := parse(t, "study: x\nsetups: [{setup: "+c.setup+"}]\nexperiments: [{experiment: "+c.experiment+"}]\n")
		for _, want := range []string{c.want, "no cell of study x can run"} {
			if _, err := NewPlan(s, 1, twoServers); err == nil || !strings.Contains(err.Error(), want) {
				t.Errorf("%s: got %v, want %q", c.setup, err, want)
			}
			s.SkipUnsupported = true
		}
	}
}

func TestRealDisksStandInForModels(t *testing.T) {
	servers := place.Capabilities{Can: []place.Capability{place.CanRun, place.CanLimitMemory}, Disks: []place.Disk{{Name: place.LocalDisk}, {Name: place.VolumeDisk}}}
	for _, name := range []string{"storage-bound", "vacuum", "logical-backlog"} {
		data, _ := Builtin(name)
		for offers, want := range map[*place.Capabilities][]string{&servers: {"cloud-volume", "local-nvme"}, new(local.Capabilities()): {"gp3-3000", "instance-nvme"}} {
			offers.LocalPrograms = false
			var disks []string
			for _, hosts := range mustPlan(t, parse(t, string(data)), *offers).Needs(nil).Deployments {
				disks = append(disks, hosts[0].Disk)
			}
			slices.Sort(disks)
			if !slices.Equal(disks, want) {
				t.Errorf("%s runs on %v, want %v", name, disks, want)
			}
		}
	}
	both := parse(t, "study: x\nsetups: [{setup: pg-single}, {setup: pg-single, disk: instance-nvme}]\nexperiments: [{experiment: commit}]\n")
	if _, err := NewPlan(both, 1, servers); err == nil {
		t.Error("two setups were merged onto one disk")
	}
}

// testSite is its own provider. It costs 1 EUR.
type testSite struct {
	place.Provider
	info     place.Info
	newPlace func() (place.Place, error)
	closed   int
	closeErr error
}

func (s *testSite) Open(context.Context, place.Needs) (place.Site, error) { return s, nil }
func (s *testSite) Info() place.Info                                      { return s.info }
func (s *testSite) Cost(time.Time) place.Money                            { return place.Money{Amount: 1, Currency: "EUR"} }

func (s *testSite) Close(ctx context.Context) error {
	s.closed++
	return errors.Join(ctx.Err(), s.closeErr)
}

func (s *testSite) NewPlace(context.Context) (place.Place, error) {
	if s.newPlace == nil {
		return nil, errors.New("no room")
	}
	return s.newPlace()
}

// exclusivePlace refuses a second deployment at a time.
type exclusivePlace struct {
	place.Place
	busy  bool
	turns int
	lost  error
}

func (p *exclusivePlace) Verify() error { return p.lost }

type namedHost struct{ place.Host }

func (namedHost) Name() string { return "h" }

func (p *exclusivePlace) Acquire(_ context.Context, specs []place.HostSpec) ([]place.Host, error) {
	if p.busy {
		return nil, errors.New("the hosts are in use")
	}
	p.busy = true
	p.turns++
	return slices.Repeat([]place.Host{namedHost{}}, len(specs)), nil
}

func (p *exclusivePlace) Release(context.Context) error {
	p.busy = false
	return nil
}

type idleSystem struct{ setup.System }

func (idleSystem) Deploy(context.Context, setup.Env) error             { return nil }
func (idleSystem) Versions(context.Context) (map[string]string, error) { return nil, nil }

type scripted struct {
	experiment.Experiment
	verdict func(context.Context) string
}

func (s scripted) Run(ctx context.Context, _ experiment.Env) ([]result.Cell, error) {
	return []result.Cell{{Verdict: s.verdict(ctx), Metrics: map[string]float64{}}}, nil
}

func held(context.Context) string { return result.Held }

// scriptedRunner has 12 cells that twoServers can run, and 6 that they cannot.
func scriptedRunner(t *testing.T, verdict func(context.Context) string) (*Runner, *testSite, *exclusivePlace) {
	p := mustPlan(t, parse(t, `study: x
skip_unsupported: true
setups: [{setup: pg-single}, {setup: pg-sync}, {setup: pg-any1}]
experiments: [{experiment: commit, clients: [1, 2, 3], repeat: 2}]`), twoServers)
	for i := range p.cells {
		c := &p.cells[i]
		c.kind.New, c.experiment = func() setup.System { return idleSystem{} }, scripted{c.experiment, verdict}
	}
	hosts := &exclusivePlace{}
	site := &testSite{newPlace: func() (place.Place, error) { return hosts, nil }}
	return &Runner{Plan: p, Provider: site, Out: t.TempDir(), Progress: silence{}, Now: time.Now}, site, hosts
}

func TestSetupsTakeTurns(t *testing.T) {
	r, site, hosts := scriptedRunner(t, held)
	if n := r.Plan.Needs(nil); n.Hosts() != 2 || len(n.Deployments) != 2 || !n.Postgres || len(r.Plan.Skips()) != 1 {
		t.Errorf("needs %+v, skips %v", n, r.Plan.Skips())
	}
	run, err := r.Run(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	if len(run.Cells) != 12 || len(run.Skipped) != 6 || result.Exit(run) != result.Held || len(run.Setups) != 3 {
		t.Errorf("%d cells, %d skipped, %s, setups %v", len(run.Cells), len(run.Skipped), result.Exit(run), run.Setups)
	}
	if hosts.turns > 4 || hosts.busy || site.closed != 1 {
		t.Errorf("%d turns, busy %v, closed %d times", hosts.turns, hosts.busy, site.closed)
	}
}

func TestMaxCostStopsARunAndResumeAddsToItsCost(t *testing.T) {
	first, site, _ := scriptedRunner(t, func(ctx context.Context) string { <-ctx.Done(); return result.Held })
	first.MaxCost = 0.99
	run, err := first.Run(t.Context())
	if !errors.Is(err, ErrMaxCost) || errors.Is(err, ErrNotClosed) || site.closed != 1 {
		t.Fatalf("got %v, closed %d times", err, site.closed)
	}
	second, site, _ := scriptedRunner(t, held)
	second.Out, second.Resume, second.MaxCost, site.closeErr = first.Out, run, 1, io.EOF
	if _, err := second.Run(t.Context()); !errors.Is(err, ErrNotClosed) {
		t.Errorf("a failed Close gave %v", err)
	}
	if run, err = result.Read(first.Out); err != nil || run.Cost.Amount != 2 || len(run.Cells) != 12 || len(run.Skipped) != 6 {
		t.Errorf("got %+v, %v", run, err)
	}
}

func TestDelayedCellIsRepeatedUnlessBroken(t *testing.T) {
	for verdict, repeats := range map[string]int{result.Held: 1, result.Broken: 0} {
		attempts := 0
		r, _, _ := scriptedRunner(t, func(context.Context) string { attempts++; return verdict })
		r.delayed = func() bool { return attempts == 1 }
		run, err := r.Run(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		if c := run.Cells[0]; c.Verdict != verdict || len(c.Discarded) != repeats {
			t.Errorf("%s: got %s, discarded %v", verdict, c.Verdict, c.Discarded)
		}
	}
}

func TestLostHostLeavesNoVerdict(t *testing.T) {
	r, _, hosts := scriptedRunner(t, held)
	hosts.lost = io.EOF
	if run, err := r.Run(t.Context()); err != nil || !run.Cells[0].LabFailed {
		t.Errorf("got %+v, %v", run, err)
	}
	for metric, kept := range map[string]int{"no_survivors": 0, "lost": 1} {
		broken := result.Cell{Verdict: result.Broken, Fault: "power", Metrics: map[string]float64{metric: 1}}
		if cells, _ := r.withdraw([]result.Cell{broken}, "0001", io.EOF); len(cells) != kept {
			t.Errorf("%s: kept %v", metric, cells)
		}
	}
}

func TestBlankHostsNeedProgramsFromThisMachine(t *testing.T) {
	for _, c := range []struct {
		binary  string
		program setup.Program
		want    error
	}{
		{"", setup.Program{Name: "no-such-program", Package: "p"}, nil},
		{"", setup.Program{Name: "no-such-program", Portable: true}, setup.ErrMissing},
		{"", setup.Program{Name: "sh", Portable: true}, nil},
		{"holdfast-arm64", setup.Program{Name: "sh", Portable: true}, setup.ErrMissing},
	} {
		p := &Plan{Study: &config.Study{Binary: c.binary}, offers: place.Capabilities{BlankHosts: true}}
		if err := p.checkProgram(c.program); !errors.Is(err, c.want) {
			t.Errorf("%+v: %v", c, err)
		}
	}
}

func TestPlanRefusesAnOldProgram(t *testing.T) {
	dir := t.TempDir()
	t.Setenv("PATH", dir)
	if err := os.WriteFile(dir+"/rival", []byte("#!/bin/sh\necho rival 3.0.2\n"), 0o700); err != nil {
		t.Fatal(err)
	}
	p := &Plan{Study: &config.Study{}, offers: place.Capabilities{LocalPrograms: true}}
	if err := p.checkProgram(setup.Program{Name: "rival", MinMajor: 3}); err != nil {
		t.Error(err)
	}
	err := p.checkProgram(setup.Program{Name: "rival", MinMajor: 4, IfTooOld: "upgrade it"})
	if !errors.Is(err, setup.ErrMissing) || err.Error() != "the setup needs rival 4 or later, and this machine has 3.0.2; upgrade it" {
		t.Errorf("got %v", err)
	}
}
