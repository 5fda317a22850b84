package servers

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/holdfast-db/holdfast/internal/alarm"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/testutil/sshtest"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
	"github.com/holdfast-db/holdfast/packaging"
)

// patchedCluster is three members under load, whose hosts get one minor release after another.
type patchedCluster struct {
	members    []*sshtest.Server
	deployArgs []string
	load       *load

	releases, windows int    // so far
	previous, version string // of the server's package
}

// TestClusterPatchesItself runs each scenario on the same hosts, and under the same ledger.
func TestClusterPatchesItself(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := newPatchedCluster(t)
	for _, scenario := range []struct {
		name string
		run  func(*testing.T)
	}{
		{"an ordinary night", c.ordinaryNight},
		{"obstacles", c.obstacles},
		{"faults", c.faults},
		{"interruptions", c.interruptions},
		{"a deploy at the same time", c.besideDeploy},
		{"a deploy after a fault", c.deployAfterFault},
	} {
		if !t.Run(scenario.name, scenario.run) {
			return
		}
	}
	c.load.verify(t)
}

func newPatchedCluster(t *testing.T) *patchedCluster {
	network := sshtest.NewDebian(t)
	s := network.Servers(t, "", "a", "b", "c", "web")
	c, web := &patchedCluster{members: s[:3]}, s[3]
	notify := t.TempDir() + "/notify.yaml"
	must(t, os.WriteFile(notify, []byte("notify:\n  command: [/usr/local/bin/tell]\n"), 0o600))
	for _, m := range c.members {
		m.Shell(t, recordMessages)
		must(t, m.SSH.Upload(t.Context(), "testdata/publish-minor", "/usr/local/bin/publish-minor", 0o755))
	}
	c.deployArgs = []string{initCluster(t, c.members, "--notify", notify), "--ssh-config", network.Config, "--timeout", "3m"}
	said := holdfast(t, 0, slices.Concat([]string{"cluster", "deploy", "--extension", "pgvector"}, c.deployArgs)...)
	contains(t, said, "installs PostgreSQL's minor releases by itself, daily at 02:00-04:00 UTC")
	must(t, web.SSH.Upload(t.Context(), network.Binary, "/usr/bin/holdfast", 0o755))
	must(t, web.SSH.Upload(t.Context(), "../../../packaging/holdfast-proxy@.service", "/etc/systemd/system/holdfast-proxy@.service", 0o644))
	startProxy(t, s[0], web)
	c.load = startLoad(t, web, deploy(t, c.deployArgs...))
	c.version = installedVersion(t, s[0], "postgresql-17")
	return c
}

func (c *patchedCluster) ordinaryNight(t *testing.T) {
	primary, _, _ := c.roles(t)
	before, vector := c.status(t), installedVersion(t, primary, "postgresql-17-pgvector")
	c.publish(t)
	primary.Shell(t, "apt-get -qq update") // the others must refresh their lists themselves
	awaitOutput(t, primary, "holdfast status", "waits on "+primary.Name+"; the cluster installs it in its next window")
	c.requirePrevious(t, c.members...)

	c.openWindow(t)
	after := c.awaitPatched(t)
	if after.Primary == before.Primary || after.Epoch != before.Epoch+1 {
		t.Errorf("want one switchover from %s in epoch %d, got %s in epoch %d", before.Primary, before.Epoch, after.Primary, after.Epoch)
	}
	for _, m := range c.members {
		if got := installedVersion(t, m, "postgresql-17-pgvector"); got != vector {
			t.Errorf("%s has upgraded its extension to %s", m.Name, got)
		}
	}
	if told := c.told(t); len(told) > 0 {
		t.Errorf("the members sent %q", told)
	}
}

