package hetzner_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/lab"
	"github.com/holdfast-db/holdfast/internal/lab/place"
	"github.com/holdfast-db/holdfast/internal/lab/place/hetzner"
	"github.com/holdfast-db/holdfast/internal/lab/result"
	"github.com/holdfast-db/holdfast/internal/testutil/hcloudtest"
	"github.com/holdfast-db/holdfast/internal/testutil/testbin"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// user runs the real program against a project that has one server of its own.
type user struct {
	t    *testing.T
	api  *hcloudtest.API
	home string
}

func newUser(t *testing.T, backend hcloudtest.Backend) user {
	u := user{t, hcloudtest.New(t, backend), t.TempDir()}
	u.api.Add("servers", "production", nil)
	t.Cleanup(func() {
		if left := u.api.Resources(); !slices.Equal(left, []string{"servers production running"}) {
			t.Errorf("the project has %q", left)
		}
	})
	return u
}

func (u user) command(args string) *exec.Cmd { return u.commandContext(u.t.Context(), args) }

func (u user) commandContext(ctx context.Context, args string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, testbin.Build(u.t), strings.Fields(args)...)
	cmd.Dir = u.home
	cmd.Env = []string{"PATH=" + os.Getenv("PATH"), "HOME=" + u.home, "HCLOUD_ENDPOINT=" + u.api.URL, "HCLOUD_TOKEN=" + hcloudtest.Token, "AWS_EC2_METADATA_DISABLED=true"}
	return cmd
}

func (u user) expect(cmd *exec.Cmd, success bool, wants ...string) {
	u.t.Helper()
	out, err := cmd.CombinedOutput()
	u.t.Logf("%v: %v\n%s", cmd.Args[1:], err, out)
	if (err == nil) != success {
		u.t.Errorf("success should be %v", success)
	}
	for _, want := range wants {
		if !strings.Contains(strings.Join(strings.Fields(string(out)), " "), want) {
			u.t.Errorf("the output lacks %q", want)
		}
	}
}

// signalAt returns a command that is signalled during the first API call that ends in suffix.
func (u user) signalAt(args, suffix string, signal syscall.Signal) *exec.Cmd {
	ctx, cancel := context.WithCancel(u.t.Context())
	u.t.Cleanup(cancel)
	cmd, sent := u.commandContext(ctx, args), make(chan struct{})
	cmd.Cancel = func() error { // the API's goroutine would race with Start for cmd.Process
		defer close(sent)
		_ = cmd.Process.Signal(signal)
		return os.ErrProcessDone // leaves the result to the exit code
	}
	u.api.Intercept(func(_ int, call string) hcloudtest.Fault {
		if strings.HasSuffix(call, suffix) {
			cancel()
			select {
			case <-sent:
			case <-time.After(time.Minute):
				u.t.Errorf("the command had ended before %s", call)
			}
		}
		return hcloudtest.Fault{}
	})
	return cmd
}

const runPublished = "lab run published-postgres --place hetzner --out run"

func TestNothingIsCreatedWithoutConsent(t *testing.T) {
	t.Parallel()
	u := newUser(t, nil)
	u.expect(u.command(runPublished+" --dry-run"), true, "4 × server cpx32", "4 × volume of 10 GB", "EUR")
	u.expect(u.command("lab run published-drbd --place hetzner --dry-run"), true, "3 × server cpx32")
	u.expect(u.command(runPublished), false, "--yes")
	u.expect(u.command(runPublished+" --yes --max-cost 0.1"), false, "more than --max-cost")
	u.expect(u.command(runPublished+" --yes --location "+hcloudtest.SoldOutLocation), false, "sold out")
	if slices.ContainsFunc(u.api.Calls(), func(call string) bool { return !strings.HasPrefix(call, "GET ") }) {
		t.Errorf("calls: %q", u.api.Calls())
	}
}

func TestCleanAfterKill(t *testing.T) {
	t.Parallel()
	u := newUser(t, nil)
	u.expect(u.signalAt(runPublished+" --yes", "POST /volumes", syscall.SIGKILL), false)
	colleague := user{t, u.api, t.TempDir()}
	colleague.expect(colleague.command("lab clean --place hetzner"), true, "another user or machine")
	u.expect(u.command("lab clean --place hetzner"), true, "server holdfast-", "volume holdfast-")
}

