package backup

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"filippo.io/age"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/alarm"
	"github.com/holdfast-db/holdfast/internal/archive/branch"
	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/testutil/clustertest"
	"github.com/holdfast-db/holdfast/internal/testutil/s3test"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

const countOrders = "SELECT count(*) FROM public.orders"

// rollbackOutput has the JSON fields of the plan and of the result.
type rollbackOutput struct {
	To      api.Position
	GivenUp api.Position `json:"given_up"`
	api.Preview
	Copies      []string
	Warnings    []string
	UndoCommand string   `json:"undo_command"`
	NotCarried  []string `json:"not_carried"`
}

func exists(path string) bool {
	_, err := os.Stat(path)
	return err == nil
}

// newOrders configures a cluster with an archive.
func newOrders(t *testing.T, o clustertest.Options) fixture {
	c := newCluster(t, o)
	c.add("archive", "url: file://"+filepath.Join(c.Dir, "archive"))
	return c
}

// fillOrders starts the cluster, and adds 100 orders after its first backup.
func (c fixture) fillOrders() {
	c.Bootstrap()
	c.awaitBackupAfter("")
	c.Primary().Exec("postgres", "CREATE TABLE public.orders AS SELECT generate_series(1, 100) id")
}

// deleteOrders leaves 10 orders, and returns the flag for the time before.
func (c fixture) deleteOrders() (target string) {
	target = "--to-time=" + time.Now().Format(time.RFC3339Nano)
	c.Primary().Exec("postgres", "DELETE FROM public.orders WHERE id > 10")
	return target
}

func (c fixture) rollBack(n *clustertest.Node, flags ...string) (out rollbackOutput) {
	c.t.Helper()
	c.must(json.Unmarshal([]byte(n.MustRun(append([]string{"cluster", "rollback", "--json"}, flags...)...)), &out))
	return out
}

// wantOrders waits until the cluster is healthy with so many orders on every member, and has no alarm or leftover.
func (c fixture) wantOrders(count int, allowed ...alarm.Kind) {
	c.t.Helper()
	c.AwaitHealthy()
	for _, n := range c.Nodes {
		if exists(n.DataDir()) {
			c.awaitTrue(n, fmt.Sprintf("SELECT (%s) = %d", countOrders, count))
		}
	}
	c.awaitArchived()
	c.Eventually("no alarm and no leftover", func() error {
		for _, m := range c.AwaitHealthy().Members {
			for kind, text := range testenv.OwnAlarms(m.Alarms) {
				if !slices.Contains(allowed, kind) {
					return fmt.Errorf("%s has the alarm %s: %s", m.Node, kind, text)
				}
			}
			if left, _ := filepath.Glob(c.Node(m.Node).DataDir() + ".*"); len(left) > 0 {
				return fmt.Errorf("%s has %v", m.Node, left)
			}
		}
		return nil
	})
}

func (c fixture) psql(dsn, query string) string {
	c.t.Helper()
	out, _ := exec.CommandContext(c.t.Context(), filepath.Join(c.BinDir, "psql"), "-XAtc", query, dsn).CombinedOutput()
	return strings.TrimSpace(string(out))
}

func (c fixture) wantBranch(orders string, flags ...string) {
	c.t.Helper()
	n := c.Primary()
	dir := "--dir=" + filepath.Join(n.Dir(), "branches")
	var b branch.Branch
	c.must(json.Unmarshal([]byte(n.MustRun(append([]string{"branch", "create", "check", "--json", dir}, flags...)...)), &b))
	defer n.MustRun("branch", "drop", "check", dir)
	if got := c.psql(b.DSN, countOrders); got != orders || len(b.Warnings) > 0 {
		c.t.Errorf("a branch with %v has %s orders, want %s; warnings: %v", flags, got, orders, b.Warnings)
	}
}

