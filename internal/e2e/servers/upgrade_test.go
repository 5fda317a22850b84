package servers

import (
	"context"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"

	"github.com/holdfast-db/holdfast/internal/testutil/released"
	"github.com/holdfast-db/holdfast/internal/testutil/sshtest"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// recordMessages installs the command of the hosts' notifications.
const recordMessages = `printf '#!/bin/sh\necho "$HOLDFAST_SEVERITY $HOLDFAST_TITLE" >>/var/log/told\n' >/usr/local/bin/tell; chmod +x /usr/local/bin/tell`

// toldWarnings prints the recorded messages, without those that only the machine's load causes.
const toldWarnings = `grep -sv -e ^info -e ' overloaded on [a-z]$' /var/log/told || true`

// TestDeployUpgrade upgrades a cluster of the last release under load. It then moves it to the package, with reboots.
func TestDeployUpgrade(t *testing.T) {
	testenv.SkipUnlessLong(t)
	network := sshtest.NewDebian(t)
	release := released.V1_1.Build(t, t.TempDir())
	s := network.Servers(t, "", "a", "b", "c", "web")
	members, web := s[:3], s[3]
	dir, notify := t.TempDir()+"/orders", t.TempDir()+"/notify.yaml"
	must(t, os.WriteFile(notify, []byte("notify:\n  command: [/usr/local/bin/tell]\n"), 0o600))
	for _, m := range members {
		m.Shell(t, recordMessages)
	}
	args := []string{dir, "--ssh-config", network.Config, "--timeout", "3m"}
	runRelease(t, release, "cluster", "init", "orders", "--out", dir, "--data", dataDir, "--profile", "patient", "--notify", notify, "--archive", "none",
		"--node", "a="+s[0].Addr, "--node", "b="+s[1].Addr, "--node", "c="+s[2].Addr)
	runRelease(t, release, append([]string{"cluster", "deploy"}, args...)...)
	before := deploy(t, args...)
	must(t, web.SSH.Upload(t.Context(), release, "/usr/bin/holdfast", 0o755))
	must(t, web.SSH.Upload(t.Context(), "../../../packaging/holdfast-proxy@.service", "/etc/systemd/system/holdfast-proxy@.service", 0o644))
	startProxy(t, s[0], web)
	load := startLoad(t, web, before)
	for _, m := range members {
		m.AddSuite(t, "security")
	}
	args = append(args, "--upgrade")
	command := append([]string{"cluster", "deploy"}, args...)

	s[0].Shell(t, "holdfast pause")
	contains(t, holdfast(t, 4, append(command, "--timeout", "3s")...), "no host was changed", "holdfast resume")
	s[0].Shell(t, "holdfast resume")
	plan := deploy(t, append(args, "--dry-run")...).Changes
	if i := slices.Index(plan, before.Primary+": switch over"); i < 0 || slices.ContainsFunc(plan[i:], func(step string) bool { return !strings.HasPrefix(step, before.Primary) }) {
		t.Errorf("want the primary last, after a switchover: %q", plan)
	}
	contains(t, holdfast(t, 4, append(command, "--binary", "/bin/false")...), "was not installed", before.Primary+" was not touched")

	first, _, _ := strings.Cut(plan[0], ":")
	process, wait := start(t, command...)
	eventually(t, "the first new program", func(ctx context.Context) bool {
		version, _ := named(s, first).SSH.Script(ctx, "holdfast version")
		return version != "" && !strings.Contains(version, string(released.V1_1))
	})
	must(t, process.Signal(os.Interrupt))
	wait(130)
	if after := deploy(t, args...); after.Primary == before.Primary {
		t.Errorf("the primary is still %s", after.Primary)
	}
	requireCurrent(t, members, "/usr/local/bin/holdfast")
	if again := deploy(t, args...); len(again.Changes) > 0 {
		t.Errorf("a repeated upgrade changed %q", again.Changes)
	}

	var boots []string
	for _, m := range members {
		boots = append(boots, m.Shell(t, bootID))
	}
	deploy(t, append(args, "--reboot", "--package", debianPackage(t))...)
	requireCurrent(t, members, "/usr/bin/holdfast")
	for i, m := range members {
		if m.Shell(t, bootID) == boots[i] {
			t.Errorf("%s was not rebooted", m.Name)
		}
		if told := m.Shell(t, toldWarnings); told != "" {
			t.Errorf("%s sent: %s", m.Name, told)
		}
	}
	contains(t, holdfast(t, 4, append(command, "--binary", release)...), "installed from a package", "--package")
	load.verify(t)
}

// TestMinorReleaseInTheDefaultMode follows a release from apt's lists to the running servers.
func TestMinorReleaseInTheDefaultMode(t *testing.T) {
	testenv.SkipUnlessLong(t)
	network := sshtest.NewDebian(t)
	s := network.Servers(t, "", "a", "b", "c", "web")
	members, a, c, web := s[:3], s[0], s[2], s[3]
	args := []string{initCluster(t, members), "--ssh-config", network.Config, "--timeout", "3m"}
	before := deploy(t, args...)
	contains(t, a.Shell(t, "holdfast status; apt-config dump Unattended-Upgrade::Package-Blacklist"), "mode required", "postgresql-[0-9]+$")
	must(t, web.SSH.Upload(t.Context(), network.Binary, "/usr/bin/holdfast", 0o755))
	must(t, web.SSH.Upload(t.Context(), "../../../packaging/holdfast-proxy@.service", "/etc/systemd/system/holdfast-proxy@.service", 0o644))
	startProxy(t, a, web)
	load := startLoad(t, web, before)
	a.Shell(t, "holdfast config set holdfast.patch_window=off")
	for _, m := range members {
		m.AddSuite(t, "security")
	}
	awaitOutput(t, a, "holdfast status --json", "waits on a, b, c")

	args = append(args, "--upgrade")
	command := append([]string{"cluster", "deploy"}, args...)
	must(t, c.Off(t.Context()))
	awaitOutput(t, a, "holdfast status --json", "waits on a, b, and")
	contains(t, holdfast(t, 4, command...), "no host was changed", "c is down")
	contains(t, holdfast(t, 4, append(command, "--only", "a,b", "--timeout", "3s")...), "no host was changed", "the agent of c")
	must(t, c.On(t.Context()))
	awaitReady(t, a)

	c.Shell(t, aptGet+"install postgresql-17")
	awaitOutput(t, a, "holdfast status --json", "server-replaced")
	if d := deploy(t, args...); len(d.Warnings) > 0 {
		t.Errorf("the upgrade warns of %q", d.Warnings)
	}
	requireCurrent(t, members, "/usr/local/bin/holdfast")
	eventually(t, "a status without the release", func(ctx context.Context) bool {
		status, err := a.SSH.Script(ctx, "holdfast status --json")
		return err == nil && !strings.Contains(status, "waits on") && !strings.Contains(status, "server-replaced")
	})
	load.verify(t)
}

// requireCurrent checks the programs that each member runs, and the protection of its packages.
func requireCurrent(t *testing.T, members []*sshtest.Server, program string) {
	t.Helper()
	const state = `readlink "/proc/$(systemctl show -p MainPID --value ` + nodeUnit + `)/exe" "/proc/$(head -n 1 ` + dataDir + `/postmaster.pid)/exe"
apt list --upgradable 2>/dev/null | grep postgresql-17 || true
test -s /etc/apt/apt.conf.d/02autoremove-holdfast`
	for _, m := range members {
		if got := m.Shell(t, state); got != program+"\n/usr/lib/postgresql/17/bin/postgres" {
			t.Errorf("%s runs, or still lacks:\n%s", m.Name, got)
		}
	}
}

func runRelease(t *testing.T, program string, args ...string) {
	t.Helper()
	if out, err := exec.CommandContext(t.Context(), program, args...).CombinedOutput(); err != nil {
		t.Fatalf("%q: %v\n%s", args, err, out)
	}
}
