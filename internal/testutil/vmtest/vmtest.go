//go:build linux

// Package vmtest boots virtual machines for the tests of `make test-vm`, whose names start
// with TestVM.
package vmtest

import (
	"os"
	"testing"

	"golang.org/x/sync/errgroup"

	"github.com/holdfast-db/holdfast/internal/lab/place/qemu/vm"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// Require skips the test unless HOLDFAST_VM is set, and builds the image if it is not cached.
func Require(t testing.TB) vm.Image {
	t.Helper()
	if os.Getenv("HOLDFAST_VM") == "" {
		testenv.SkipFor(t, testenv.VMSuite, "needs virtual machines: run make test-vm")
	}
	image := vm.FindImage(vm.DefaultCacheDir, nil)
	if err := image.Preflight(); err != nil {
		t.Fatal(err)
	}
	if err := image.Build(t.Context()); err != nil {
		t.Fatal(err)
	}
	return image
}

// Boot boots a machine for each spec and removes them when the test ends. files maps names
// in vm.FilesDir to files on this machine.
func Boot(t testing.TB, files map[string]string, specs ...vm.Spec) (*vm.Fleet, []*vm.Machine) {
	t.Helper()
	fleet, err := vm.NewFleet(t.Context(), vm.Options{Image: Require(t), WorkDir: vm.DefaultWorkDir, Files: files})
	if err != nil {
		t.Fatal(err)
	}
	var machines []*vm.Machine
	t.Cleanup(func() {
		if t.Failed() {
			for _, m := range machines {
				t.Logf("console of %s:\n%s", m.Name(), m.Console())
			}
		}
		if err := fleet.Close(); err != nil {
			t.Error(err)
		}
	})
	var boots errgroup.Group
	for _, spec := range specs {
		m, err := fleet.Add(t.Context(), spec)
		if err != nil {
			t.Fatal(err)
		}
		machines = append(machines, m)
		boots.Go(func() error { return m.Boot(t.Context()) })
	}
	if err := boots.Wait(); err != nil {
		t.Fatal(err)
	}
	return fleet, machines
}

// Shell runs a script as root and returns its output. The test fails if the script does.
func Shell(t testing.TB, m *vm.Machine, script string) string {
	t.Helper()
	out, err := m.Shell(t.Context(), script)
	if err != nil {
		t.Fatalf("%s: %s: %v\n%s", m.Name(), script, err, out)
	}
	return out
}