func TestRollbackAndUndo(t *testing.T) {
	c := newOrders(t, clustertest.Patient)
	c.fillOrders()
	primary, standby := c.Primary(), c.Standbys()[0]
	primary.Exec("postgres", "CREATE ROLE leaver", "CREATE ROLE locked LOGIN", "CREATE ROLE demoted IN ROLE pg_monitor", "CREATE UNLOGGED TABLE public.cache AS SELECT 1")
	target := c.deleteOrders()
	primary.Exec("postgres", "CREATE ROLE joiner", "DROP ROLE leaver", "ALTER ROLE app PASSWORD 'later'", "ALTER SYSTEM SET work_mem = '7MB'")
	primary.Exec("postgres", "SELECT pg_create_physical_replication_slot('barman_1')", "ALTER ROLE locked NOLOGIN", "REVOKE pg_monitor FROM demoted",
		"CREATE SUBSCRIPTION feed CONNECTION 'dbname=none' PUBLICATION p WITH (connect = false)")
	afterDelete := "--to-time=" + time.Now().Format(time.RFC3339Nano)
	primary.MustRun("config", "set", "random_page_cost=1.5")

	plan := c.rollBack(standby, target, "--dry-run", "--old-values")
	changes := fmt.Sprint(plan.Changes.RolesRemoved, plan.Changes.RolesRestored, plan.Changes.PasswordsReverted, plan.Changes.RightsReverted,
		plan.Changes.SubscriptionsRemoved, plan.Changes.PhysicalSlots, plan.Changes.UnloggedTables, len(plan.Copies), plan.Warnings)
	if want := "[joiner] [leaver] [app] [demoted locked] [feed] [barman_1] [postgres.public.cache] 3 []"; changes != want {
		t.Errorf("the dry run shows %s, want %s", changes, want)
	}
	if got := c.psql("port=5432 user=holdfast dbname=postgres host="+plan.SocketDir, "SELECT pg_is_in_recovery(), ("+countOrders+")"); got != "t|100" {
		t.Errorf("the copy answers %q", got)
	}
	c.wantText(standby.MustRun("status"), "a restored copy for a rollback")
	c.wantText(standby.Run("cluster", "rollback", target).String(), "gives up every later commit", "Roles that are removed: joiner", "add --yes")
	if got := primary.Exec("postgres", countOrders); got != "10" {
		t.Fatalf("there are %s orders without a confirmation", got)
	}

	done := c.rollBack(standby, target, "--yes")
	c.wantBranch("100") // as soon as the command has ended
	if log, _ := os.ReadFile(primary.LogFile()); strings.Contains(string(log), "checking that the archive has no other writer") {
		t.Error("the new timeline was archived only after the wait of a cold start")
	}
	c.wantOrders(100)
	c.wantText(standby.MustRun("status"), "the cluster was rolled back to", fmt.Sprint("--timeline ", done.GivenUp.Timeline))
	if got := primary.Exec("postgres", "SELECT current_setting('work_mem') || current_setting('random_page_cost')"); got != "7MB1.5" { // ALTER SYSTEM applies to one member
		t.Errorf("the settings are %s", got)
	}
	c.wantBranch("10", fmt.Sprint("--timeline=", done.GivenUp.Timeline))
	c.wantBranch("10", afterDelete)
	c.wantText(primary.MustRun("backup", "list"), "that a rollback gave up")
	c.wantText(primary.Run("cluster", "rollback", "--to-time=1 hour ago").String(), "before the end of backup", "Restorable on the present timeline")

	c.Primary().Exec("postgres", "INSERT INTO public.orders VALUES (101)")
	c.failOver()
	c.wantOrders(101)
	undone := c.rollBack(primary, append(strings.Fields(done.UndoCommand)[3:], "--yes")...)
	c.wantOrders(10)
	c.wantBranch("101", fmt.Sprint("--timeline=", undone.GivenUp.Timeline))
	c.wantBranch("10")
}

