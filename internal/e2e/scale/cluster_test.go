package scale

import (
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/testutil/clustertest"
	"github.com/holdfast-db/holdfast/internal/testutil/pgtest"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

const app = clustertest.AppUser

// shape is the content of a cluster.
type shape struct {
	name                                string
	tables, databases, roles, megabytes int
}

// Each shape after the first has ten times as much of one thing.
var shapes = []shape{
	{"usual", 300, 3, 100, 30},
	{"tables", 3000, 3, 100, 30},
	{"databases", 300, 30, 100, 30},
	{"roles", 300, 3, 1000, 30},
	{"bytes", 300, 3, 100, 300},
}

// statements fill one database. Each table has a primary key and a TOAST table, and so four files.
func (s shape) statements(rolePrefix string) []string {
	return []string{
		"SET synchronous_commit = off",
		fmt.Sprintf(`DO $$ BEGIN FOR n IN 1..%d LOOP EXECUTE format('CREATE ROLE %s%%s LOGIN', n); END LOOP; END $$`, s.roles, rolePrefix),
		"SET ROLE " + app,
		fmt.Sprintf(`DO $$ BEGIN FOR n IN 1..%d LOOP
			EXECUTE format('CREATE TABLE public.t%%s (id int PRIMARY KEY, v text);
				INSERT INTO public.t%%1$s SELECT g, md5(g::text) FROM generate_series(1, 200) g', n);
			COMMIT;
		END LOOP; END $$`, s.tables),
		"CREATE TABLE public.big (id int PRIMARY KEY, v text)",
		fmt.Sprintf("INSERT INTO public.big SELECT g, repeat(md5(g::text), 30) FROM generate_series(1, %d) g", s.megabytes*1000),
		"RESET ROLE",
		"VACUUM ANALYZE", // or autovacuum would run during a measurement
	}
}

// BenchmarkCommands runs the commands on a cluster of three with an archive in a directory.
//
//	go test ./internal/e2e/scale -run '^$' -bench 'Commands/(usual|tables)/pages' -benchtime 1x
func BenchmarkCommands(b *testing.B) {
	for _, s := range shapes {
		b.Run(s.name, func(b *testing.B) {
			c := start(b, s)
			c.measureQueries(b)
			c.measureBackups(b)
			c.measureUndo(b)
			c.measureChanges(b)
			b.Run("source", func(b *testing.B) { c.measureImport(b, s) })
		})
	}
}

type fixture struct {
	*clustertest.Cluster
	newBin string // the programs of a later major version
}

func start(b *testing.B, s shape) fixture {
	c := fixture{newBin: testenv.PostgresMajor(b, 18)}
	c.Cluster = clustertest.New(b, clustertest.Options{BinDir: testenv.UpgradablePostgres(b, 15, c.newBin), InitFlags: []string{"--profile", "patient"}})
	for _, n := range c.Nodes {
		n.EditConfig(func(text string) string {
			return text + "\narchive:\n  url: file://" + filepath.Join(c.Dir, "archive") + "\npage_check:\n  every: off\n"
		})
	}
	c.Bootstrap()
	primary := c.Primary()
	for i := range s.databases {
		primary.Exec("postgres", fmt.Sprintf("CREATE DATABASE d%d", i))
	}
	primary.Exec(app, s.statements("r")...)
	c.Await("the first backup", func(s api.Status) bool { return s.Archive.Backups > 0 })
	primary.MustRun("backup", "create")
	lsn := primary.Exec("postgres", "CHECKPOINT", "SELECT pg_current_wal_flush_lsn()")
	for _, n := range c.Standbys() {
		c.Eventually("replay", func() error {
			_, err := n.Query("postgres", "SELECT 1 / (pg_last_wal_replay_lsn() >= '"+lsn+"')::int", "CHECKPOINT")
			return err
		})
	}
	return c
}

// holdfast returns a command for the first node.
func (c fixture) holdfast(args ...string) command {
	return command{args: append([]string{c.Binary}, args...), env: []string{"HOLDFAST_CONFIG=" + c.Nodes[0].ConfigFile()}}
}

func (c fixture) measureQueries(b *testing.B) {
	measure(b, "idle-10s", command{args: []string{"sleep", "10"}})
	measure(b, "status", c.holdfast("status"))
	measure(b, "dsn", c.holdfast("dsn"))
	measure(b, "config-show", c.holdfast("config", "show"))
	measure(b, "diagnose", c.holdfast("diagnose", c.Primary().AppDSN(), "--for", "2s"))
	measure(b, "diagnose-since", c.holdfast("diagnose", "--since", "1h"))
	measure(b, "indexes", c.holdfast("indexes"))
	measure(b, "pages-check", c.holdfast("pages", "check", "--rate", "10GB"))
	measure(b, "pages-check-one", c.holdfast("pages", "check", c.Primary().Name, "--rate", "10GB"))
	measure(b, "upgrade-check", c.holdfast("upgrade", "--bin", c.newBin, "--check"))
}

func (c fixture) measureBackups(b *testing.B) {
	measure(b, "backup-create", c.holdfast("backup", "create"))
	measure(b, "backup-list", c.holdfast("backup", "list"))
	measure(b, "backup-verify", c.holdfast("backup", "verify", "--scratch", c.Dir))
	measure(b, "backup-prune", c.holdfast("backup", "prune", "--keep", "1"))
	must(b, os.Mkdir(filepath.Join(c.Dir, "copy"), 0o755))
	measure(b, "backup-copy", c.holdfast("backup", "copy", "--to", "file://"+filepath.Join(c.Dir, "copy", clustertest.Name)))
	measure(b, "restore", c.holdfast("restore", "--to", filepath.Join(c.Dir, "restored")))

	branches := filepath.Join(c.Dir, "branches")
	measure(b, "branch-create", c.holdfast("branch", "create", "b", "--dir", branches, "--port", fmt.Sprint(testenv.Port(b))))
	c.Nodes[0].Run("branch", "drop", "b", "--dir", branches) // it fails if that benchmark was left out
}

func (c fixture) measureUndo(b *testing.B) {
	xid := c.Primary().Exec(app, "DELETE FROM public.t2 RETURNING pg_current_xact_id()::text")
	measure(b, "changes", c.holdfast("changes"))
	measure(b, "undo", c.holdfast("undo", xid, "--yes"))
	measure(b, "database-restore", c.holdfast("database", "restore", app, "--before-xid", xid, "--as", "restored", "--yes"))
	c.Primary().Exec("postgres", "DROP DATABASE IF EXISTS restored")
}

func (c fixture) measureChanges(b *testing.B) {
	untilHealthy := func(cmd command) command {
		cmd.await = func() { c.AwaitHealthy() }
		return cmd
	}
	measure(b, "config-set", c.holdfast("config", "set", "work_mem=8MB"))
	measure(b, "switchover", untilHealthy(c.holdfast("switchover", "--yes")))

	standby := c.Standbys()[0]
	former := standby.Incarnation()
	reinit := c.holdfast("reinit", standby.Name, "--yes")
	reinit.await = func() {
		standby.AwaitRebuild(former)
		c.AwaitHealthy()
	}
	measure(b, "reinit", reinit)

	xid := c.Primary().Exec(app, "DELETE FROM public.t1 RETURNING pg_current_xact_id()::text")
	measure(b, "rollback", untilHealthy(c.holdfast("cluster", "rollback", "--before-xid", xid, "--yes")))
}

// measureImport also runs pg_checksums, on a stopped server with the same content as one member.
func (c fixture) measureImport(b *testing.B, s shape) {
	source := pgtest.New(b, c.BinDir)
	source.Init("--data-checksums")
	source.Start("fsync=off", "wal_level=logical")
	source.Exec("CREATE ROLE "+app, "GRANT ALL ON SCHEMA public TO "+app)
	for i := range s.databases + 1 {
		source.Exec(fmt.Sprintf("CREATE DATABASE d%d", i))
	}
	source.Exec(s.statements("imported")...)
	source.Stop()
	checksums := command{args: []string{filepath.Join(c.BinDir, "pg_checksums"), "--check", source.Data}}
	measure(b, "pg_checksums-cached", checksums)
	evict(b, source.Data) // as a page check, it then reads the disk
	measure(b, "pg_checksums-uncached", checksums)

	source.Start("fsync=off", "wal_level=logical")
	args := []string{"import", "start", source.DSN(), "--database", "imported"}
	measure(b, "import-check", c.holdfast(append(args, "--check")...))
	copying := c.holdfast(args...)
	copying.await = func() {
		for !strings.Contains(c.Nodes[0].MustRun("import", "status"), "import cutover") {
			time.Sleep(time.Second) // the copy can outlast clustertest.Timeout
		}
	}
	measure(b, "import-start", copying)
}

// evict drops the files below dir from the page cache.
func evict(b *testing.B, dir string) {
	must(b, filepath.WalkDir(dir, func(path string, entry fs.DirEntry, err error) error {
		if err != nil || !entry.Type().IsRegular() {
			return err
		}
		f, err := os.Open(path)
		if err != nil {
			return err
		}
		defer f.Close()
		if err := unix.SyncFileRange(int(f.Fd()), 0, 0, unix.SYNC_FILE_RANGE_WRITE_AND_WAIT); err != nil {
			return err
		}
		return unix.Fadvise(int(f.Fd()), 0, 0, unix.FADV_DONTNEED)
	}))
}
