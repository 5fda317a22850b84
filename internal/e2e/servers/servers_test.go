// Package servers tests the commands that work over ssh, on real sshd servers, on Debian 13 hosts and in virtual machines.
package servers

import (
	"context"
	"encoding/json"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/testutil/testbin"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// start runs holdfast. wait checks its exit code and returns its output, or its errors if the code is not 0.
func start(t *testing.T, args ...string) (_ *os.Process, wait func(code int) string) {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), testbin.Build(t), args...)
	cmd.Env = append(os.Environ(), "XDG_STATE_HOME="+t.TempDir())
	var stdout, stderr strings.Builder
	cmd.Stdout, cmd.Stderr, cmd.WaitDelay = &stdout, &stderr, time.Second
	must(t, cmd.Start())
	return cmd.Process, func(code int) string {
		t.Helper()
		_ = cmd.Wait()
		t.Logf("holdfast %s\n%s%s", strings.Join(args, " "), &stderr, &stdout)
		if got := cmd.ProcessState.ExitCode(); got != code {
			t.Fatalf("exit code %d, want %d", got, code)
		}
		if code != 0 {
			return stderr.String()
		}
		return stdout.String()
	}
}

func holdfast(t *testing.T, code int, args ...string) string {
	t.Helper()
	_, wait := start(t, args...)
	return wait(code)
}

func contains(t *testing.T, text string, parts ...string) {
	t.Helper()
	for _, part := range parts {
		if !strings.Contains(text, part) {
			t.Errorf("%q is missing from:\n%s", part, text)
		}
	}
}

func eventually(t *testing.T, what string, done func(context.Context) bool) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 4*time.Minute)
	defer cancel()
	for !done(ctx) {
		if ctx.Err() != nil {
			t.Fatalf("timed out waiting for %s", what)
		}
		time.Sleep(500 * time.Millisecond)
	}
}

type deployed struct {
	Primary, DSN, Archive string
	PasswordFile          string `json:"password_file"`
	Changes, Warnings     []string
}

func deploy(t *testing.T, args ...string) (d deployed) {
	t.Helper()
	must(t, json.Unmarshal([]byte(holdfast(t, 0, append([]string{"cluster", "deploy", "--json"}, args...)...)), &d))
	if testenv.MachineIsOverloaded() {
		d.Warnings = slices.DeleteFunc(d.Warnings, func(w string) bool { return strings.Contains(w, "has the alarm overloaded") })
	}
	return d
}