// A quiet database has its targets at the edges of a segment, after a backup or a switch.
func TestRollbackTargets(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := newOrders(t, clustertest.Options{Nodes: []string{"a", "b", "w,witness"}})
	c.fillOrders()
	const afterSwitch = "SELECT '0/0'::pg_lsn + ceil((pg_switch_wal() - '0/0') / 2 ^ 24)::bigint * (1 << 24)"
	for i, before := range []func() (target string){
		func() string {
			c.Primary().MustRun("backup", "create")
			c.Primary().Exec("postgres", "SELECT pg_create_restore_point('quiet')")
			return "--to-name=quiet"
		},
		func() string { return "--to-lsn=" + c.Primary().Exec("postgres", afterSwitch) },
		func() string { return "--to-lsn=" + c.Primary().Exec("postgres", afterSwitch+" + 48") }, // inside a record
		func() string { // one that spans segments
			return "--to-lsn=" + c.Primary().Exec("postgres", "SELECT pg_logical_emit_message(true, 'test', repeat('x', 40000000)) - 8")
		},
		func() string {
			c.fillSegments(1)
			return "--before-xid=" + c.Primary().Exec("postgres", "UPDATE public.orders SET id = 0 WHERE id = 1 RETURNING xmin::text")
		},
	} {
		target := before()
		t.Logf("target %d is %s", i, target)
		c.deleteOrders()
		if plan := c.rollBack(c.Primary(), target, "--dry-run"); len(plan.Warnings) > 0 {
			t.Errorf("the copy for %s has warnings: %v", target, plan.Warnings)
		}
		c.rollBack(c.Primary(), target, "--yes")
		c.wantOrders(100)
		c.wantBranch("100")
	}
}

// The former primary has every commit that is given up, and more WAL than the new history.
func TestRollbackWithoutAMember(t *testing.T) {
	testenv.SkipUnlessLong(t)
	for name, nodes := range map[string][]string{"three with data": nil, "a witness": {"a", "b", "w,witness"}} {
		t.Run(name, func(t *testing.T) {
			c := newOrders(t, clustertest.Options{Nodes: nodes})
			c.fillOrders()
			target := c.deleteOrders()
			c.fillSegments(3)
			c.awaitArchived()
			away := c.Node(c.AwaitHealthy().Primary)
			away.Kill()
			c.Await("the cluster to do without it", func(s api.Status) bool { return s.Open && s.Primary != away.Name && !slices.Contains(s.S, away.Name) })
			c.rollBack(c.Primary(), target, "--yes")

			if last := c.Primary(); nodes != nil { // the witness and the old history are a majority
				last.Kill()
				away.Start()
				c.Await("a majority", func(s api.Status) bool { return s.Known && !s.Open })
				c.wantText(away.Run("failover", "--allow-data-loss", "--yes").String(), "exit code")
				if s, _ := away.Status(); s.Primary == away.Name {
					t.Fatalf("%s was elected with the old history", away.Name)
				}
				last.Start()
			} else {
				away.Start()
			}
			c.wantOrders(100)
			away.MustRun("switchover", away.Name)
			c.wantOrders(100)
		})
	}
}

func TestRollbackReopensTheOldState(t *testing.T) {
	testenv.SkipUnlessLong(t)
	s3 := s3test.Start(t)
	bucket, err := url.Parse(s3.Endpoint)
	if err != nil {
		t.Fatal(err)
	}
	var upWhile atomic.Pointer[string] // a file
	front := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if file := upWhile.Load(); file != nil && !exists(*file) {
			http.Error(w, "down", http.StatusServiceUnavailable)
			return
		}
		httputil.NewSingleHostReverseProxy(bucket).ServeHTTP(w, r)
	}))
	t.Cleanup(front.Close)
	c := newCluster(t, clustertest.Options{InitFlags: s3Flags(s3, front.URL)})
	c.fillOrders()
	target, primary := c.deleteOrders(), c.Primary()
	c.wantText(primary.Run("cluster", "rollback", "--to-time=2001-01-01").String(), "before the end of backup", "Restorable:")
	c.wantText(c.answerNo(primary, "cluster rollback "+target), "nothing was done")
	c.wantOrders(10)

	// A promoted copy has left the archive's history.
	plan := c.rollBack(primary, target, "--dry-run")
	c.psql("port=5432 user=holdfast dbname=postgres host="+plan.SocketDir, "SELECT pg_promote()")
	c.wantText(primary.Run("cluster", "rollback", target, "--yes").String(), "promoted or changed")
	primary.MustRun("cluster", "rollback", "--abort")
	c.wantOrders(10)

	// The bucket fails just when the primary stops.
	load := c.StartLoad()
	upWhile.Store(new(filepath.Join(primary.DataDir(), "postmaster.pid")))
	c.wantText(primary.Run("cluster", "rollback", target, "--yes").String(), "abandoned", "accepts writes on the old state", "the archive could not catch up")
	load.Verify()
	upWhile.Store(nil)
	c.wantText(primary.Run("cluster", "rollback", target).String(), "The last rollback was abandoned", "add --yes")
	c.rollBack(primary, target, "--yes")
	c.wantOrders(100)
}

