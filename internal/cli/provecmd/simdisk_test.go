package provecmd

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/cli/command"
	"github.com/holdfast-db/holdfast/internal/testutil/clitest"
)

func runSimdiskCLI(t *testing.T, args ...string) (code int, stdout, stderr string) {
	t.Helper()
	var out, errs bytes.Buffer
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	code = clitest.Run(ctx, Commands, command.Env{
		Args: append([]string{"simdisk"}, args...), Stdin: strings.NewReader(""), Stdout: &out, Stderr: &errs,
		Getenv: func(string) string { return "" }, Root: os.Geteuid() == 0,
	})
	return code, out.String(), errs.String()
}

func TestSimdiskBadInput(t *testing.T) {
	dir := t.TempDir()
	for want, c := range map[string]struct {
		code int
		args []string
	}{
		"--disk is missing, as in":                {command.ExitUsage, []string{dir, dir}},
		`unknown disk "floppy": use one of null`:  {command.ExitUsage, []string{"--disk", "floppy", dir, dir}},
		`unknown crash policy "maybe"`:            {command.ExitUsage, []string{"--disk", "null", "--crash", "maybe", dir, dir}},
		`unknown profile "zfs": use ext4`:         {command.ExitUsage, []string{"--disk", "null", "--profile", "zfs", dir, dir}},
		`--dirty-limit 5: want at least`:          {command.ExitUsage, []string{"--disk", "null", "--dirty-limit", "5", dir, dir}},
		`MOUNTPOINT is missing, as in: mkdir -p`:  {command.ExitUsage, []string{"--disk", "null", dir}},
		`mount point /nowhere does not exist`:     {command.ExitUsage, []string{"--disk", "null", dir + "/b", "/nowhere"}},
		`is the disk mounted?`:                    {command.ExitInfra, []string{"stats", dir + "/none.sock"}},
		`"flush_ms": want KEY=VALUE`:              {command.ExitUsage, []string{"set", dir + "/none.sock", "flush_ms"}},
		`KEY=VALUE is missing, as in: holdfast s`: {command.ExitUsage, []string{"set", dir + "/none.sock"}},
	} {
		code, stdout, stderr := runSimdiskCLI(t, c.args...)
		if code != c.code || !strings.Contains(stderr, want) || stdout != "" {
			t.Errorf("simdisk %q: exit %d (want %d), stderr %q (want %q), stdout %q", c.args, code, c.code, stderr, want, stdout)
		}
	}
}

// TestSimdiskCommands mounts a disk and uses every control command on it. This
// process hosts the disk, so it does not touch the mount itself.
func TestSimdiskCommands(t *testing.T) {
	if testing.Short() || os.Geteuid() != 0 {
		t.Skip("needs root, and not -short: mounts")
	}
	dir := t.TempDir()
	mnt, sock := filepath.Join(dir, "mnt"), filepath.Join(dir, "backing.sock")
	if err := os.Mkdir(mnt, 0o755); err != nil {
		t.Fatal(err)
	}
	stdin, lifeline := io.Pipe()
	out, stdout := io.Pipe()
	ended := make(chan int, 1)
	var errs bytes.Buffer
	go func() {
		ended <- clitest.Run(context.Background(), Commands, command.Env{
			Args:  []string{"simdisk", "--disk", "local-nvme", "--lifeline", filepath.Join(dir, "backing"), mnt},
			Stdin: stdin, Stdout: stdout, Stderr: &errs, Getenv: func(string) string { return "" }, Root: true,
		})
		_ = stdout.Close()
	}()
	if line, _ := bufio.NewReader(out).ReadString('\n'); line != "ready\n" {
		t.Fatalf("it said %q, not ready; exit %d: %s", line, <-ended, errs.String())
	}
	for _, c := range []struct {
		args []string
		code int
		want string
	}{
		{[]string{"set", sock, "flush_ms=5", "crash=lying"}, command.ExitOK, "set\n"},
		{[]string{"stats", sock}, command.ExitOK, "flush_set_ms           5\n"},
		{[]string{"set", sock, "flush_ms=soon"}, command.ExitUsage, "want a number"},
		{[]string{"sync", sock}, command.ExitOK, "everything is durable\n"},
		{[]string{"on", sock}, command.ExitInfra, "the power is on"},
		{[]string{"wipe", sock}, command.ExitInfra, "cut it first"},
		{[]string{"cut", sock}, command.ExitOK, "power cut after "},
		{[]string{"cut", "--stay-off", sock}, command.ExitOK, "the disk stays off\n"},
		{[]string{"cut", sock}, command.ExitInfra, "the power is already off"},
		{[]string{"sync", sock}, command.ExitInfra, "the power is cut"},
		{[]string{"wipe", sock}, command.ExitOK, "the disk is empty\n"},
		{[]string{"on", sock}, command.ExitOK, "power is back; dropped 0 bytes"},
	} {
		code, stdout, stderr := runSimdiskCLI(t, c.args...)
		if code != c.code || !strings.Contains(stdout+stderr, c.want) {
			t.Errorf("simdisk %v: exit %d (want %d), %q%q (want %q)", c.args, code, c.code, stdout, stderr, c.want)
		}
	}
	_, stdoutJSON, _ := runSimdiskCLI(t, "stats", "--json", sock)
	var stats map[string]float64
	if err := json.Unmarshal([]byte(stdoutJSON), &stats); err != nil || stats["on"] != 1 || stats["cuts"] != 2 {
		t.Errorf("stats --json: %v: %s", err, stdoutJSON)
	}
	_ = lifeline.Close()
	select {
	case code := <-ended:
		if code != command.ExitOK {
			t.Errorf("exit %d: %s", code, errs.String())
		}
	case <-time.After(time.Minute):
		t.Fatal("it does not end with its lifeline")
	}
	if table, err := os.ReadFile("/proc/self/mounts"); err != nil || strings.Contains(string(table), mnt) {
		t.Errorf("still mounted (%v)", err)
	}
}
