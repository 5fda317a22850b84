package upgrade

import (
	"cmp"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/testutil/clustertest"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

const (
	clonesLog = "cannot link the data directory"

	// churnSQL leaves dirty pages of a table and its indexes in every member's buffers.
	churnSQL = `CREATE TABLE IF NOT EXISTS churn (id int PRIMARY KEY, tag text UNIQUE, body text);
		INSERT INTO churn SELECT g, md5(g::text), repeat('x', g % 100) FROM generate_series(1, 20000) g ON CONFLICT (id) DO UPDATE SET tag = md5(churn.tag)`
)

func (c *fixture) expectLinked(want int) {
	c.t.Helper()
	if got := c.PromoteLinked(c.bin); got != want {
		c.t.Errorf("%d standbys have linked their files, want %d", got, want)
	}
}

// tableFile returns the path of a table's first file on a member.
func tableFile(n *clustertest.Node, table string) string {
	return filepath.Join(n.DataDir(), n.Exec(app, "SELECT pg_relation_filepath('"+table+"')"))
}

// pin keeps a table's file open, so that no copy can get its inode.
func (c *fixture) pin(n *clustertest.Node, table string) (isSameFile func() bool) {
	var f *os.File
	c.Eventually("the table on "+n.Name, func() error {
		path, err := n.Query(app, "SELECT pg_relation_filepath('"+table+"')")
		if err == nil {
			f, err = os.Open(filepath.Join(n.DataDir(), path[0]))
		}
		return err
	})
	c.t.Cleanup(func() { _ = f.Close() })
	return func() bool {
		before, _ := f.Stat()
		now, err := os.Stat(tableFile(n, table))
		return err == nil && os.SameFile(before, now)
	}
}

// From 13, pg_upgrade gives every relation another path. The keeper links after clients have
// changed everything that it has.
func TestLinkFromEveryVersion(t *testing.T) {
	testenv.SkipUnlessLong(t)
	for _, major := range []int{13, 14, 16, 17} {
		t.Run(fmt.Sprint(major), func(t *testing.T) {
			t.Parallel()
			c := start(t, clustertest.Options{BinDir: testenv.PostgresMajor(t, major)}, false)
			primary := c.Primary()
			primary.Exec(app, churnSQL, "VACUUM churn", "CREATE UNLOGGED TABLE scratch (id serial PRIMARY KEY)", "INSERT INTO scratch DEFAULT VALUES", "SELECT lo_from_bytea(0, 'large')",
				"CREATE TABLE bulk (id int, body text)", "COPY bulk (id) FROM PROGRAM 'seq 300000'", "CREATE INDEX ON bulk USING hash (id)", "CREATE INDEX ON bulk USING brin (id)",
				"CREATE TABLE toasted AS SELECT string_agg(md5(g::text), '') body FROM generate_series(1, 9000) g", "CREATE TABLE empty (id int PRIMARY KEY)", churnSQL)
			load := c.StartLoad()
			c.expect(primary, 0, c.args("--yes"), "Linking a standby takes")
			primary.Exec(app, churnSQL, "INSERT INTO bulk SELECT generate_series(1, 5000)", "VACUUM")
			load.Verify()
			c.awaitClean()
			c.expectLinked(2)
			if got := c.Primary().Exec(app, "INSERT INTO scratch DEFAULT VALUES", "SELECT count(*) FROM scratch"); got != "1" {
				t.Errorf("the unlogged table has %s rows after a promotion and an insert", got)
			}
		})
	}
}

// Each fault leaves one standby unfit in a way that pg_upgrade's own procedure would not notice.
func TestUnprovenStandbyClones(t *testing.T) {
	testenv.SkipUnlessLong(t)
	whileStopped := func(c *fixture, n *clustertest.Node, change func(table string)) {
		n.MustRun("pause") // or the standby may be rebuilt at once
		// A later vacuum would send images of all pages, which undo the fault.
		c.Primary().Exec(app, "ALTER TABLE churn SET (autovacuum_enabled = off)", "VACUUM (FREEZE, ANALYZE) churn", "CHECKPOINT")
		c.pin(n, "churn")
		table := tableFile(n, "churn")
		c.Eventually("a restartpoint", func() error {
			if checkpoint := "SELECT checkpoint_lsn FROM pg_control_checkpoint()"; n.Exec(app, "CHECKPOINT", checkpoint) != c.Primary().Exec(app, checkpoint) {
				return os.ErrNotExist
			}
			return nil
		})
		n.MustRun("fence", n.Name)
		c.await("its stop", func() bool { return !exists(filepath.Join(n.DataDir(), "postmaster.pid")) })
		change(table)
		n.MustRun("unfence", n.Name)
		c.AwaitHealthy()
	}
	for name, x := range map[string]struct {
		fault  func(*fixture, *clustertest.Node)
		reason string
	}{
		"unwritten": {func(c *fixture, n *clustertest.Node) {
			n.Exec(app, "SELECT pg_wal_replay_pause()")
			c.Primary().Exec(app, churnSQL)
		}, "this standby stopped at the checkpoint"},
		"truncated": {func(c *fixture, n *clustertest.Node) {
			whileStopped(c, n, func(table string) { must(c.t, os.Truncate(table, 8192)) })
		}, "has another size here"},
		"checksums": {func(c *fixture, n *clustertest.Node) {
			whileStopped(c, n, func(string) {
				must(c.t, asPostgres(filepath.Join(c.BinDir, "pg_checksums"), "--disable", "-D", n.DataDir()).Run())
			})
		}, "page checksums are enabled on only one"},
		"damaged": {func(c *fixture, n *clustertest.Node) {
			whileStopped(c, n, func(table string) {
				f, err := os.OpenFile(table, os.O_WRONLY, 0)
				must(c.t, err)
				_, err = f.WriteAt([]byte("damage"), 5000)
				must(c.t, cmp.Or(err, f.Close()))
			})
			n.Run("pages", "check", n.Name)
			c.Await("known damage", func(s api.Status) bool {
				return slices.ContainsFunc(s.Members, func(m api.Member) bool { return m.Node == n.Name && m.Pages != nil && m.Pages.Damaged() })
			})
			c.expect(n, 0, c.args("--check"), "Linking a standby", "damaged pages or an earlier holdfast: "+n.Name)
		}, "has damaged pages"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c := start(t, clustertest.Options{}, false)
			primary, unfit := c.Primary(), c.Standbys()[0]
			primary.Exec(app, churnSQL)
			load := c.StartLoad()
			x.fault(c, unfit)
			c.expect(primary, 0, c.args("--yes"), "runs PostgreSQL 18")
			load.Verify()
			primary.Run("resume")
			c.awaitClean()
			if !logged(unfit, clonesLog) || !logged(unfit, x.reason) {
				t.Errorf("%s does not say that it clones because %q", unfit.Name, x.reason)
			}
			c.expectLinked(1)
			c.PromoteAndCheck(unfit, c.bin, c.Rows())
		})
	}
}

