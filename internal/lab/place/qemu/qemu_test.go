//go:build linux

package qemu_test

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/lab"
	"github.com/holdfast-db/holdfast/internal/lab/place"
	"github.com/holdfast-db/holdfast/internal/lab/place/local"
	"github.com/holdfast-db/holdfast/internal/lab/place/placetest"
	"github.com/holdfast-db/holdfast/internal/lab/place/qemu"
	"github.com/holdfast-db/holdfast/internal/lab/place/qemu/vm"
	"github.com/holdfast-db/holdfast/internal/lab/result"
	"github.com/holdfast-db/holdfast/internal/testutil/testbin"
	"github.com/holdfast-db/holdfast/internal/testutil/vmtest"
)

func TestMain(m *testing.M) { placetest.Main(m) }

func TestBadOptions(t *testing.T) {
	for want, c := range map[string]config.QEMUPlace{
		"1 to 64": {CPUs: -1}, "512 to": {MemoryMB: 4}, "absolute path": {CacheDir: "cache"}, "without quotes": {CacheDir: "/it's"},
	} {
		if _, err := qemu.Kind().New(place.Options{Study: &config.Study{QEMU: &c}}); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%+v: got %v, want %q", c, err, want)
		}
	}
}

func TestPublishedDRBDFits(t *testing.T) {
	data, _ := lab.Builtin(result.StudyDRBD)
	study, err := config.ParseStudy(result.StudyDRBD, data)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := lab.NewPlan(study, 1, local.Capabilities()); err == nil || !strings.Contains(err.Error(), "--place qemu") {
		t.Errorf("at the local place: %v", err)
	}
	p, err := qemu.Kind().New(place.Options{Study: study})
	if err != nil {
		t.Fatal(err)
	}
	if _, err := lab.NewPlan(study, 1, p.Capabilities()); err != nil {
		t.Error(err)
	}
}

func TestPublishedDRBDNeedsItsControlToLose(t *testing.T) {
	if trimmed := (&result.Run{Study: result.StudyDRBD, Setups: []result.Setup{{Name: "c"}}}); trimmed.ChecksControls() {
		t.Error("a copy of the study without its control asks for one")
	}
	for _, c := range []struct{ honest, control, want string }{
		{result.Held, result.Broken, result.Held},
		{result.Held, result.Held, result.Unknown},
		{result.Broken, result.Broken, result.Broken},
		{result.Broken, result.Held, result.Broken},
	} {
		run := &result.Run{
			Study: result.StudyDRBD, Setups: []result.Setup{{Name: "c"}, {Name: "a", Control: true}},
			Cells: []result.Cell{{Setup: "c", Verdict: c.honest}, {Setup: "a", Verdict: c.control}},
		}
		if got := result.Exit(run); got != c.want {
			t.Errorf("%+v: got %s", c, got)
		}
	}
}

// The guest takes its clock rate from the command line, and that rate is this machine's.
func TestVMClock(t *testing.T) {
	_, machines := vmtest.Boot(t, nil, vm.Spec{Name: "a"})
	vmtest.Shell(t, machines[0], "grep -q tsc_early_khz= /proc/cmdline")
	uptime := func() (asked time.Time, up time.Duration, answered time.Time) {
		asked = time.Now()
		up, err := time.ParseDuration(vmtest.Shell(t, machines[0], "cut -d' ' -f1 /proc/uptime") + "s")
		if err != nil {
			t.Fatal(err)
		}
		return asked, up, time.Now()
	}
	earliest, first, latest := uptime()
	vmtest.Shell(t, machines[0], "sleep 10")
	asked, second, answered := uptime()
	if guest, least, most := second-first, asked.Sub(latest), answered.Sub(earliest); guest < least || guest > most {
		t.Errorf("%v passed in the guest, and between %v and %v here", guest, least, most)
	}
}

func TestVMConformance(t *testing.T) {
	vmtest.Require(t)
	binary := testbin.Build(t)
	p, err := qemu.Kind().New(place.Options{Study: &config.Study{}, Binary: binary, Self: binary, Progress: func(string) {}})
	if err != nil {
		t.Fatal(err)
	}
	site, err := p.Open(t.Context(), place.Needs{Deployments: [][]place.HostSpec{make([]place.HostSpec, 4)}})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := site.Close(context.Background()); err != nil {
			t.Error(err)
		}
	})
	placetest.Run(t, placetest.Options{Remote: true, PageCache: true, Disk: place.LocalDisk, Open: func(t *testing.T) place.Place {
		deployment, err := site.NewPlace(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		return deployment
	}})
}