func TestRollbackSurvivesPowerCuts(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := newOrders(t, clustertest.Options{})
	c.fillOrders()
	c.Primary().Exec("postgres", "CREATE SEQUENCE public.ids")
	inPhase := func(phase cluster.RollbackPhase) func(*clustertest.Node) bool {
		return func(n *clustertest.Node) bool {
			s, _ := n.Status()
			return s.Rollback != nil && s.Rollback.Phase == phase
		}
	}
	for _, cut := range []struct {
		name    string
		reached func(*clustertest.Node) bool
	}{
		{"restoring", func(n *clustertest.Node) bool { return exists(n.DataDir() + ".holdfast-rollback/base") }},
		{"stopping", inPhase(cluster.RollbackStopping)},
		{"swapping", func(n *clustertest.Node) bool { return exists(filepath.Join(n.StateDir(), "incarnation.next")) }},
		{"starting", inPhase(cluster.RollbackStarting)},
	} {
		for _, all := range []bool{true, false} {
			t.Logf("cutting the power while %s, on all hosts: %t", cut.name, all)
			target, primary := c.deleteOrders(), c.Primary()
			lastID := primary.Exec("postgres", "SELECT max(nextval('public.ids')) FROM generate_series(1, 100)")
			ended := make(chan clustertest.Result, 1)
			go func() { ended <- primary.Run("cluster", "rollback", target, "--yes") }()
			for len(ended) == 0 && !cut.reached(primary) {
				time.Sleep(200 * time.Microsecond)
			}
			victims := []*clustertest.Node{primary}
			if all {
				victims = append(victims, slices.DeleteFunc(slices.Clone(c.Nodes), func(n *clustertest.Node) bool { return n == primary })...)
			}
			for _, n := range victims {
				n.Kill()
			}
			if !all {
				c.Primary()
			}
			for _, n := range victims {
				n.Start()
			}
			first := <-ended
			c.AwaitHealthy()
			if got := c.Primary().Exec("postgres", countOrders); got != "10" && got != "100" {
				t.Fatalf("there are %s orders", got)
			}
			if first.Code != 0 {
				c.rollBack(primary, target, "--yes")
			}
			c.wantOrders(100)
			if c.Primary().Exec("postgres", "SELECT nextval('public.ids') > "+lastID) != "t" {
				t.Fatalf("an ID up to %s was given out again", lastID)
			}
		}
	}
}

// The agents finish a rollback whose command has gone. A later command with the same words may mean another one.
func TestRollbackAfterAnUnseenOne(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := newOrders(t, clustertest.Options{Nodes: []string{"a", "b", "w,witness"}})
	c.fillOrders()
	n := c.Primary()
	const byName, byAge = "--to-name=before", "--to-time=0.1s ago"
	unseen := func(target string) {
		earlier := c.AwaitHealthy().Rollback
		cmd := exec.CommandContext(t.Context(), n.Binary, "cluster", "rollback", target, "--yes", "--config", n.ConfigFile())
		c.must(cmd.Start())
		c.Eventually("a new rollback", func() error {
			if s, _ := n.Status(); s.Rollback == nil || earlier != nil && s.Rollback.Since == earlier.Since {
				return errors.New("none has begun")
			}
			return nil
		})
		c.must(cmd.Process.Kill())
		_ = cmd.Wait() // killed
		c.wantOrders(100)
	}
	mistake := func() {
		n.Exec("postgres", "SELECT pg_create_restore_point('before')")
		c.deleteOrders()
	}
	mistake()
	unseen(byName)
	n.Exec("postgres", "INSERT INTO public.orders VALUES (101)")
	c.rollBack(n, byName, "--yes")
	c.wantOrders(101)

	n.Exec("postgres", "DELETE FROM public.orders WHERE id = 101")
	mistake()
	unseen(byName)
	mistake()
	c.rollBack(n, byName, "--yes")
	c.wantOrders(100)

	unseen(byAge)
	if r := n.Run("cluster", "rollback", byAge, "--yes"); r.Code != 4 || !strings.Contains(r.Stderr, "nothing has changed now") {
		t.Errorf("a relative time after the last rollback gives %s", r)
	}
}