// obstacles must each keep the cluster from its next step, and no longer than they last.
func (c *patchedCluster) obstacles(t *testing.T) {
	primary, first, second := c.roles(t)
	c.publish(t)
	must(t, second.Off(t.Context()))
	c.openWindow(t)
	awaitOutput(t, primary, "holdfast status --json", second.Name+" is unreachable. To install it")
	primary.Shell(t, "holdfast pause")
	must(t, second.On(t.Context()))
	awaitOutput(t, second, "holdfast status --json", "because failover is paused")

	c.load.query(t, "CREATE UNLOGGED TABLE cache AS SELECT 1")
	primary.Shell(t, "holdfast resume")
	awaitOutput(t, primary, "holdfast status --json", "because a switchover would empty unlogged tables")

	// dpkg's lock is of the kind that only fcntl takes.
	first.Shell(t, `systemd-run -q --unit=locker -p Type=notify -p NotifyAccess=all perl -MFcntl -e '
		open my $f, ">>", "/var/lib/dpkg/lock-frontend" or die; my $lock = pack("s x62", F_WRLCK);
		fcntl($f, F_SETLKW, $lock) or die; system "systemd-notify --ready"; sleep'`)
	c.load.query(t, "DROP TABLE cache")
	awaitOutput(t, primary, "holdfast status --json", first.Name+" has put its turn off: another program holds apt's lock")
	c.requirePrevious(t, c.members...)

	open, err := pgconn.ConnectConfig(t.Context(), c.load.config.Copy())
	must(t, err)
	must(t, open.Exec(t.Context(), "BEGIN; SELECT 1").Close())
	first.Shell(t, "systemctl stop locker")
	awaitOutput(t, primary, "holdfast status --json", primary.Name+" has put its turn off: a client is running a job there")
	second.Shell(t, `systemd-run -q --unit=report runuser -u postgres -- psql -h /run/holdfast/orders -U holdfast postgres -c 'SELECT pg_sleep(600)'`)
	awaitOutput(t, second, `holdfast status --json | grep -c '"has_job": true'`, "2")
	must(t, open.Exec(t.Context(), "SET LOCAL application_name = 'holdfast test'").Close()) // it now only keeps the proxy from draining
	awaitOutput(t, primary, "holdfast status --json", "a client is running a job on "+second.Name)
	second.Shell(t, "systemctl kill --signal=INT report")
	awaitOutput(t, primary, "holdfast status --json", primary.Name+" has put its turn off: switch over: not started")
	c.requirePrevious(t, primary)
	must(t, open.Exec(t.Context(), "COMMIT").Close())
	must(t, open.Close(t.Context()))
	c.openWindow(t)
	c.awaitPatched(t)
}

// faults stop the rollout at their member.
func (c *patchedCluster) faults(t *testing.T) {
	primary, first, second := c.roles(t)
	c.publish(t)
	first.Shell(t, "echo 'echo >>/var/log/attempts; false' >/etc/postinst-hook")
	// The library has every file that it needs, and only a load shows that the server lacks one of its symbols.
	second.Shell(t, "sed -i s/palloc0/palloc9/g /usr/lib/postgresql/17/lib/vector.so")
	c.openWindow(t)
	contains(t, c.awaitFailure(t, first), "post-installation script")
	eventually(t, "a notification", func(context.Context) bool { return c.count(t, "patch-failed") > 0 })
	c.requirePrevious(t, primary, second)
	if attempts, told := first.Shell(t, "wc -l </var/log/attempts"), c.count(t, "patch-failed"); attempts != "1" || told != 1 {
		t.Errorf("want one attempt and one notification, got %s and %q", attempts, c.told(t))
	}
	first.Shell(t, "systemctl restart "+nodeUnit)
	awaitOutput(t, first, "holdfast status --json", "because it has failed on "+first.Name)

	first.Shell(t, "rm /etc/postinst-hook")
	c.openWindow(t)
	contains(t, c.awaitFailure(t, second), `extension "vector"`, "undefined symbol: palloc9")
	c.requirePrevious(t, primary)
	second.Shell(t, aptGet+"-o DPkg::Lock::Timeout=60 install postgresql-17-pgvector")
	c.awaitPatched(t)
}

