package measurecmd

import (
	"context"
	"encoding/json"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/cli/command"
	"github.com/holdfast-db/holdfast/internal/measure/diagnose"
	"github.com/holdfast-db/holdfast/internal/testutil/clitest"
	"github.com/holdfast-db/holdfast/internal/testutil/pgtest"
)

func TestDiagnose(t *testing.T) {
	s := pgtest.Start(t, "fsync=off")
	page := filepath.Join(t.TempDir(), "d.html")
	var code int
	var out, errs string
	var d diagnose.Diagnosis
	length := time.Second
	for ; ; length *= 2 { // a busy machine has fewer samples
		code, out, errs = clitest.Capture(t.Context(), commands, "", "diagnose", s.DSN(), "--for", length.String(), "--json", "--html", page)
		if code != command.ExitOK || errs != "" {
			t.Fatalf("exit %d, %s", code, errs)
		}
		if err := json.Unmarshal([]byte(out), &d); err != nil {
			t.Fatalf("%v in %s", err, out)
		}
		if d.Sampling.Samples >= 10 || length > 20*time.Second {
			break
		}
	}
	if d.Schema != diagnose.Schema || d.Verdict.Cause != diagnose.CauseIdle || len(d.Symptoms) != 5 || d.Sampling.Samples < 10 {
		t.Errorf("%s", out)
	}
	if html, err := os.ReadFile(page); err != nil || !strings.Contains(string(html), "Symptoms") {
		t.Errorf("%v", err)
	}
	if left, _ := filepath.Glob(filepath.Join(filepath.Dir(page), "*")); len(left) != 1 {
		t.Errorf("left behind: %v", left)
	}
	for ; ; length *= 2 { // what sufficed before may not do so again
		code, out, errs = clitest.Capture(t.Context(), commands, "", "diagnose", s.DSN(), "--for", length.String(), "--verbose")
		if code != command.ExitOK || strings.Contains(out, "Verdict: idle") || length > 20*time.Second {
			break
		}
	}
	for _, want := range []string{"Verdict: idle", "Symptoms", "Sampling overhead", "clock source"} {
		if code != command.ExitOK || !strings.Contains(out, want) {
			t.Errorf("exit %d, %s: no %q in\n%s", code, errs, want, out)
		}
	}
	// A watch goes on until it is interrupted, one line each, and that is its end.
	interrupted := func(after time.Duration, args ...string) (int, string, string) {
		ctx, cancel := context.WithTimeout(t.Context(), after)
		defer cancel()
		return clitest.Capture(ctx, commands, "", append([]string{"diagnose", s.DSN()}, args...)...)
	}
	for after := 3500 * time.Millisecond; ; after *= 2 { // a busy machine takes longer
		code, out, errs = interrupted(after, "--for", "1s", "--watch", "--json")
		if strings.Count(out, "\n") >= 2 || after > time.Minute {
			break
		}
	}
	if n := strings.Count(out, "\n"); n < 2 || n != strings.Count(out, `"schema":1`) {
		t.Errorf("%d lines:\n%s", n, out)
	}
	if code != command.ExitOK && code != command.ExitInterrupted {
		t.Errorf("exit %d, %s", code, errs)
	}
	// Interrupted, it says what it has seen until then.
	for after := 5 * time.Second; ; after *= 2 {
		code, out, _ = interrupted(after, "--for", "5m")
		if out != "" || after > time.Minute {
			break
		}
	}
	if code != command.ExitInterrupted || !strings.Contains(out, "sampling was interrupted") {
		t.Errorf("exit %d\n%s", code, out)
	}
}

func TestDiagnoseRefusals(t *testing.T) {
	dir := t.TempDir()
	for _, c := range []struct {
		args []string
		code int
		say  string
	}{
		{[]string{"a", "b"}, command.ExitUsage, "give one DSN, in quotes"},
		{[]string{"postgres://mona:geheimnis@h:port/"}, command.ExitUsage, "invalid connection settings"},
		{[]string{"host=/nowhere user=x password=geheimnis"}, command.ExitInfra, "no server is listening"},
		{[]string{"-h", "/nowhere", "-p", "6543", "-U", "mona", "-d", "shop"}, command.ExitInfra, "connect to /nowhere (port 6543) as mona"},
		{[]string{"-h", "/nowhere", "-p", "x"}, command.ExitUsage, "invalid connection settings"},
		{[]string{"-d", "shop", "host=/nowhere"}, command.ExitUsage, "not both"},
		{[]string{"--host"}, command.ExitUsage, "needs an argument"},
		{[]string{"host=/nowhere", "--for", "0s"}, command.ExitUsage, "from 1s to 1h"},
		{[]string{"host=/nowhere", "--for", "2h"}, command.ExitUsage, "from 1s to 1h"},
		{[]string{"host=/nowhere", "--interval", "0"}, command.ExitUsage, "--interval"},
		{[]string{"host=/nowhere", "--for", "1s", "--interval", "1s"}, command.ExitUsage, "a tenth of --for"},
		{[]string{"host=/nowhere", "--html", filepath.Join(dir, "none", "x.html")}, command.ExitUsage, "there is no directory"},
		{[]string{"host=/nowhere", "--html", dir}, command.ExitUsage, "it is a directory"},
	} {
		code, out, errs := clitest.Capture(t.Context(), commands, "", append([]string{"diagnose"}, c.args...)...)
		if code != c.code || !strings.Contains(errs, c.say) || out != "" || strings.Contains(errs, "geheimnis") {
			t.Errorf("%v: exit %d, %q, %q", c.args, code, out, errs)
		}
	}
}

func TestDiagnoseBareHostFlagPrintsHelp(t *testing.T) {
	_, help, _ := clitest.Capture(t.Context(), commands, "", "diagnose", "--help")
	for _, args := range [][]string{{"-h"}, {"-v", "-h"}, {"-h", "--json"}, {"-h", "--for", "5s"}, {"host=/nowhere", "-h"}} {
		code, out, errs := clitest.Capture(t.Context(), commands, "", append([]string{"diagnose"}, args...)...)
		if code != command.ExitOK || out != help || !strings.Contains(out, "-h, --host") {
			t.Errorf("%v: exit %d, %q, %q", args, code, out, errs)
		}
	}
}

// TestDiagnoseServerDies: the diagnosis until then is printed, and the exit
// code says that the server failed.
func TestDiagnoseServerDies(t *testing.T) {
	var code int
	var out, errs string
	for after := 1500 * time.Millisecond; out == "" && after < time.Minute; after *= 2 { // a busy machine has seen too little by then
		s := pgtest.Start(t, "fsync=off")
		time.AfterFunc(after, s.Kill)
		code, out, errs = clitest.Capture(t.Context(), commands, "", "diagnose", s.DSN(), "--for", (2 * after).String(), "--interval", "20ms")
	}
	if code != command.ExitInfra || !strings.Contains(out, "died") || !strings.Contains(errs, "died") && !strings.Contains(errs, "no server is listening") {
		t.Errorf("exit %d\n%s\n%s", code, out, errs)
	}
}