func TestRollbackIntoAMigration(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := newOrders(t, clustertest.Options{Nodes: []string{"a", "b", "w,witness"}})
	c.fillOrders()
	n := c.Primary()
	n.Exec("postgres", "BEGIN", "ALTER TABLE public.orders ADD note text", "SELECT pg_create_restore_point('inside')", "DELETE FROM public.orders", "COMMIT")
	plan := c.rollBack(n, "--to-name=inside", "--dry-run")
	if !slices.Equal(plan.LockedIn, []string{"postgres"}) {
		t.Errorf("the copy has locked tables in %v, want postgres", plan.LockedIn)
	}
	if got := c.psql("port=5432 user=holdfast dbname=postgres host="+plan.SocketDir, countOrders); !strings.Contains(got, "lock timeout") {
		t.Errorf("a query of the locked table gives %q", got)
	}
	c.rollBack(n, "--to-name=inside", "--yes")
	c.wantOrders(100)
}

// A standby refuses logins while such a transaction is open, and nothing ends that of the copy.
func TestRollbackIntoManySubtransactions(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := newOrders(t, clustertest.Options{Nodes: []string{"a"}})
	c.fillOrders()
	n := c.Primary()
	job, err := pgx.Connect(t.Context(), n.SuperuserDSN("postgres"))
	c.must(err)
	defer func() { _ = job.Close(t.Context()) }()
	_, err = job.Exec(t.Context(), "BEGIN;"+strings.Repeat("SAVEPOINT s; INSERT INTO public.orders VALUES (0);", 100))
	c.must(err)
	n.MustRun("backup", "create")
	n.Exec("postgres", "SELECT pg_create_restore_point('inside')")
	_, err = job.Exec(t.Context(), "COMMIT")
	c.must(err)
	c.wantText(fmt.Sprint(c.rollBack(n, "--to-name=inside", "--dry-run").Warnings), "more than 64 subtransactions", "choose a target before")
	c.rollBack(n, "--to-name=inside", "--yes")
	if got := n.Exec("postgres", countOrders); got != "100" {
		t.Errorf("there are %s orders", got)
	}
}

func TestRollbackListsPreparedTransactions(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := newOrders(t, clustertest.Options{Nodes: []string{"a"}})
	c.fillOrders()
	n := c.Primary()
	n.MustRun("config", "set", "max_prepared_transactions=2")
	n.MustRun("cluster", "stop")
	n.MustRun("cluster", "start")
	c.AwaitHealthy()
	n.Exec("postgres", "BEGIN", "DELETE FROM public.orders WHERE id = 1", "PREPARE TRANSACTION 'it''s 1'", "SELECT pg_create_restore_point('prepared')", "COMMIT PREPARED 'it''s 1'")
	const statement = "ROLLBACK PREPARED 'it''s 1';"
	c.wantText(n.MustRun("cluster", "rollback", "--to-name=prepared", "--yes"), "In database postgres:", statement)
	if got := n.Exec("postgres", statement, countOrders); got != "100" {
		t.Errorf("there are %s orders", got)
	}
}

