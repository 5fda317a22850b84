package backup

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/postgres/wal"
	"github.com/holdfast-db/holdfast/internal/testutil/clustertest"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// asPostgres runs a program as the user that runs Postgres.
func (c fixture) asPostgres(args ...string) {
	c.t.Helper()
	if os.Geteuid() == 0 {
		args = append([]string{"runuser", "-u", "postgres", "--"}, args...)
	}
	cmd := exec.CommandContext(c.t.Context(), args[0], args[1:]...)
	cmd.Dir = "/"
	if out, err := cmd.CombinedOutput(); err != nil {
		c.t.Fatalf("%v: %v\n%s", args, err, out)
	}
}

// sharedDir returns a new directory that Postgres can write.
func (c fixture) sharedDir(name string) string {
	dir := filepath.Join(c.Dir, name)
	c.must(os.Mkdir(dir, 0o777))
	c.must(os.Chmod(dir, 0o777))
	return dir
}

func TestPgBackRest(t *testing.T) {
	testenv.SkipUnlessLong(t)
	if _, err := exec.LookPath("pgbackrest"); err != nil {
		t.Skip(err)
	}
	c := newCluster(t, clustertest.Options{})
	dir := c.sharedDir("pgbackrest")
	conf := func(n *clustertest.Node) string { return filepath.Join(dir, n.Name+".conf") }
	run := func(n *clustertest.Node, args ...string) {
		c.asPostgres(append([]string{"pgbackrest", "--config=" + conf(n), "--stanza=test"}, args...)...)
	}
	// The file "fault" runs before each push.
	fault := func(script string) { c.must(os.WriteFile(filepath.Join(dir, "fault"), []byte(script), 0o644)) }
	fault("")
	c.add("postgres", "settings:", "  archive_command: sh "+dir+"/fault && pgbackrest --config=CONF --stanza=test archive-push %p")
	for _, n := range c.Nodes {
		n.EditConfig(strings.NewReplacer("=CONF", "="+conf(n)).Replace)
		c.must(os.WriteFile(conf(n), fmt.Appendf(nil, "[global]\nrepo1-path=%[1]s/repo\nlock-path=%[1]s\nspool-path=%[1]s\nlog-level-file=off\nstart-fast=y\ncompress-type=lz4\n"+
			"[test]\npg1-path=%s\npg1-socket-path=%s\npg1-port=%d\npg1-user=holdfast\n", dir, n.DataDir(), n.RunDir(), c.Port), 0o644))
	}
	c.Bootstrap()
	run(c.Primary(), "stanza-create")
	load := c.StartLoad()
	run(c.Primary(), "backup")

	fault("exit 1")
	c.fillSegments(2)
	c.awaitAlarm("archive-command-failing", true)
	c.recycleWAL()
	c.failOver()
	c.fillSegments(1)
	c.failOver()

	fault("trap '' INT TERM QUIT; touch " + dir + "/hangs; sleep 100")
	c.Eventually("the hanging archiver", func() error {
		c.fillSegments(1)
		time.Sleep(time.Second)
		_, err := os.Stat(dir + "/hangs")
		return err
	})
	fault("")
	t.Log(c.Primary().MustRun("switchover"))
	load.Verify()
	c.awaitAlarm("archive-command-failing", false)
	run(c.Primary(), "check")
	c.awaitTrue(c.Primary(), "SELECT count(*) = 0 FROM pg_ls_archive_statusdir() WHERE name LIKE '%.ready'")

	// The steps of docs/cluster/backup-tools.md, on a host that lost everything.
	for _, n := range c.Nodes {
		n.Kill()
	}
	a := c.Nodes[0]
	c.asPostgres("find", a.DataDir(), "-mindepth", "1", "-delete")
	run(a, "restore", "--archive-mode=off")
	c.asPostgres("sed", "-i", "/^synchronous_standby_names/d; /^include_if_exists/d", filepath.Join(a.DataDir(), "holdfast.conf"))
	c.must(os.Symlink(dir, a.RunDir()))
	c.asPostgres(filepath.Join(c.BinDir, "pg_ctl"), "start", "-D", a.DataDir(), "-l", dir+"/log", "-o", fmt.Sprintf("-k %s -p %d", dir, c.Port))
	c.awaitTrue(a, "SELECT NOT pg_is_in_recovery()")
	c.checkLedger(a.SuperuserDSN("postgres"), load.Acks())
}

