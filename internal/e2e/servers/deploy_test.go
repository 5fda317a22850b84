package servers

import (
	"context"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/holdfast-db/holdfast/internal/testutil/sshtest"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

const (
	dataDir  = sshtest.DiskDir + "/data"
	nodeUnit = "holdfast-node@orders"
)

func initCluster(t *testing.T, servers []*sshtest.Server, flags ...string) string {
	t.Helper()
	dir := t.TempDir() + "/it's orders"
	args := []string{"cluster", "init", "orders", "--out", dir, "--data", dataDir, "--profile", "patient", "--archive", "none"}
	for _, s := range servers {
		args = append(args, "--node", s.Name+"="+s.Addr)
	}
	holdfast(t, 0, append(args, flags...)...)
	return dir
}

func TestDeployChecksAllHostsFirst(t *testing.T) {
	testenv.SkipUnlessLong(t)
	network := sshtest.NewDebian(t)
	s := network.Servers(t, "", "a", "b", "c")
	dir := initCluster(t, s)
	run := func(code int, args ...string) string {
		return holdfast(t, code, append([]string{"cluster", "deploy", dir, "--ssh-config", network.Config}, args...)...)
	}
	contains(t, run(0, "--dry-run"), "c: upload /usr/local/bin/holdfast")
	contains(t, run(1, "--ssh", "z=a"), `no node "z"`)
	contains(t, run(1, "--database", "x'; --"), "--database")
	contains(t, run(2, "--ssh", "c="+sshtest.PlainUser+"@c"), "cannot become root")
	contains(t, run(4, "--only", "a", "--ssh", "a=b", "--binary", network.Config), "is not one of the host's", "--binary")
	contains(t, run(1, "--ssh", "a=b", "--ssh", "b=b"), "each needs its own host")
	contains(t, run(1, "--reboot"), "--upgrade")
	contains(t, run(4, "--upgrade", "--package", network.Config), "is not a .deb of holdfast")
	s[1].Shell(t, "apt-get -qq update; DEBIAN_FRONTEND=noninteractive apt-get -qq install postgresql")
	s[2].Shell(t, `mkdir -p "$1/base"; mv /run/systemd/system /run/systemd/hidden`, dataDir)
	contains(t, run(4), "belongs to an existing Postgres", "is not empty", "systemd is not running")
	s[0].Shell(t, `test ! -e /etc/holdfast; test ! -e /usr/local/bin/holdfast`)
}

func TestDeploy(t *testing.T) {
	testenv.SkipUnlessLong(t)
	network := sshtest.NewDebian(t)
	s := network.Servers(t, "", "a", "b", "c", "w")
	other, dir := initCluster(t, s[:3]), initCluster(t, s[:3])
	args := []string{dir, "--ssh-config", network.Config, "--ssh-user", sshtest.SudoUser, "--timeout", "2m"}

	// A node that fails its own check starts no agent, and its corrected file is taken.
	file := dir + "/c/node.yaml"
	good, err := os.ReadFile(file)
	must(t, err)
	must(t, os.WriteFile(file, []byte(strings.Replace(string(good), "user: postgres", "user: missing", 1)), 0o600))
	contains(t, holdfast(t, 4, append([]string{"cluster", "deploy"}, args...)...), "no agent was started", "no such user")
	s[0].Shell(t, "! systemctl -q is-active "+nodeUnit)
	must(t, os.WriteFile(file, good, 0o600))

	first := deploy(t, args...)
	must(t, s[3].SSH.Install(t.Context(), "postgresql-client-17"))
	must(t, s[3].SSH.Upload(t.Context(), first.PasswordFile, "/root/pgpass", 0o600))
	const psql = `PGPASSFILE=/root/pgpass psql -wAt "$1" -c "$2"`
	before := s[3].Shell(t, psql, first.DSN, "CREATE TABLE t AS SELECT pg_postmaster_start_time() AS started")

	contains(t, first.DSN, "channel_binding=require")
	contains(t, s[3].Shell(t, psql+" 2>&1 || true", strings.Replace(first.DSN, "sslmode=require&channel_binding=require", "sslmode=disable", 1), "SELECT"), "no encryption")
	contains(t, s[0].Shell(t, "holdfast status"), "mode required")

	withFeeds := append(slices.Clone(args), "--database", "feeds")
	contains(t, holdfast(t, 0, append([]string{"cluster", "deploy", "--dry-run"}, withFeeds...)...), "create the role and database feeds")
	feeds := deploy(t, withFeeds...)
	must(t, s[3].SSH.Upload(t.Context(), feeds.PasswordFile, "/root/feeds", 0o600))
	contains(t, s[3].Shell(t, `PGPASSFILE=/root/feeds psql -wAt "$1" -c 'SELECT current_database()'`, feeds.DSN), "feeds")

	must(t, os.WriteFile(file, append(good, "# edited\n"...), 0o600))
	if again := deploy(t, args...); len(again.Changes) > 0 || len(again.Warnings) != 1 || again.DSN != first.DSN {
		t.Errorf("the second run: %+v", again)
	}
	s[2].Shell(t, `test ! -e /etc/holdfast/orders/ca.key; ! grep edited /etc/holdfast/orders/node.yaml`)
	contains(t, holdfast(t, 4, "cluster", "deploy", other, "--ssh-config", network.Config), "belongs to another node")

	holdfast(t, 0, "cluster", "join", dir, "--node", "w="+s[3].Addr+",witness")
	if joined := deploy(t, args...); len(joined.Changes) == 0 || slices.ContainsFunc(joined.Changes, func(c string) bool { return !strings.HasPrefix(c, "w: ") }) {
		t.Errorf("adding w changed %q", joined.Changes)
	}
	if got := s[3].Shell(t, psql, first.DSN, "SELECT started = pg_postmaster_start_time() FROM t"); got != "t" {
		t.Errorf("the primary restarted: %s, then %s", before, got)
	}
}

// TestDeployFollowsTheCluster replaces every host, the first one after it has died.
func TestDeployFollowsTheCluster(t *testing.T) {
	testenv.SkipUnlessLong(t)
	network := sshtest.NewDebian(t)
	s := network.Servers(t, "", "a", "b", "c", "d", "e", "web")
	a, b, c, d, e, web := s[0], s[1], s[2], s[3], s[4], s[5]
	dir := initCluster(t, s[:3])
	args := []string{dir, "--ssh-config", network.Config, "--timeout", "3m"}
	deploy(t, args...)
	must(t, web.SSH.Upload(t.Context(), network.Binary, "/usr/bin/holdfast", 0o755))
	must(t, web.SSH.Upload(t.Context(), "../../../packaging/holdfast-proxy@.service", "/etc/systemd/system/holdfast-proxy@.service", 0o644))
	startProxy(t, a, web)

	// A member whose agent answers must not miss a change.
	c.Shell(t, "systemctl stop ssh")
	contains(t, holdfast(t, 2, append([]string{"cluster", "deploy"}, args...)...), "no host was changed", "cannot connect")

	must(t, c.Off(t.Context()))
	contains(t, holdfast(t, 4, append([]string{"cluster", "deploy", "--upgrade"}, args...)...), "c is down")
	holdfast(t, 0, "cluster", "join", dir, "--node", "d="+d.Addr)
	contains(t, strings.Join(deploy(t, args...).Warnings, "\n"), "c is down", "cluster leave c")
	contains(t, a.Shell(t, "holdfast cluster leave c --yes"), `agents: ["`+a.Addr+`:7400", "`+b.Addr+`:7400", "`+d.Addr+`:7400"]`)
	awaitReady(t, a)
	if again := deploy(t, args...); len(again.Changes)+len(again.Warnings) > 0 {
		t.Errorf("after the removal: %+v", again)
	}

	// b's host still runs. The name c comes back on another host.
	holdfast(t, 0, "cluster", "join", dir, "--replace", "--node", "c="+e.Addr)
	deploy(t, args...)
	a.Shell(t, "holdfast cluster leave b --yes")
	awaitOutput(t, b, "journalctl -u "+nodeUnit, "b was removed from the cluster") // with --only b, no other host is asked
	b.Shell(t, "systemctl disable --now "+nodeUnit)
	awaitReady(t, a)
	if again := deploy(t, args...); len(again.Changes) > 0 {
		t.Errorf("a former member was changed: %q", again.Changes)
	}
	contains(t, holdfast(t, 4, append([]string{"cluster", "deploy", "--only", "b"}, args...)...), "have left the cluster")

	const outdated = "lists former members"
	status := a.Shell(t, "holdfast status")
	contains(t, status, outdated)
	fix := regexp.MustCompile("`(agents: .*?)`").FindStringSubmatch(a.Shell(t, `holdfast status | tr -s '\n ' ' '`))
	if fix == nil {
		t.Fatalf("no fix in:\n%s", status)
	}
	web.Shell(t, `sed -i -e '/^  - /d' -e "s/^agents:.*/$1/" "$2"; systemctl stop "$3"; rm -r /var/lib/private/holdfast-proxy-orders; systemctl start "$3"`, fix[1], proxyFile, proxyUnit)
	eventually(t, "the end of the warning", func(context.Context) bool {
		status := a.Shell(t, "holdfast status")
		return strings.Contains(status, "routing to") && !strings.Contains(status, outdated)
	})
}