// A single node with an encrypted archive and its copy, a tablespace, and WAL on another disk.
func TestRollbackKeepsDisks(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := newOrders(t, clustertest.Options{Nodes: []string{"a"}})
	key, err := age.GenerateHybridIdentity()
	c.must(err)
	a, keyFile, second := c.Nodes[0], filepath.Join(c.Dir, "age.key"), filepath.Join(c.Dir, "copy")
	c.must(os.WriteFile(keyFile, []byte(key.String()), 0o600))
	c.add("archive", "age_recipients: "+key.Recipient().String(), "copy_to: {url: 'file://"+second+"', interval: 1s}")
	c.fillOrders()
	walDisk, early, late := filepath.Join(a.Dir(), "wal"), filepath.Join(a.Dir(), "early"), filepath.Join(a.Dir(), "late")
	a.MustRun("cluster", "stop")
	c.must(os.Rename(filepath.Join(a.DataDir(), "pg_wal"), walDisk))
	c.must(os.Symlink(walDisk, filepath.Join(a.DataDir(), "pg_wal")))
	a.MustRun("cluster", "start")
	c.mkdirForPostgres(a, early)
	c.mkdirForPostgres(a, late)
	a.Exec("postgres", "CREATE TABLESPACE early LOCATION '"+early+"'", "ALTER TABLE public.orders SET TABLESPACE early")
	keyFlag := "--age-identity-file=" + keyFile
	c.wantText(a.Run("cluster", "rollback", c.deleteOrders(), "--yes", keyFlag).String(), "a tablespace was created just before it")
	a.Exec("postgres", "INSERT INTO public.orders SELECT generate_series(11, 100)", "SELECT pg_switch_wal()", "CHECKPOINT")
	target := c.deleteOrders()
	a.Exec("postgres", "CREATE TABLESPACE late LOCATION '"+late+"'", "CREATE TABLE public.later () TABLESPACE late")
	certificate := filepath.Join(a.DataDir(), "users.crt")
	a.Exec("postgres", "COPY (SELECT 1) TO '"+certificate+"'")

	c.wantText(a.Run("cluster", "rollback", target, "--yes").String(), "encrypted")
	done := c.rollBack(a, target, "--yes", keyFlag)
	c.wantOrders(100, "degraded")
	c.wantEntries(early, "PG_")
	if left, _ := os.ReadDir(late); len(left) > 0 {
		t.Errorf("the tablespace that is gone has left %v", left)
	}
	_, err = os.Stat(certificate)
	c.must(err)
	if at, _ := os.Readlink(filepath.Join(a.DataDir(), "pg_wal")); at != walDisk {
		t.Errorf("pg_wal leads to %q", at)
	}
	now := time.Now()
	c.Await("the copy", func(s api.Status) bool { return s.Archive.LastCopy.After(now) })
	fromCopy := []string{"--from", filepath.Join(second, clustertest.Name), "--pg-bin", c.BinDir, keyFlag}
	c.wantBranch("100", fromCopy...)
	c.wantBranch("10", append(fromCopy, fmt.Sprint("--timeline=", done.GivenUp.Timeline))...)

	a.MustRun("backup", "create")
	a.MustRun("backup", "prune", "--keep", "1")
	c.wantBranch("10", keyFlag, fmt.Sprint("--timeline=", done.GivenUp.Timeline))
}

// BenchmarkRollback measures how long writes stop. pgbench runs for half a minute between the last
// checkpoint and the target, and the new primary replays that WAL again.
//
//	HOLDFAST_BENCH_MB=5120 HOLDFAST_DISK=1 go test ./internal/e2e/backup -run '^$' -bench Rollback -benchtime 1x -timeout 1h
func BenchmarkRollback(b *testing.B) {
	megabytes, err := strconv.Atoi(cmp.Or(os.Getenv("HOLDFAST_BENCH_MB"), "100"))
	if err != nil {
		b.Fatal(err)
	}
	c := clustertest.Start(b, clustertest.Options{Nodes: []string{"a", "b", "w,witness"}, InitFlags: []string{"--archive", b.TempDir()}})
	pgbench := func(args ...string) {
		out, err := exec.CommandContext(b.Context(), filepath.Join(c.BinDir, "pgbench"), append(args, c.Primary().AppDSN())...).CombinedOutput()
		if err != nil {
			b.Fatalf("%v: %s", err, out)
		}
	}
	pgbench("-i", "-s", strconv.Itoa(max(megabytes/15, 1)), "-I", "dtGvp")
	c.AwaitHealthy()
	c.Primary().MustRun("backup", "create")
	load := c.StartLoad()
	pgbench("-n", "-c", "4", "-T", "30")
	target := time.Now()
	c.Primary().Exec(clustertest.AppUser, "DROP TABLE public.pgbench_accounts")
	began := time.Now()
	c.Primary().MustRun("cluster", "rollback", "--yes", "--to-time", target.Format(time.RFC3339Nano))
	b.ReportMetric(time.Since(began).Seconds(), "s-command")
	load.AwaitWrites()
	load.Stop()
	b.ReportMetric(load.Acks().LongestGap(began).Seconds(), "s-downtime")
	b.Log(c.Primary().Exec(clustertest.AppUser, "SELECT pg_size_pretty(pg_database_size(current_database()))"))
}
