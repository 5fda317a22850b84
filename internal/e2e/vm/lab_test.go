//go:build linux

// Package vm runs studies in virtual machines: make test-vm.
package vm

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/lab/result"
	"github.com/holdfast-db/holdfast/internal/testutil/testbin"
	"github.com/holdfast-db/holdfast/internal/testutil/vmtest"
)

const load = "seconds: 2, after: 1, writers: 2, rate: 100"

// lightLoad leaves three emulated machines the CPU time for a rejoin.
const lightLoad = "seconds: 2, after: 1, writers: 1, rate: 10"

// labRun is a running `holdfast lab run`.
type labRun struct {
	cmd    *exec.Cmd
	out    string
	exited chan struct{}
}

// start keeps the run folder of a failed test.
func start(t *testing.T, study string, flags ...string) *labRun {
	t.Helper()
	vmtest.Require(t)
	dir, err := os.MkdirTemp("", "holdfast-"+t.Name())
	if err != nil {
		t.Fatal(err)
	}
	file := filepath.Join(dir, "study.yaml")
	if err := os.WriteFile(file, []byte("study: test\n"+study), 0o644); err != nil {
		t.Fatal(err)
	}
	r := &labRun{out: filepath.Join(dir, "run"), exited: make(chan struct{})}
	r.cmd = exec.CommandContext(t.Context(), testbin.Build(t), append([]string{"lab", "run", file, "--out", r.out}, flags...)...)
	r.cmd.Env = append(os.Environ(), "XDG_STATE_HOME="+dir)
	r.cmd.Stdout, r.cmd.Stderr = t.Output(), t.Output()
	r.cmd.Cancel, r.cmd.WaitDelay = func() error { return r.cmd.Process.Signal(os.Interrupt) }, time.Minute
	if err := r.cmd.Start(); err != nil {
		t.Fatal(err)
	}
	go func() {
		_ = r.cmd.Wait()
		close(r.exited)
	}()
	t.Cleanup(func() {
		<-r.exited
		if !t.Failed() {
			_ = os.RemoveAll(dir)
		}
	})
	return r
}

func (r *labRun) expectExit(t *testing.T, code int) {
	t.Helper()
	<-r.exited
	if r.cmd.ProcessState.ExitCode() != code {
		t.Fatalf("%v, want exit code %d; see %s", r.cmd.ProcessState, code, r.out)
	}
}

// atQEMU runs a study to its end and returns its cells.
func atQEMU(t *testing.T, exit, cells int, study string) []result.Cell {
	t.Helper()
	r := start(t, "place: qemu\n"+study)
	r.expectExit(t, exit)
	run, err := result.Read(r.out)
	if err != nil {
		t.Fatal(err)
	}
	if len(run.Cells) != cells || !slices.Contains(run.Place.Caveats, result.CaveatEmulation) {
		t.Fatalf("%d cells, want %d; caveats %q", len(run.Cells), cells, run.Place.Caveats)
	}
	return run.Cells
}

// expectNoLoss also requires that writes resumed and every host rejoined after each cut.
func expectNoLoss(t *testing.T, cuts int, cells []result.Cell) {
	t.Helper()
	for _, c := range cells {
		m := c.Metrics
		t.Logf("%s %s: %v", c.Setup, c.Experiment, m)
		if c.Verdict != result.Held || c.Evidence != result.EvidenceVM || m["acked"] == 0 || m["lost"]+m["not_writable"]+m["not_rejoined"] > 0 {
			t.Errorf("%s with evidence %s: %s %s", c.Verdict, c.Evidence, c.Why, c.Recovery)
		}
		cuts -= max(1, int(m["faults"]))
	}
	if cuts != 0 {
		t.Errorf("%d cuts are missing", cuts)
	}
}

func TestVMPostgresOnDRBD(t *testing.T) { fiveCuts(t, "pg-drbd") }
func TestVMSQLiteOnDRBD(t *testing.T)   { fiveCuts(t, "sqlite-drbd") }

// fiveCuts keeps one ledger through several failovers, so resynchronised copies are read too.
func fiveCuts(t *testing.T, setup string) {
	cells := atQEMU(t, 0, 2, fmt.Sprintf(`setups: [{setup: %s}]
experiments:
  - {experiment: power-off, repeat: 1, repeat_in_load: 3, %[2]s}
  - {experiment: power-off, repeat: 1, repeat_in_load: 2, lag_ms: [1000], %[2]s}`, setup, load))
	expectNoLoss(t, 5, cells)
	for _, c := range cells {
		if !slices.ContainsFunc(c.Events, func(e result.Event) bool { return e.Kind == result.EventResynchronised }) {
			t.Errorf("no resync in the timeline: %+v", c.Events)
		}
	}
}

func TestVMSecondFailureDuringResync(t *testing.T) {
	cells := atQEMU(t, 0, 1, "setups: [{setup: pg-drbd}]\nexperiments: [{experiment: resync-failure, repeat: 1, "+load+"}]")
	expectNoLoss(t, 2, cells)
	if cells[0].Metrics["promotion_refused"] != 1 {
		t.Error("the incomplete copy was promoted")
	}
}

func TestVMControlsLose(t *testing.T) {
	for _, c := range atQEMU(t, 3, 2, fmt.Sprintf(`setups: [{setup: pg-drbd-async}, {setup: pg-fsync-off}]
experiments:
  - {experiment: power-off, setups: [pg-drbd-async], repeat: 1, lag_ms: [1000], %[1]s}
  - {experiment: power-off, setups: [pg-fsync-off], repeat: 1, %[1]s}`, load)) {
		if c.Verdict != result.Broken || c.Metrics["lost"] == 0 {
			t.Errorf("%s: %s, %v", c.Setup, c.Verdict, c.Metrics)
		}
	}
}

func TestVMClusterPowerCuts(t *testing.T) {
	clusterCuts(t, 0)
}

func TestVMClusterPowerCutsWithLag(t *testing.T) {
	clusterCuts(t, 200)
}

func clusterCuts(t *testing.T, lagMs int) {
	expectNoLoss(t, 5, atQEMU(t, 0, 1, fmt.Sprintf(`setups: [{setup: holdfast}]
qemu: {slow_clock: true}
experiments: [{experiment: power-off, repeat: 1, repeat_in_load: 5, lag_ms: [%d], %s}]`, lagMs, lightLoad)))
}

// Only a cut of all hosts depends on what the standbys and Raft have flushed.
func TestVMClusterAllOff(t *testing.T) {
	expectNoLoss(t, 2, atQEMU(t, 0, 1, `setups: [{setup: holdfast}]
qemu: {slow_clock: true}
experiments: [{experiment: all-off, repeat: 1, repeat_in_load: 2, order: [stalest-first], `+lightLoad+"}]"))
}
