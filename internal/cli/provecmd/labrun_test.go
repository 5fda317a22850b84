package provecmd

import (
	"bytes"
	"context"
	"errors"
	"maps"
	"os"
	"strings"
	"testing"

	"github.com/spf13/cobra"

	"github.com/holdfast-db/holdfast/internal/cli/command"
	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/lab/result"
)

func faultCell(verdict string, metrics map[string]float64) result.Cell {
	c := result.Cell{Setup: "pg-any1", Experiment: "power-off", Fault: "host-power", Repetition: 1, Params: map[string]any{"disk": "d"}, Verdict: verdict,
		Promise: &result.Promise{Lose: result.LoseNothing}, Metrics: map[string]float64{"acked": 100, "lost": 0}}
	maps.Copy(c.Metrics, metrics)
	return c
}

// TestFinishRun: of a broken promise and a lab that failed, the promise counts, and
// what was judged is told in any case.
func TestFinishRun(t *testing.T) {
	held, broken := faultCell(result.Held, map[string]float64{"first_ack_ms": 5}), faultCell(result.Broken, map[string]float64{"lost": 7})
	unknown := faultCell(result.Unknown, nil)
	release := errors.New("release the hosts: busy")
	for _, c := range []struct {
		name      string
		cells     []result.Cell
		err       error
		interrupt bool
		code      int
		report    bool
		want      string
	}{
		{"all held", []result.Cell{held}, nil, false, command.ExitOK, true, ""},
		{"all held, and the lab failed", []result.Cell{held}, release, false, command.ExitInfra, true, "busy"},
		{"broken", []result.Cell{held, broken}, nil, false, command.ExitBroken, true, "a promise was broken"},
		{"broken, and the lab failed", []result.Cell{held, broken}, release, false, command.ExitBroken, true, "a promise was broken; the lab also failed: release the hosts: busy"},
		{"a cell failed", []result.Cell{unknown, held}, nil, false, command.ExitInfra, true, "no verdict"},
		{"nothing ran", nil, release, false, command.ExitInfra, false, "busy"},
		{"interrupted", []result.Cell{broken}, context.Canceled, true, command.ExitInterrupted, false, "interrupted"},
	} {
		ctx, cancel := context.WithCancel(t.Context())
		if c.interrupt {
			cancel()
		}
		cmd := &cobra.Command{}
		cmd.SetContext(ctx)
		var out, errs bytes.Buffer
		env := command.Env{Stdout: &out, Stderr: &errs, Getenv: os.Getenv, Version: "test"}
		run := &result.Run{Schema: result.Schema, Study: "x", Finished: "2026-01-01T00:00:00Z", Cells: c.cells}
		err := finishRun(cmd, env, &config.Study{Name: "x"}, t.TempDir(), run, c.err, labRunFlags{})
		cancel()
		if command.ExitCode(err) != c.code || c.want != "" && (err == nil || !strings.Contains(err.Error(), c.want)) {
			t.Errorf("%s: exit %d, %v; want %d", c.name, command.ExitCode(err), err, c.code)
		}
		if got := strings.Contains(out.String(), "pg-any1"); got != c.report {
			t.Errorf("%s: reported %v, want %v", c.name, got, c.report)
		}
	}
}

// TestSum: a cell without a time is counted and called what it is, never as one
// that took no time; going on after an interrupt is no run of its own.
func TestSum(t *testing.T) {
	run := &result.Run{Resumed: []string{"a", "b", "c"}, Extended: 1, Cells: []result.Cell{
		faultCell(result.Held, map[string]float64{"faults": 9, "first_ack_ms": 5, "outage_ms": 2300}),
		faultCell(result.Held, map[string]float64{"faults": 9, "first_ack_ms": 900, "outage_ms": 900, "not_rejoined": 1}),
	}}
	got := sumOf(run)
	for _, want := range []string{"Total of 2 cells in 2 runs: 18 faults, 200 acknowledged writes, 0 lost", "last fault 2.3 s at most", "did not rejoin in 1 cell;", "0 cells without a verdict."} {
		if !strings.Contains(got, want) {
			t.Errorf("no %q in %s", want, got)
		}
	}
	for _, not := range []string{"never resumed", "not timed"} {
		if strings.Contains(got, not) {
			t.Errorf("%q in %s", not, got)
		}
	}
	stalled := faultCell(result.Held, map[string]float64{"lab_stalled_ms": 2500})
	stalled.Events = []result.Event{{Kind: result.EventFirstAck}}
	run.Cells = []result.Cell{stalled, faultCell(result.Held, map[string]float64{"outage_ms": 65000, "outage_open": 1, "not_writable": 1}), faultCell(result.Unknown, nil)}
	got = sumOf(run)
	for _, want := range []string{"Total of 2 cells", "1 cell in which writes never resumed", "1 cell not timed", "1 cell without a verdict."} {
		if !strings.Contains(got, want) {
			t.Errorf("no %q in %s", want, got)
		}
	}
	if strings.Contains(got, "at most") {
		t.Errorf("a time that nobody measured: %s", got)
	}
	storm := faultCell(result.Held, map[string]float64{"faults": 50, "first_ack_ms": 5, "outage_ms": 20, "longest_gap_ms": 18700})
	storm.Experiment = result.Nemesis
	storm.Series = []result.Second{{T: -3, Acked: 1}, {T: -2}, {T: -1}, {T: 0}, {T: 1, Acked: 1}}
	run.Cells, run.Skipped = []result.Cell{storm}, make([]result.Skipped, 3)
	got = sumOf(run)
	for _, want := range []string{"longest downtime during faults 18.7 s, no writes in 67% of the seconds", "downtime after a cell's last fault 0.0 s at most", "3 cells without a verdict"} {
		if !strings.Contains(got, want) {
			t.Errorf("no %q in %s", want, got)
		}
	}
}

// TestSelftestOfABuild: that another build passed the self-test says nothing of this
// one, whatever it calls itself.
func TestSelftestOfABuild(t *testing.T) {
	state := t.TempDir()
	env := command.Env{Version: "dev", Getenv: func(k string) string { return map[string]string{"XDG_STATE_HOME": state}[k] }}
	study := &config.Study{Name: "x"}
	if err := rememberSelftest(env, "aa"); err != nil {
		t.Fatal(err)
	}
	for build, want := range map[string]string{"aa": "last passed on this version at", "bb": "has not passed on this version here"} {
		if got := selftestNote(env, study, build); !strings.Contains(got, want) {
			t.Errorf("build %s: %s", build, got)
		}
	}
}