// interruptions hit each member while dpkg runs there.
func (c *patchedCluster) interruptions(t *testing.T) {
	primary, first, second := c.roles(t)
	c.publish(t)
	failures := c.count(t, "patch-failed")
	pauseInstall(t, first, `[ "$(systemctl is-system-running)" = stopping ] && sleep 3`)
	pauseInstall(t, second, "false")
	pauseInstall(t, primary, "[ -e /run/go-on ]")
	c.openWindow(t)

	awaitPausedInstall(t, first)
	contains(t, first.Shell(t, "systemd-inhibit --list"), "APT") // so `systemctl reboot`, which asks logind, is refused
	boot := first.Shell(t, bootID)
	if _, err := first.SSH.Script(t.Context(), "systemctl start --no-block --job-mode=replace-irreversibly reboot.target"); err != nil {
		t.Log(err) // the connection may end first
	}
	awaitOutput(t, first, `[ "$(`+bootID+`)" = `+boot+` ] || echo rebooted`, "rebooted")
	first.Shell(t, "test -e /var/log/install-went-on")

	awaitPausedInstall(t, second)
	must(t, second.Off(t.Context()))
	must(t, second.On(t.Context()))

	awaitPausedInstall(t, primary)
	primary.Shell(t, "systemctl restart "+nodeUnit+"; touch /run/go-on")
	awaitOutput(t, primary, "ls /var/log", "install-went-on")
	c.awaitPatched(t)
	if c.count(t, "patch-failed") != failures {
		t.Errorf("an interruption was told as a failure: %q", c.told(t))
	}
}

func (c *patchedCluster) besideDeploy(t *testing.T) {
	primary, first, second := c.roles(t)
	before := c.status(t)
	c.publish(t)
	primary.Shell(t, "holdfast config set holdfast.patch_window=off; apt-get -qq update")
	eventually(t, "a notification", func(context.Context) bool { return c.count(t, "patch-waiting") > 0 })
	c.requirePrevious(t, c.members...)

	pauseInstall(t, first, "[ -e /run/deploy-waits ]")
	c.openWindow(t)
	awaitPausedInstall(t, first)
	_, wait := start(t, slices.Concat([]string{"cluster", "deploy", "--upgrade"}, c.deployArgs)...)
	awaitOutput(t, first, "ls "+packaging.DeployHold, packaging.DeployHold)
	first.Shell(t, "touch /run/deploy-waits")
	contains(t, wait(0), "minor releases by itself")
	if after := c.awaitPatched(t); after.Epoch != before.Epoch+1 {
		t.Errorf("want one switchover, got %d", after.Epoch-before.Epoch)
	}
	for _, m := range []*sshtest.Server{primary, second} {
		m.Shell(t, `test ! -e "$1" && ! journalctl -q -u 'holdfast-patch@*' | grep -F "$2"`, packaging.DeployHold, c.version)
	}
	if c.count(t, "patch-waiting") != 1 {
		t.Errorf("want one notification of a waiting release, got %q", c.told(t))
	}
}

// deployAfterFault follows the advice of the alarm.
func (c *patchedCluster) deployAfterFault(t *testing.T) {
	_, first, _ := c.roles(t)
	c.publish(t)
	first.Shell(t, "echo false >/etc/postinst-hook")
	c.openWindow(t)
	c.awaitFailure(t, first)
	first.Shell(t, "rm /etc/postinst-hook")
	deploy(t, append(c.deployArgs, "--upgrade")...)
	c.awaitPatched(t)
}

// pauseInstall makes the next installation wait in its postinst until a command succeeds.
func pauseInstall(t *testing.T, m *sshtest.Server, until string) {
	t.Helper()
	m.Shell(t, `rm -f /run/install-paused /var/log/install-went-on; echo "$1" >/etc/postinst-hook`,
		"rm /etc/postinst-hook; touch /run/install-paused; until "+until+"; do sleep 0.2; done; touch /var/log/install-went-on")
}

func awaitPausedInstall(t *testing.T, m *sshtest.Server) {
	t.Helper()
	awaitOutput(t, m, "ls /run", "install-paused")
}

func installedVersion(t *testing.T, m *sshtest.Server, name string) string {
	t.Helper()
	return m.Shell(t, `dpkg-query -W -f '${Version}' "$1"`, name)
}

// setWindow sets a window of two hours that begins after a time from now.
func (c *patchedCluster) setWindow(t *testing.T, after time.Duration) {
	t.Helper()
	from := time.Now().UTC().Add(after)
	primary, _, _ := c.roles(t)
	primary.Shell(t, "holdfast config set holdfast.patch_window="+from.Format("15:04")+"-"+from.Add(2*time.Hour).Format("15:04"))
}

// openWindow stands for the next night. No two of its windows begin at the same time.
func (c *patchedCluster) openWindow(t *testing.T) {
	t.Helper()
	c.windows++
	c.setWindow(t, time.Duration(c.windows-30)*time.Minute)
}