// TestManualsArchiveCommand uses the command that refuses to archive a file twice.
func TestManualsArchiveCommand(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := newCluster(t, clustertest.Options{})
	c.Bootstrap()
	dir, a := c.sharedDir("wal"), c.Nodes[0]
	c.wantText(a.MustRun("config", "set", "archive_command=test ! -f "+dir+"/%f && cp %p "+dir+"/%f"), "restart")
	c.awaitAlarm("archive-command-failing", true)
	a.MustRun("restart", "--rolling")
	c.AwaitHealthy()
	began := c.Primary().Exec("postgres", "SELECT pg_current_wal_lsn()")
	c.fillSegments(1)
	for _, n := range c.Nodes { // until then the members hold WAL from different positions
		c.awaitTrue(n, "SELECT restart_lsn > '"+began+"' FROM pg_replication_slots WHERE slot_name = 'holdfast_archive_command'")
	}
	c.fillSegments(2)
	a.MustRun("switchover")
	c.fillSegments(1)
	end, err := wal.ParseLSN(c.Primary().Exec("postgres", "SELECT pg_current_wal_lsn()"))
	c.must(err)
	c.fillSegments(1)
	c.Await("an empty queue", func(s api.Status) bool { return s.Archive.CommandLSN >= end })
	c.awaitAlarm("archive-command-failing", false)
	if failed := c.Primary().Exec("postgres", "SELECT failed_count FROM pg_stat_archiver"); failed != "0" {
		t.Errorf("archive_command failed %s times", failed)
	}
	t.Log(a.MustRun("status"))
}

func TestExternalReplicationClients(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := newCluster(t, clustertest.Options{})
	port := testenv.Port(t)
	c.add("postgres", fmt.Sprint("replication_port: ", port))
	c.Bootstrap()
	primary := c.Primary()
	primary.Exec("postgres", "CREATE ROLE holdfast_external REPLICATION LOGIN PASSWORD '"+clustertest.AppPassword+"'")
	t.Setenv("PGPASSWORD", clustertest.AppPassword)
	dsn := fmt.Sprintf("host=%s port=%d user=holdfast_external sslmode=require ", primary.Host, port)
	out, err := exec.CommandContext(t.Context(), filepath.Join(c.BinDir, "pg_basebackup"), "-d", dsn+"channel_binding=require", "-D", t.TempDir(), "-c", "fast", "-N").CombinedOutput()
	if err != nil {
		t.Errorf("pg_basebackup: %v\n%s", err, out)
	}

	member := primary.Exec("postgres", "SELECT application_name FROM pg_stat_replication WHERE sync_state = 'quorum'")
	for _, name := range []string{"application_name=" + member, "application_name=" + strings.ToUpper(member), "options=--application_name=" + member} {
		cmd := exec.CommandContext(t.Context(), filepath.Join(c.BinDir, "pg_receivewal"), "-d", dsn+name, "-D", t.TempDir(), "--synchronous")
		c.must(cmd.Start())
		t.Cleanup(func() { _ = cmd.Wait() })
	}
	c.awaitTrue(primary, "SELECT count(*) = 3 FROM pg_stat_replication WHERE usename = 'holdfast_external' AND flush_lsn IS NOT NULL AND sync_priority = 0")

	direct := fmt.Sprintf("port=%d ", c.Port)
	for options, want := range map[string]string{
		"replication=true password=wrong":               "password authentication failed",
		"replication=true sslmode=disable":              "needs TLS",
		"replication=database dbname=postgres":          "only physical replication",
		"replication=true user=holdfast_replication":    "only physical replication",
		direct + "replication=true":                     "client certificate",
		direct + "replication=database dbname=postgres": "pg_hba.conf rejects",
	} {
		conn, err := pgconn.Connect(t.Context(), dsn+options)
		c.wantText(fmt.Sprint(options, ": ", err), want)
		if err == nil {
			_ = conn.Close(context.Background())
		}
	}
	primary.MustRun("switchover")
}
