// Package kubernetes_test runs the lab on the Kubernetes test cluster.
package kubernetes_test

import (
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/lab/result"
	"github.com/holdfast-db/holdfast/internal/testutil/kubetest"
	"github.com/holdfast-db/holdfast/internal/testutil/testbin"
)

// lab is one `holdfast lab run` on the test cluster.
type lab struct {
	*kubetest.Cluster
	t     *testing.T
	place string
	out   string
	cmd   *exec.Cmd
	done  chan struct{}
}

func newLab(t *testing.T) *lab {
	c := kubetest.Use(t)
	t.Setenv("XDG_STATE_HOME", t.TempDir())
	return &lab{Cluster: c, t: t, place: filepath.Join(filepath.Dir(c.Script), "place.yaml"), out: filepath.Join(t.ArtifactDir(), "run")}
}

func (l *lab) study(body string) string {
	file := filepath.Join(l.t.TempDir(), "study.yaml")
	if err := os.WriteFile(file, []byte("study: test\n"+body), 0o644); err != nil {
		l.t.Fatal(err)
	}
	return file
}

func (l *lab) start(study string, flags ...string) {
	l.launch(l.study(study), append(flags, "--place", l.place)...)
}

func (l *lab) launch(file string, flags ...string) {
	l.cmd = exec.CommandContext(l.t.Context(), testbin.Build(l.t), "lab", "run", file, "--out", l.out)
	l.cmd.Args = append(l.cmd.Args, flags...)
	l.cmd.Cancel = func() error { return l.cmd.Process.Signal(os.Interrupt) }
	l.cmd.Stdout = l.t.Output()
	l.cmd.Stderr = l.cmd.Stdout
	if err := l.cmd.Start(); err != nil {
		l.t.Fatal(err)
	}
	l.done = make(chan struct{})
	go func() {
		_ = l.cmd.Wait()
		close(l.done)
	}()
	l.t.Cleanup(func() { <-l.done })
}

func (l *lab) wait(wantExit int) {
	l.t.Helper()
	<-l.done
	if got := l.cmd.ProcessState.ExitCode(); got != wantExit {
		log, _ := os.ReadFile(filepath.Join(l.out, "lab.log"))
		l.t.Fatalf("exit code %d, want %d\n%s", got, wantExit, log)
	}
}

// finish requires a run without losses, skipped cells or leftovers.
func (l *lab) finish() *result.Run {
	l.t.Helper()
	<-l.done
	run, err := result.Read(l.out)
	if err != nil {
		l.t.Fatal(err)
	}
	exit := 0
	if slices.ContainsFunc(run.Cells, func(c result.Cell) bool { return c.Verdict == result.Invalid }) {
		exit = 2 // a measurement was not steady, which depends on the machine's load
	}
	l.wait(exit)
	l.assertClean()
	if len(run.Skipped) > 0 {
		l.t.Errorf("skipped: %v", run.Skipped)
	}
	for _, c := range run.Cells {
		if c.Fault != "" && (c.Verdict != result.Held || c.Metrics["acked"] == 0 || c.Metrics["lost"]+c.Metrics["not_writable"]+c.Metrics["not_rejoined"] > 0) {
			l.t.Errorf("%s %s: %s (%s; %s): %v", c.Setup, c.Experiment, c.Verdict, c.Why, c.Recovery, c.Metrics)
		}
	}
	return run
}

// await polls kubectl while the run lasts, and returns its first output that is not empty.
func (l *lab) await(args ...string) string {
	l.t.Helper()
	for {
		if out := l.Kubectl(args...); out != "" {
			return out
		}
		select {
		case <-l.done:
			l.t.Fatalf("the run ended before kubectl %v printed anything", args)
		case <-time.After(2 * time.Second):
		}
	}
}

// awaitCut returns the node that the lab has powered off.
func (l *lab) awaitCut() string {
	l.t.Helper()
	return l.await("get", "namespaces", "-o", "jsonpath={.items[*].metadata.annotations.holdfast/powered-off}")
}

func (l *lab) assertClean() {
	l.t.Helper()
	left := l.Kubectl("get", "namespaces,pv", "-l", "!static")
	if strings.Contains(left, "holdfast-lab") {
		l.t.Errorf("left behind:\n%s", left)
	}
	l.Kubectl("wait", "--for=delete", "clusterroles,clusterrolebindings", "-l", "holdfast/lab-run")
	l.Run(l.Script, "status") // fails if a node is off
}

func cell(t *testing.T, run *result.Run, experiment string, params map[string]any) result.Cell {
	t.Helper()
	i := slices.IndexFunc(run.Cells, func(c result.Cell) bool {
		for name, want := range params {
			if c.Params[name] != want {
				return false
			}
		}
		return c.Experiment == experiment
	})
	if i < 0 {
		t.Fatalf("no cell for %s %v", experiment, params)
	}
	return run.Cells[i]
}

// assertTimeline requires events in the given order, and returns their times.
func assertTimeline(t *testing.T, c result.Cell, kinds ...result.EventKind) (ms []float64) {
	t.Helper()
	for _, kind := range kinds {
		i := slices.IndexFunc(c.Events, func(e result.Event) bool { return e.Kind == kind })
		if i < 0 {
			t.Fatalf("%s %s: no event %s in %v", c.Setup, c.Experiment, kind, c.Events)
		}
		ms = append(ms, c.Events[i].AtMs)
	}
	if !slices.IsSorted(ms) {
		t.Errorf("%s %s: %v happened at %v", c.Setup, c.Experiment, kinds, ms)
	}
	return ms
}