// publish closes the window, and puts the next release into each host's repository.
func (c *patchedCluster) publish(t *testing.T) {
	t.Helper()
	c.setWindow(t, 6*time.Hour)
	c.releases++
	c.previous = c.version
	for _, m := range c.members {
		c.version = m.Shell(t, "publish-minor "+strconv.Itoa(c.releases))
	}
}

// await polls the status, from the first member that answers.
func (c *patchedCluster) await(t *testing.T, what string, done func(api.Status) bool) (s api.Status) {
	t.Helper()
	defer func() {
		if t.Failed() {
			t.Logf("the last status has %+v, and the warnings %q", s.Patching, s.Warnings)
		}
	}()
	eventually(t, what, func(ctx context.Context) bool {
		for _, m := range c.members {
			var now api.Status
			if out, err := m.SSH.Script(ctx, "holdfast status --json"); err == nil && json.Unmarshal([]byte(out), &now) == nil {
				s = now
				return done(s)
			}
		}
		return false
	})
	return s
}

func (c *patchedCluster) status(t *testing.T) api.Status {
	t.Helper()
	return c.await(t, "a primary", func(s api.Status) bool { return s.Open })
}

// roles returns the standbys in the order of their turns.
func (c *patchedCluster) roles(t *testing.T) (primary, first, second *sshtest.Server) {
	t.Helper()
	primary = named(c.members, c.status(t).Primary)
	standbys := slices.DeleteFunc(slices.Clone(c.members), func(m *sshtest.Server) bool { return m == primary })
	return primary, standbys[0], standbys[1]
}

func (c *patchedCluster) awaitFailure(t *testing.T, on *sshtest.Server) (text string) {
	t.Helper()
	c.await(t, "a failure on "+on.Name, func(s api.Status) bool {
		text = s.Members[slices.Index(c.members, on)].Alarms[alarm.PatchFailed]
		return text != ""
	})
	return text
}

// awaitPatched waits until the cluster is ready and has nothing to tell, and then looks at the hosts themselves.
func (c *patchedCluster) awaitPatched(t *testing.T) api.Status {
	t.Helper()
	s := c.await(t, "PostgreSQL "+c.version+" on every member", func(s api.Status) bool {
		unfinished := func(m api.Member) bool {
			return m.Packages == nil || m.Packages.Installed != c.version || m.Alarms[alarm.PatchFailed] != "" || m.Alarms[alarm.ServerReplaced] != ""
		}
		return s.FailoverReady && !slices.ContainsFunc(s.Members, unfinished) && len(s.Patching.Pending) == 0
	})
	const state = `dpkg-query -W -f '${Version} ' postgresql-17 postgresql-client-17; readlink "/proc/$(head -n 1 ` + dataDir + `/postmaster.pid)/exe"
dpkg --audit; pg_lsclusters -h; test ! -e /usr/sbin/policy-rc.d`
	for _, m := range c.members {
		if got, want := m.Shell(t, state), fmt.Sprintf("%[1]s %[1]s /usr/lib/postgresql/17/bin/postgres", c.version); got != want {
			t.Errorf("%s has %q, want %q", m.Name, got, want)
		}
	}
	c.load.awaitWrites(t)
	if errs := c.load.Errors(); len(errs) > 0 {
		t.Errorf("the clients saw errors: %q", errs)
	}
	return s
}

func (c *patchedCluster) requirePrevious(t *testing.T, members ...*sshtest.Server) {
	t.Helper()
	for _, m := range members {
		if got := installedVersion(t, m, "postgresql-17"); got != c.previous {
			t.Fatalf("%s has %s already", m.Name, got)
		}
	}
}

// told returns the titles of the notifications so far that are no mere information.
func (c *patchedCluster) told(t *testing.T) (titles []string) {
	t.Helper()
	for _, m := range c.members {
		titles = slices.AppendSeq(titles, strings.Lines(m.Shell(t, toldWarnings)))
	}
	return titles
}

// count returns how many warnings of a kind were sent.
func (c *patchedCluster) count(t *testing.T, kind string) int {
	t.Helper()
	return len(slices.DeleteFunc(c.told(t), func(title string) bool { return !strings.Contains(title, "WARNING "+kind) }))
}
