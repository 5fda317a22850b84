package measurecmd

import (
	"context"
	"encoding/json"
	"errors"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"charm.land/lipgloss/v2"
	"github.com/spf13/cobra"
	"golang.org/x/sys/unix"

	"github.com/holdfast-db/holdfast/internal/cli/command"
	"github.com/holdfast-db/holdfast/internal/cli/setupcmd"
	"github.com/holdfast-db/holdfast/internal/measure"
	"github.com/holdfast-db/holdfast/internal/testutil/clitest"
	"github.com/holdfast-db/holdfast/internal/testutil/pgtest"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

func commands(env command.Env) []*cobra.Command { return Commands(env, setupcmd.NewClusterInitCmd) }

func TestMeasureDisk(t *testing.T) {
	dir := t.TempDir()
	code, out, errs := clitest.Capture(t.Context(), commands, "", "measure", "disk", dir, "--json", "--for", "260ms", "--only", "zero-filled,append/fsync")
	if code != command.ExitOK || errs != "" {
		t.Fatalf("exit %d, %s", code, errs)
	}
	var rep measure.Report
	if err := json.Unmarshal([]byte(out), &rep); err != nil {
		t.Fatalf("%v in %s", err, out)
	}
	steady := !slices.ContainsFunc(rep.Steps, func(s measure.StepResult) bool { return s.Latency == nil || s.NotSteady != "" })
	if len(rep.Steps) != 8 || steady && rep.Headline == nil { // of a disk that is not, nothing is said
		t.Errorf("%+v", rep)
	}
	code, out, errs = clitest.Capture(t.Context(), commands, "", "measure", "disk", dir, "--for", "110ms", "--verbose")
	if code != command.ExitOK {
		t.Fatalf("exit %d, %s", code, errs)
	}
	for _, want := range []string{"zero-filled  fdatasync  buffered", "file system", "Published measurements", "POSETTE 2026", "Durability: ", "Random "} {
		if !strings.Contains(out, want) {
			t.Errorf("the table lacks %q:\n%s", want, out)
		}
	}
	if !strings.HasPrefix(errs, "measuring 1 of 26: zero-filled/fdatasync/buffered (about 3s left)\n") || strings.ContainsAny(errs, "\r\x1b") {
		t.Errorf("plain progress: %q", errs)
	}
}

func TestMeasureDiskRefusals(t *testing.T) {
	dir := t.TempDir()
	file := filepath.Join(dir, "f")
	if err := os.WriteFile(file, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct {
		args []string
		code int
		say  string
	}{
		{nil, command.ExitUsage, "give one directory"},
		{[]string{file}, command.ExitUsage, "give a directory on the disk"},
		{[]string{filepath.Join(dir, "none")}, command.ExitUsage, "no such file"},
		{[]string{dir, "--only", "apend"}, command.ExitUsage, "a pattern of zero-filled"},
		{[]string{dir, "--for", "0s"}, command.ExitUsage, "from 10ms to 1h"},
		{[]string{dir, "--for", "x"}, command.ExitUsage, "for"},
	} {
		code, out, errs := clitest.Capture(t.Context(), commands, "", append([]string{"measure", "disk"}, c.args...)...)
		if code != c.code || !strings.Contains(errs, c.say) || out != "" {
			t.Errorf("%v: exit %d, %q, %q", c.args, code, out, errs)
		}
	}
	memory := testenv.Memory(t) // a flush of a busy disk may take so long that it counts as stuck
	ctx, cancel := context.WithCancel(t.Context())
	time.AfterFunc(100*time.Millisecond, cancel)
	if code, out, errs := clitest.Capture(ctx, commands, "", "measure", "disk", memory, "--for", "1h"); code != command.ExitInterrupted || out != "" {
		t.Errorf("interrupted: exit %d, %q, %q", code, out, errs)
	}
	for _, d := range []string{dir, memory} {
		if left, _ := filepath.Glob(filepath.Join(d, ".*")); len(left) != 0 {
			t.Errorf("left behind: %v", left)
		}
	}
}

func TestMeasureSmallDisk(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("needs root to mount a tmpfs")
	}
	dir := t.TempDir()
	if err := unix.Mount("none", dir, "tmpfs", 0, "size=16m"); err != nil {
		t.Skipf("cannot mount a tmpfs: %v", err)
	}
	t.Cleanup(func() { _ = unix.Unmount(dir, unix.MNT_DETACH) })
	if code, _, errs := clitest.Capture(t.Context(), commands, "", "measure", "disk", dir); code != command.ExitInfra || !strings.Contains(errs, "needs 64") {
		t.Errorf("exit %d, %q", code, errs)
	}
}

func TestMeasureDiskFitsOneScreen(t *testing.T) {
	long := strings.Repeat("長い/path\n", 200)
	latency := measure.Latency{P50Ms: 2.7, P99Ms: 31000}
	for answer, step := range map[string]measure.StepResult{
		"WAL flush latency: 2.700 ms":     {Count: 9, Latency: &latency, Suspicious: long},
		"WAL flush latency is unstable (": {Count: 9, Latency: &latency, NotSteady: long},
		"WAL flush latency is unstable:":  {Count: 9, Regimes: make([]measure.Regime, 2), NotSteady: long},
		"Flush latency was not measured":  {Skipped: long},
	} {
		r := measure.Report{Path: long, Facts: map[string]string{}, Verdict: measure.Verdict{Text: long},
			Compare: []measure.Compared{{Name: "local-nvme", FlushMs: 0.34, Times: 7.94}, {Name: "cloud-volume"}}}
		for _, f := range factOrder {
			r.Facts[f.key] = long
		}
		for _, step.Step = range measure.Steps() {
			r.Steps = append(r.Steps, step)
		}
		r.Reads = []measure.ReadResult{{Skipped: long}}
		out := diskText(&r, false)
		if width, height := lipgloss.Size(out); width > 100 || height > 25 || !strings.HasPrefix(out, answer) || !strings.Contains(out, "7.94 times the local-nvme") {
			t.Errorf("%d lines of %d columns:\n%s", height, width, out)
		}
	}
}

func measureJSON[T any](t *testing.T, args ...string) (report T) {
	t.Helper()
	code, out, errs := clitest.Capture(t.Context(), commands, "", slices.Concat([]string{"measure"}, args, []string{"--json", "--for", "50ms"})...)
	if err := json.Unmarshal([]byte(out), &report); code != command.ExitOK || err != nil {
		t.Fatalf("exit %d, %v: %s%s", code, err, out, errs)
	}
	return report
}

func TestMeasureSeveralDisks(t *testing.T) {
	dirs := []string{t.TempDir(), t.TempDir()}
	got := measureJSON[measure.Comparison](t, "disk", dirs[0], dirs[1])
	if len(got.Disks) != 2 {
		t.Fatalf("%+v", got)
	}
	for i, disk := range got.Disks {
		if disk.Path != dirs[i] || len(disk.Steps) != 1 || len(disk.Reads) != 2 || disk.Reads[1].QueueDepth != 32 {
			t.Fatalf("%+v", disk)
		}
		for _, r := range disk.Reads { // Little's law: rate × latency is the number of reads in flight
			if r.Skipped == "" && (r.Count < int64(r.QueueDepth) || r.IOPS*r.MeanMs/1000 > 1.01*float64(r.QueueDepth)) {
				t.Errorf("%+v, mean %v ms", r, r.MeanMs)
			}
		}
		disk.Headline = new(2.7 - 2.4*float64(i))
	}
	if text := diskComparison(got.Disks); !strings.HasPrefix(text, "A WAL flush takes 9.0 times as long in") {
		t.Error(text)
	}
}

func TestMeasureSQLiteLeavesTheDatabaseAlone(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "a b?mode=memory#%41")
	file := filepath.Join(dir, "app.db")
	if err := errors.Join(os.Mkdir(dir, 0o700), os.WriteFile(file, []byte("mine"), 0o600)); err != nil {
		t.Fatal(err)
	}
	got := measureJSON[measure.SQLiteReport](t, "sqlite", file)
	left, _ := os.ReadDir(dir)
	if data, _ := os.ReadFile(file); got.Full.Count == 0 || got.Normal.Count == 0 || got.Version == "" || len(left) != 1 || string(data) != "mine" {
		t.Errorf("%+v, left %v with %q", got, left, data)
	}
}

func TestMeasureNetwork(t *testing.T) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	address := listener.Addr().String()
	got := measureJSON[measure.NetworkReport](t, "network", address)
	if err := listener.Close(); err != nil || got.TCP == nil || got.TCP.P50Ms <= 0 || got.Select1 != nil {
		t.Errorf("%+v, %v", got, err)
	}
	for target, want := range map[string]int{address: command.ExitInfra, "db1": command.ExitUsage, "postgres://u:hunter2@" + address: command.ExitInfra, "password=hunter2 port=x": command.ExitUsage} {
		if code, _, errs := clitest.Capture(t.Context(), commands, "", "measure", "network", target); code != want || strings.Contains(errs, "hunter2") {
			t.Errorf("%s: exit %d, %s", target, code, errs)
		}
	}
	if got = measureJSON[measure.NetworkReport](t, "network", pgtest.Start(t).DSN()); got.Select1 == nil || got.Select1.Count == 0 {
		t.Errorf("%+v", got)
	}
}