// newStudy writes study.yaml for servers that run sshd.
func newStudy(t *testing.T, setups string) user {
	testenv.SkipUnlessLong(t)
	m := hcloudtest.NewMachines(t)
	u := newUser(t, m)
	study := fmt.Sprintf(`study: rented
place: hetzner
hetzner: {ssh_config: %q}
setups: [%s]
experiments:
  - {experiment: power-off, seconds: 2, after: 2, rate: 50, repeat: 2}
`, m.SSHConfig, setups)
	if err := os.WriteFile(filepath.Join(u.home, "study.yaml"), []byte(study), 0o600); err != nil {
		t.Fatal(err)
	}
	return u
}

func TestStudy(t *testing.T) {
	u := newStudy(t, "{setup: holdfast, disk: local-nvme}, {setup: pg-single, disk: cloud-volume}, {setup: pg-volume, disk: cloud-volume}")
	u.expect(u.command("lab run study.yaml --out run --yes --max-cost 1"), true, "Place: hetzner. Evidence level: power", "Cost: 0.21 EUR")
	u.expect(u.command("lab report run"), true, "detached attached", "may not be real")
	run, err := result.Read(filepath.Join(u.home, "run"))
	if err != nil {
		t.Fatal(err)
	}
	if len(run.Cells) != 6 || slices.ContainsFunc(run.Cells, func(c result.Cell) bool { return c.Metrics["acked"] == 0 || c.Metrics["lost"] > 0 || c.Stopped() }) {
		t.Error("want 6 power cuts with writes, recovery and no loss")
	}
	if files, _ := exec.CommandContext(t.Context(), "grep", "-rl", "-e", hcloudtest.Token, "-e", "OPENSSH PRIVATE KEY", u.home).Output(); len(files) > 0 {
		t.Errorf("secrets in %s", files)
	}
}

func TestInterruptAndResume(t *testing.T) {
	u := newStudy(t, "{setup: pg-single, disk: cloud-volume}")
	u.expect(u.signalAt("lab run study.yaml --out run --yes", "/poweroff", syscall.SIGINT), false, "none is left", "0.11")
	u.expect(u.command("lab resume run --yes"), true, "Cost: 0.22 EUR")
}

type logProgress struct{ t *testing.T }

func (p logProgress) Step(text string) { p.t.Log(text) }
func (logProgress) Live(string)        {}

// The clock jumps to the end of the first billed hour at the first power cut.
func TestRunStopsBeforeMaxCost(t *testing.T) {
	u := newStudy(t, "{setup: pg-single, disk: local-nvme}")
	data, err := os.ReadFile(filepath.Join(u.home, "study.yaml"))
	if err != nil {
		t.Fatal(err)
	}
	study, err := config.ParseStudy("study.yaml", data)
	if err != nil {
		t.Fatal(err)
	}
	r := &lab.Runner{Out: t.TempDir(), MaxCost: 0.15, Progress: logProgress{t}, Now: func() time.Time {
		if slices.ContainsFunc(u.api.Calls(), func(call string) bool { return strings.HasSuffix(call, "/poweroff") }) {
			return time.Now().Add(57 * time.Minute)
		}
		return time.Now()
	}}
	version, _ := u.command("--version").Output()
	r.Environment = map[string]string{lab.VersionFact: strings.TrimSpace(strings.TrimPrefix(string(version), "holdfast version "))}
	r.Provider, err = hetzner.Kind().New(place.Options{Study: study, Getenv: u.api.Getenv, Binary: testbin.Build(t), StateDir: u.home, Progress: r.Progress.Step})
	if err == nil {
		r.Plan, err = lab.NewPlan(study, 1, r.Provider.Capabilities())
	}
	if err != nil {
		t.Fatal(err)
	}
	if run, err := r.Run(t.Context()); !errors.Is(err, lab.ErrMaxCost) || run.Finished != "" || run.Cost.Amount != 0.11 {
		t.Errorf("run %+v: %v", run, err)
	}
}