// The only standby shares its tables with a directory of the new version when the primary is lost.
func TestRollbackWhileTheKeeperLinks(t *testing.T) {
	testenv.SkipUnlessLong(t)
	for _, s := range []step{stepNamed("standby-extracting"), stepNamed("standby-trying")} {
		t.Run(s.name, func(t *testing.T) {
			t.Parallel()
			c := start(t, clustertest.Options{Nodes: []string{"a", "b", "w,witness"}}, false)
			primary, keeper := c.Primary(), c.Standbys()[0]
			primary.Exec(app, churnSQL)
			const churned = "SELECT sum(hashtext(tag)) FROM churn"
			want, load := primary.Exec(app, churned), c.StartLoad()
			c.begin(keeper)
			c.await(s.name, func() bool { return s.reached(primary) })
			keeper.FreezeAgent() // or it could finish linking while the primary's processes are looked up
			primary.Kill()
			keeper.Signal(syscall.SIGCONT)
			if end := c.awaitEnd(); end != cluster.UpgradeRolledBack || keeper.Exec(app, churned) != want {
				t.Fatalf("the upgrade ended in phase %s, or the keeper's rows have changed", end)
			}
			c.expectVersion(c.old)
			keeper.Exec(app, "CREATE EXTENSION amcheck", checkIndexesSQL, "DROP EXTENSION amcheck")
			primary.Start()
			c.finish(load)
		})
	}
}

func TestKeeperLinksAfterCheckpoints(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := start(t, clustertest.Options{}, false)
	primary, keeper := c.Primary(), c.Standbys()[1]
	primary.Exec(app, churnSQL, "CREATE TABLE doomed AS SELECT 1 id")
	c.begin(primary)
	c.await("another standby's link", func() bool { return stepNamed("standby-extracting").reached(primary) })
	if s, _ := primary.Status(); s.Upgrade == nil || s.Upgrade.Keeper != keeper.Name {
		t.Fatalf("the keeper is not %s: %+v", keeper.Name, s.Upgrade)
	}
	keeper.Signal(syscall.SIGSTOP)
	c.awaitEnd()
	for range 3 {
		primary.Exec(app, churnSQL, "DROP TABLE IF EXISTS doomed", "SELECT pg_switch_wal()", "CHECKPOINT")
	}
	keeper.Signal(syscall.SIGCONT)
	c.awaitClean()
	if slots := primary.Exec(app, "SELECT count(*) FROM pg_replication_slots WHERE slot_name = 'holdfast_upgrade'"); slots != "0" || logged(keeper, "no longer has the WAL") {
		t.Errorf("%s slots of the upgrade are left, or the keeper lacked WAL", slots)
	}
	c.expectLinked(2)
}

// BenchmarkDowntime reports the write gap of an upgrade. HOLDFAST_UPGRADE_GB sets the size.
// A witness saves a third copy. The first standby ends the gap either way.
func BenchmarkDowntime(b *testing.B) {
	gb := 1
	_, _ = fmt.Sscan(os.Getenv("HOLDFAST_UPGRADE_GB"), &gb)
	for b.Loop() {
		c := start(b, clustertest.Options{Nodes: []string{"a", "b", "w,witness"}, InitFlags: []string{}}, false) // the default profile
		for i := range 4 * gb {
			c.Primary().Exec(app, fmt.Sprintf("CREATE TABLE t%d AS SELECT g, repeat(md5(g::text), 30) FROM generate_series(1, 250000) g", i))
		}
		c.Primary().Exec(app, "CHECKPOINT")
		c.AwaitHealthy()
		load := c.StartLoad()
		c.begin(c.Primary())
		for s := (api.Status{}); s.Upgrade == nil || s.Upgrade.Active(); time.Sleep(time.Second) {
			s, _ = c.Nodes[0].Status()
		}
		c.expectVersion("18")
		b.ReportMetric(load.Verify().Seconds(), "s-downtime")
		for _, n := range c.Nodes[:2] {
			text, _ := os.ReadFile(n.LogFile())
			b.Log(strings.Join(regexp.MustCompile(`(?m)^.*(major upgrade|switching|installing|link|first commit|client access").*$`).FindAllString(string(text), -1), " | "))
		}
		c.expectLinked(1)
	}
}
