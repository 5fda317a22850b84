package compat

import (
	"bytes"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"filippo.io/age"

	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/infra/pki"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/postgres/wal"
	"github.com/holdfast-db/holdfast/internal/proxy/protocol"
	"github.com/holdfast-db/holdfast/internal/testutil/clustertest"
	"github.com/holdfast-db/holdfast/internal/testutil/released"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// The TestRecord… tests take the steps that leave a release's files: see released.Record. The
// TestReleased… tests of each package expect the results of exactly these steps.

func matching(pattern string) func(string) bool { return regexp.MustCompile(pattern).MatchString }

func TestRecordFiles(t *testing.T) {
	testenv.SkipUnlessLong(t)
	dir := filepath.Join(t.TempDir(), "orders")
	holdfast(t, "cluster", "init", "orders", "--out", dir, "--profile", "patient", "--mode", "required", "--memory", "16GB", "--archive", "file:///var/backups/pg",
		"--node", "a=10.0.0.1,zone=x,priority=2", "--node", "b=10.0.0.2,zone=y", "--node", "c=10.0.0.3,zone=z", "--node", "r=10.0.0.4,reader", "--node", "w=10.0.0.5,witness")
	nodeYAML := filepath.Join(dir, "a", "node.yaml")
	released.Record(t, "node.yaml", readFile(t, nodeYAML))
	for _, o := range offlineOutputs(nodeYAML) {
		released.Record(t, o.file, holdfast(t, append(o.args, "--json")...))
	}
	released.RecordDir(t, "chart", chartDir, matching(`^values\.(yaml|schema\.json)$`))
}

func TestRecordCluster(t *testing.T) {
	testenv.SkipUnlessLong(t)
	key, err := age.GenerateX25519Identity() //nolint:staticcheck // users of the releases have such keys
	must(t, err)
	archive := testenv.Memory(t)
	c := clustertest.Start(t, clustertest.Options{Nodes: []string{"a,zone=x", "b,zone=y", "c,zone=z"},
		InitFlags: []string{"--profile", "patient", "--archive", archive, "--archive-age-recipient", key.Recipient().String()}})
	a, b := c.Node("a"), c.Node("b")
	c.Await("a backup", func(s api.Status) bool { return s.Archive.Backups == 1 })
	switchover(c, b)
	b.MustRun("config", "set", "work_mem=12MB", "--hba", "hostssl app app 192.0.2.0/24 scram-sha-256")
	c.AddNode("d")
	d := c.StartJoin("d,zone=x")
	c.AwaitMembers("a", "b", "c", "d")
	b.MustRun("cluster", "leave", "c", "--yes")
	c.AwaitMembers("a", "b", "d")
	recordProxy(t, c)
	b.MustRun("pause")
	c.Eventually("the pause on a", func() error {
		if s, err := a.Status(); err != nil || !s.Paused {
			return errors.Join(err, errors.New("not paused"))
		}
		return nil
	})
	awaitFile(t, filepath.Join(a.StateDir(), "failovers.json"))
	for _, n := range []*clustertest.Node{a, d, b} {
		n.Kill()
	}
	released.RecordDir(t, "state", a.StateDir(), matching(`^(\w[-\w]*\.json|register/(raft\.db|voter)|incarnation|promise|system)$`))
	released.RecordDir(t, "identity", a.EtcDir(), matching(`^(bootstrapped\.json|ca\.crt)$`))
	released.RecordDir(t, "archives/encrypted-settings", archive, matching(`^test/holdfast/(identity\.json|settings/00000001)`))
	released.Record(t, "archives/age-test-key.txt", fmt.Appendln(nil, "# A test key. It protects only the sample archive beside it.\n"+key.String()))

	a.Start()
	c.Eventually("the agent", func() error { _, err := a.Status(); return err })
	background(t, a, "cluster", "recover", "--yes")
	released.Record(t, "recovery.json", awaitFile(t, filepath.Join(a.StateDir(), "recovery.json")))
}

// recordProxy records a pooling proxy's files, and its first messages with the primary's agent.
func recordProxy(t *testing.T, c *clustertest.Cluster) {
	file, state := c.IssueProxy("web", "--role", clustertest.AppUser), t.TempDir()
	text := readFile(t, file)
	released.Record(t, "proxy/proxy.yaml", text)
	issued, err := config.ParseProxy(file, text)
	must(t, err)

	// The proxy's first address is this test's, which passes the conversation on.
	primary := c.Primary()
	listener, err := net.Listen("tcp", c.Address())
	must(t, err)
	defer func() { _ = listener.Close() }()
	must(t, os.WriteFile(file, regexp.MustCompile(`(  - ".*"\n)+`).ReplaceAll(text, fmt.Appendf(nil, "  - %q\n", listener.Addr())), 0o600))
	p := c.NewProxy(file, "--pool", "--state", state)
	deadline := time.Now().Add(clustertest.Timeout)
	must(t, listener.(*net.TCPListener).SetDeadline(deadline))
	down, err := listener.Accept()
	must(t, err)
	defer func() { _ = down.Close() }()
	up, err := net.Dial("tcp", net.JoinHostPort(primary.Host, strconv.Itoa(c.AgentPort)))
	must(t, err)
	defer func() { _ = up.Close() }()
	must(t, errors.Join(down.SetDeadline(deadline), up.SetDeadline(deadline)))
	first := make([]byte, 1)
	_, readErr := down.Read(first)
	_, writeErr := up.Write(first)
	id, idErr := pki.LoadIdentity(primary.EtcDir())
	must(t, errors.Join(readErr, writeErr, idErr))
	live, liveErr := pki.NewLiveIdentity(primary.EtcDir(), id)
	clientTLS, clientErr := pki.ProxyClientTLS([]byte(issued.CA))
	must(t, errors.Join(liveErr, clientErr))
	proxy, agent := tls.Server(down, live.ProxyServerTLS()), tls.Client(up, clientTLS)
	reports, updates := protocol.Lines(proxy, protocol.MaxReport), protocol.Lines(agent, protocol.MaxUpdate)

	if !reports.Scan() {
		t.Fatal("no hello: ", reports.Err())
	}
	hello := []byte(reports.Text() + "\n")
	released.Record(t, "proxy/hello.json", hello)
	_, err = agent.Write(hello)
	must(t, err)
	var update []byte
	for !bytes.Contains(update, []byte(`"logins"`)) {
		if !updates.Scan() {
			t.Fatal("no update with logins: ", updates.Err())
		}
		update = []byte(updates.Text() + "\n")
	}
	released.Record(t, "proxy/update.json", update)
	_, err = proxy.Write(update)
	must(t, err)
	p.AwaitHealthy()
	p.Stop()
	released.RecordDir(t, "proxy/state", state, matching(`^proxy-.*\.json$`))
}

// A host that was reinstalled bootstraps again, and yields when it meets the other members.
func TestRecordSetAside(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := clustertest.Start(t, clustertest.Options{Nodes: []string{"a"}})
	a, joined := c.Node("a"), []string{"a"}
	for _, name := range []string{"b", "c"} {
		c.AddNode(name)
		c.StartJoin(name)
		joined = append(joined, name)
		c.AwaitMembers(joined...)
	}
	for _, n := range slices.Backward(c.Nodes) {
		n.Kill()
	}
	must(t, errors.Join(os.RemoveAll(a.StateDir()), os.RemoveAll(a.DataDir()), os.Remove(filepath.Join(a.EtcDir(), "bootstrapped.json"))))
	a.Start()
	c.Primary()
	c.Node("b").Start()
	c.Node("c").Start()
	released.Record(t, "set-aside.json", awaitFile(t, filepath.Join(a.StateDir(), "set-aside.json")))
}

// The first upgrade is rolled back after pg_upgrade, and the second completes. They go to
// PostgreSQL 15, so that the default suite can restore the new archive.
func TestRecordMajorUpgrade(t *testing.T) {
	testenv.SkipUnlessLong(t)
	t.Setenv("HOLDFAST_PG_BINDIR", testenv.PostgresMajor(t, 14))
	bin, archive := testenv.PostgresMajor(t, 15), testenv.Memory(t)
	c := clustertest.Start(t, clustertest.Options{InitFlags: []string{"--profile", "patient", "--archive", archive}})
	a := c.Primary()
	write := func(entries string) {
		for _, entry := range entries {
			c.Primary().Exec("postgres", "INSERT INTO public.ledger (entry) VALUES ('"+string(entry)+"')")
		}
	}
	a.Exec("postgres", "CREATE TABLE public.ledger (id serial PRIMARY KEY, entry text)")
	write("a")
	c.Await("a backup", func(s api.Status) bool { return s.Archive.Backups == 1 })
	keepsOutput(t, c, a, "output/upgrade-check.json", `\.(ok|from|to)$`, "upgrade", "--bin", bin, "--check")

	preventClones(t, a)
	background(t, a, "upgrade", "--bin", bin, "--yes")
	released.Record(t, "upgrade/cloning/postgres-version.json", awaitFile(t, filepath.Join(a.StateDir(), "postgres-version.json")))
	c.Await("a failed clone", cloneFailed)
	a.MustRun("upgrade", "--abort")
	c.Await("the rollback", func(s api.Status) bool { return !s.Upgrade.Active() && s.FailoverReady })
	c.AwaitHealthy()
	released.RecordDir(t, "upgrade/rolled-back", a.StateDir(), matching(`^postgres-version\.json$`))
	c.Primary().MustRun("upgrade", "--bin", bin, "--yes")
	c.AwaitHealthy()

	// Only the last backup is recorded, and it is small without the other databases.
	primary := c.Primary()
	primary.Exec("postgres", "UPDATE pg_database SET datistemplate = false", "DROP DATABASE template0", "DROP DATABASE template1",
		"DROP DATABASE "+clustertest.AppUser, "VACUUM FULL", "CHECKPOINT", "SELECT pg_switch_wal()", "CHECKPOINT")
	write("b")
	primary.MustRun("backup", "create")
	write("c")
	primary.Exec("postgres", "SELECT pg_create_restore_point('c')", "SELECT pg_switch_wal()")
	write("d")
	switchover(c, c.Standbys()[0])
	write("e")
	primary = c.Primary()
	primary.Exec("postgres", "ALTER SYSTEM SET work_mem = '7MB'", "SELECT pg_reload_conf()", "SELECT pg_switch_wal()")
	write("fg")
	end, err := wal.ParseLSN(primary.Exec("postgres", "SELECT pg_current_wal_flush_lsn()"))
	must(t, err)
	last := c.Await("a complete archive", func(s api.Status) bool { return s.Archive.StoredLSN >= end }).Archive.LastBackupID
	awaitStoredSetting(c, archive, "7MB")
	t.Setenv("HOLDFAST_PG_BINDIR", bin)
	primary.MustRun("backup", "verify")
	for _, n := range c.Nodes {
		n.Kill()
	}
	released.RecordDir(t, "upgrade/done", a.StateDir(), matching(`^((postgres-version|archives|lineage)\.json|register/(raft\.db|voter)|system)$`))
	released.RecordDir(t, "archives/upgraded/test", filepath.Join(archive, "test"), matching(`^holdfast/(identity|successor)\.json$`))
	dir := filepath.Join(archive, "test-pg15")
	begin := regexp.MustCompile(`begin_wal=(\w+)`).FindSubmatch(readFile(t, filepath.Join(dir, "base", last, "backup.info")))[1]
	ofBackup, segment := matching(`^(base|holdfast/backups)/`), regexp.MustCompile(`/([0-9A-F]{24})`)
	released.RecordDir(t, "archives/upgraded/test-pg15", dir, func(p string) bool {
		if ofBackup(p) {
			return strings.Contains(p, last)
		}
		m := segment.FindStringSubmatch(p)
		return m == nil || m[1] >= string(begin)
	})
}

// One import is aborted, and a second one completes. A trigger keeps each state that they store.
func TestRecordImport(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c, source := clustertest.Start(t, clustertest.Patient), startSource(t)
	n := c.Primary()
	n.MustRun("import", "start", source)
	n.Exec("postgres", "CREATE TABLE public.states (id serial, document text)",
		`CREATE FUNCTION public.keep() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN INSERT INTO public.states (document) VALUES (NEW.document); RETURN NULL; END'`,
		"CREATE TRIGGER keep AFTER UPDATE ON holdfast_import.state FOR EACH ROW WHEN (OLD.document <> NEW.document) EXECUTE FUNCTION public.keep()",
		"ALTER TABLE holdfast_import.state ENABLE ALWAYS TRIGGER keep")
	n.MustRun("import", "abort")
	n.MustRun("import", "start", source)
	finishImport(c)
	states, err := n.Query("postgres", "SELECT document FROM public.states ORDER BY id")
	must(t, err)
	released.Record(t, "import/states.jsonl", []byte(strings.Join(states, "\n")+"\n"))
}
