package e2e

import (
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/holdfast-db/holdfast/internal/lab/result"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

func newDemoBench(t *testing.T) *bench {
	t.Helper()
	needLab(t)
	testenv.SkipUnlessLong(t)
	return newBench(t)
}

// checkDemo checks the final screen and the evidence in the directory "out".
func checkDemo(b *bench, o outcome, evidence string, says ...string) {
	t := b.t
	t.Helper()
	t.Log("\n" + o.stderr + o.stdout)
	o.want(t, 0)
	if n := strings.Count(o.stderr+o.stdout, "\n"); n > 30 {
		t.Errorf("the demo printed %d lines", n)
	}
	for _, s := range append(says, "automatic", "out/report.html") {
		if !strings.Contains(o.stdout, s) {
			t.Errorf("the output lacks %q", s)
		}
	}
	run, err := result.Read(filepath.Join(b.dir, "out"))
	if err != nil {
		t.Fatal(err)
	}
	for _, g := range result.Groups(run) {
		if !g.IsFault() {
			continue
		}
		acked, _ := g.Spread("acked")
		lost, _ := g.Spread("lost")
		if acked.Min == 0 || (lost.Sum > 0) != (g.Setup == "pg-async") || g.Cells[0].Evidence != evidence || g.WaitsForOperator() == (g.Setup == "holdfast") {
			t.Errorf("%s lost %v of %v writes; evidence %s, recovery %s", g.Setup, lost.Sum, acked.Sum, g.Cells[0].Evidence, g.Cells[0].RecoveryMode)
		}
	}
	b.run("lab", "recheck", "out").want(t, 0)
	b.run("demo", "--out", "out").want(t, 4)
}

func TestDemoCutsPower(t *testing.T) {
	testenv.SkipUnlessLong(t)
	b := newDemoBench(t)
	checkDemo(b, b.run("demo", "--out", "out"), result.EvidenceSimulatedDisk, "simulated", "until operator acts")
}

func TestDemoKillsProcessesWithoutRoot(t *testing.T) {
	testenv.SkipUnlessLong(t)
	b := newDemoBench(t)
	for _, d := range []string{b.dir, filepath.Dir(b.dir)} {
		if err := os.Chmod(d, 0o777); err != nil {
			t.Fatal(err)
		}
	}
	b.env = append(b.env, "XDG_RUNTIME_DIR=")
	cmd, stdout, stderr := b.command("demo", "--out", "out")
	const nobody = 65534
	cmd.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: nobody, Gid: nobody}}
	checkDemo(b, finished(t, cmd.Run(), stdout, stderr), result.EvidenceProcessKill, "a process kill, not a power cut")
}
