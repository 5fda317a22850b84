package kubernetes_test

import (
	"os"
	"os/exec"
	"strings"
	"testing"

	"github.com/holdfast-db/holdfast/internal/testutil/testbin"
)

func TestInterruptDuringPowerCutLeavesNothing(t *testing.T) {
	l := newLab(t)
	l.NeedOperator()
	l.Apply("default", `
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: {name: retained}
provisioner: rancher.io/local-path
volumeBindingMode: WaitForFirstConsumer
reclaimPolicy: Retain
`)
	t.Cleanup(func() { l.Kubectl("delete", "storageclass", "retained") })
	l.start("setups: [{setup: cnpg, disk: retained}]\nexperiments: [{experiment: power-off, " + load + "}]")
	l.awaitCut()
	if err := l.cmd.Process.Signal(os.Interrupt); err != nil {
		t.Fatal(err)
	}
	l.wait(130)
	l.assertClean()
}

func TestCleanAfterKill(t *testing.T) {
	l := newLab(t)
	l.sharedVolume() // the lab waits for it to move, so the node stays off
	l.start("setups: [{setup: sqlite-pod, disk: shared}]\nexperiments: [{experiment: power-off, " + load + "}]")
	node := l.awaitCut()
	t.Cleanup(func() { l.PowerOn(node) })
	l.holdfast(0, "its run is active", "lab", "clean", "--place", l.place)
	if err := l.cmd.Process.Kill(); err != nil {
		t.Fatal(err)
	}
	l.wait(-1)
	l.holdfast(2, "belongs to another run", "lab", "run", "published-kubernetes", "--out", t.TempDir())
	l.holdfast(0, "powering on node "+node, "lab", "clean", "--place", l.place)
	l.assertClean()
}

func TestUnknownStorageClass(t *testing.T) {
	l := newLab(t)
	l.NeedOperator()
	study := l.study("setups: [{setup: cnpg, disk: fast}]\nexperiments: [{experiment: commit}]")
	l.holdfast(2, `there is no StorageClass "fast"`, "lab", "run", study, "--place", l.place, "--out", l.out)
	l.assertClean()
}

func TestDryRunNeedsNoConfiguration(t *testing.T) {
	l := newLab(t)
	l.NeedOperator()
	l.holdfast(0, "power control", "lab", "run", "published-kubernetes", "--dry-run")
	if left := l.Kubectl("get", "clusters", "-n", "default", "-o", "name"); left != "" {
		t.Errorf("asking for the default image created %s", left)
	}
}

func (l *lab) holdfast(wantExit int, want string, args ...string) {
	l.t.Helper()
	cmd := exec.CommandContext(l.t.Context(), testbin.Build(l.t), args...)
	out, err := cmd.CombinedOutput()
	if cmd.ProcessState.ExitCode() != wantExit || !strings.Contains(string(out), want) {
		l.t.Errorf("%v: %v, want exit code %d and %q:\n%s", args, err, wantExit, want, out)
	}
}
