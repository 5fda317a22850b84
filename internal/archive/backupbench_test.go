//go:build linux

package archive_test

import (
	"cmp"
	"encoding/pem"
	"fmt"
	"io/fs"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/holdfast-db/holdfast/internal/archive"
	"github.com/holdfast-db/holdfast/internal/infra/bucket"
	"github.com/holdfast-db/holdfast/internal/testutil/clustertest"
	"github.com/holdfast-db/holdfast/internal/testutil/s3test"
)

// shape is a kind of database.
type shape struct {
	name string
	load func(s *site, data string, megabytes int)
	// change returns statements that update one page in so many. Each round takes other pages.
	change func(n *clustertest.Node, oneIn, round int) []string
}

var shapes = []shape{
	{"one-table", func(s *site, data string, megabytes int) { loadOrders(s, data, megabytes) }, changeOrders},
	{"application", loadApplication, changeApplication},
	{"small-tables", loadSmallTables, changeSmallTables},
}

// BenchmarkBackups compares `holdfast backup create` on a cluster of one node, and `holdfast restore`,
// with pgBackRest's zstd and block increments. Both have two workers, and a cold cache for each step.
// The bucket is versitygw behind TLS, with 30 ms for each request. The restore includes the increments
// and recovery, for which pgBackRest fetches a bucket's WAL ahead with archive-async. Sizes leave out the WAL.
//
// HOLDFAST_BENCH_ONE_IN=10 changes a tenth of the pages, and not a hundredth. HOLDFAST_BENCH_DATA
// names a directory that keeps the databases for the next run.
//
//	HOLDFAST_DISK=1 HOLDFAST_BENCH_MB=5120 go test ./internal/archive -run '^$' -bench Backups/one-table/bucket -benchtime 1x -timeout 1h
func BenchmarkBackups(b *testing.B) {
	for _, sh := range shapes {
		b.Run(sh.name, func(b *testing.B) {
			for _, store := range []string{"directory", "bucket"} {
				b.Run(store, func(b *testing.B) { newMatch(b, sh, store == "bucket").play(sh) })
			}
		})
	}
}

func benchNumber(b *testing.B, name string, standard int) int {
	n, err := strconv.Atoi(cmp.Or(os.Getenv(name), strconv.Itoa(standard)))
	check(b, err)
	return n
}

// match is one server that both tools back up.
type match struct {
	*site
	b          *testing.B
	cluster    *clustertest.Cluster
	node       *clustertest.Node
	theirs     *archive.Archive
	pgBackRest string   // the command
	getFlags   string   // of its archive-get
	cached     []string // directories to evict
}

func newMatch(b *testing.B, sh shape, onS3 bool) *match {
	program, err := exec.LookPath("pgbackrest")
	if err != nil {
		b.Skip("needs pgbackrest")
	}
	m := &match{b: b, site: newSiteWith(b, os.Getenv("HOLDFAST_PG_BINDIR"), b.TempDir())}
	m.cluster = clustertest.New(b, clustertest.Options{Nodes: []string{"a"}, InitFlags: []string{"--profile", "patient", "--archive", m.options.URL}})
	m.node = m.cluster.Nodes[0]
	m.cached = []string{m.dir, m.node.DataDir()}
	m.provide(sh, m.node.DataDir())

	repository := m.mkdir()
	ours, theirs := m.options, archive.Options{Options: bucket.Options{URL: "file://" + repository}}
	conf := fmt.Sprintf(pgBackRestConf, repository+"/shop", "", m.mkdir(), blockIncrements, m.node.DataDir(), m.node.RunDir())
	conf = strings.NewReplacer("repo1-type=s3", "repo1-type=posix", "repo1-s3-", "#").Replace(conf)
	keys := "url: " + ours.URL
	if onS3 {
		gateway := s3test.Start(b)
		front := httptest.NewTLSServer(gateway.Hosted(b, s3test.Behaviour{Latency: 30 * time.Millisecond}))
		b.Cleanup(front.Close)
		ca := m.newPath()
		check(b, os.WriteFile(ca, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: front.Certificate().Raw}), 0o644))
		ours.Options, theirs.Options = gateway.Options("holdfast"), gateway.Options("pgbackrest")
		ours.Endpoint, ours.CAFile, m.getFlags = front.URL, ca, " --archive-async"
		m.cached = append(m.cached, filepath.Dir(gateway.CredentialsFile))
		conf = fmt.Sprintf(pgBackRestConf, "/pgbackrest/shop", front.URL, m.mkdir(), blockIncrements, m.node.DataDir(), m.node.RunDir())
		keys = fmt.Sprintf("url: %s\n  endpoint: %s\n  ca_file: %s\n  credentials_file: %s", ours.URL, ours.Endpoint, ca, ours.CredentialsFile)
	}
	m.node.EditConfig(strings.NewReplacer("url: "+m.options.URL, keys).Replace)
	m.theirs, err = archive.Open(b.Context(), theirs, "shop")
	check(b, err)
	m.options = ours
	m.store, err = archive.Open(b.Context(), ours, clustertest.Name)
	check(b, err)

	confFile := m.newPath()
	conf = strings.Replace(conf, "pg1-user=postgres", fmt.Sprint("pg1-user=holdfast\npg1-port=", m.cluster.Port), 1)
	check(b, os.WriteFile(confFile, []byte(conf), 0o644))
	m.pgBackRest = program + " --stanza=shop --config=" + confFile
	m.node.EditConfig(func(text string) string {
		return strings.Replace(text, "\npostgres:\n", "\npostgres:\n  settings:\n    autovacuum: off\n    archive_command: "+m.pgBackRest+" archive-push %p\n", 1) + "page_check:\n  every: off\n"
	})
	m.cluster.Bootstrap()
	m.shell(m.pgBackRest + " stanza-create")
	for len(m.catalogIfAny()) == 0 || m.jobRuns() { // a new cluster takes a backup by itself
		time.Sleep(200 * time.Millisecond)
	}
	return m
}

// provide makes a stopped data directory of this shape.
func (m *match) provide(sh shape, data string) {
	megabytes := benchNumber(m.b, "HOLDFAST_BENCH_MB", 100)
	kept := filepath.Join(cmp.Or(os.Getenv("HOLDFAST_BENCH_DATA"), m.dir), fmt.Sprint(sh.name, "-", megabytes))
	if _, err := os.Stat(kept); err != nil {
		dir := m.newPath()
		m.newServer(dir).Init("-k", "-N")
		sh.load(m.site, dir, megabytes)
		m.configure(dir, "wal_level=replica", "max_wal_senders=10", "fsync=on")
		check(m.b, os.Rename(dir, kept))
	}
	if os.Getenv("HOLDFAST_BENCH_DATA") == "" {
		check(m.b, os.Rename(kept, data))
	} else {
		check(m.b, exec.Command("cp", "-a", kept, data).Run())
	}
}

func (m *match) catalogIfAny() []archive.Backup {
	c, err := m.store.Load(m.b.Context(), 0)
	if err != nil {
		return nil
	}
	return c.Backups
}

func (m *match) jobRuns() bool { return m.worker() != 0 }

// worker returns the process that runs the node's backup, or 0.
func (m *match) worker() int {
	entries, _ := os.ReadDir("/proc")
	for _, e := range entries {
		if line, _ := os.ReadFile("/proc/" + e.Name() + "/cmdline"); string(line) != "holdfast\x00node-backup\x00" {
			continue
		}
		if program, _ := os.Readlink("/proc/" + e.Name() + "/exe"); program == m.cluster.Binary {
			pid, _ := strconv.Atoi(e.Name())
			return pid
		}
	}
	return 0
}

func (m *match) play(sh shape) {
	b := m.b
	create := func(flags ...string) *exec.Cmd {
		return exec.Command(m.cluster.Binary, append([]string{"backup", "create", "--config", m.node.ConfigFile()}, flags...)...)
	}
	b.ReportMetric(0, "ns/op")
	size, _ := strconv.ParseFloat(m.node.Exec("postgres", "SELECT sum(pg_database_size(oid)) / 1048576 FROM pg_database"), 64)
	b.ReportMetric(size, "database-MB")
	m.measure("holdfast-full", create())
	m.measure("pgbackrest-full", m.shellCommand(m.pgBackRest+" --type=full backup"))
	for round := range 2 {
		m.node.Exec("postgres", sh.change(m.node, benchNumber(b, "HOLDFAST_BENCH_ONE_IN", 100), round)...)
		m.measure(fmt.Sprint("holdfast-increment", round+1), create("--incremental"))
		m.measure(fmt.Sprint("pgbackrest-increment", round+1), m.shellCommand(m.pgBackRest+" --type=incr backup"))
	}
	backups, ours := m.catalogIfAny(), int64(0)
	for _, part := range backups[len(backups)-1].Chain() {
		ours += part.StoredSize
		equal(b, part.ID+" followed the WAL", part.FromWAL, part.Incremental())
	}
	b.ReportMetric(float64(ours)/(1<<20), "holdfast-stored-MB")
	b.ReportMetric(storedMB(b, m.theirs, "backup/"), "pgbackrest-stored-MB")

	o := m.options
	m.measureRestore("holdfast-restore", m.start, func(dir string) *exec.Cmd {
		return exec.Command(m.cluster.Binary, "restore", "--from", m.store.URL(), "--to", dir, "--jobs", "2", "--endpoint", o.Endpoint, "--ca-file", o.CAFile, "--credentials-file", o.CredentialsFile)
	})
	m.measureRestore("pgbackrest-restore", func(dir string) *server {
		m.shell(fmt.Sprintf("cd %s && sed -i '/^max_/!d' holdfast.conf && echo 'local all all trust' >pg_hba.conf", dir))
		return m.recoverWith(dir, m.pgBackRest+m.getFlags+" --pg1-path="+dir+" archive-get ")
	}, func(dir string) *exec.Cmd {
		return m.shellCommand(m.pgBackRest + " --archive-mode=off --pg1-path=" + dir + " restore")
	})
}

// settle lets both tools archive all WAL, and empties the cache.
func (m *match) settle() {
	m.node.Exec("postgres", "SELECT pg_switch_wal()", "CHECKPOINT")
	m.shell("while ls " + m.node.DataDir() + "/pg_wal/archive_status | grep -q ready; do sleep 0.05; done")
	unix.Sync()
	for _, dir := range m.cached {
		check(m.b, filepath.WalkDir(dir, func(path string, e fs.DirEntry, err error) error {
			if err != nil || !e.Type().IsRegular() {
				return nil //nolint:nilerr // the server has removed it
			}
			if f, err := os.Open(path); err == nil {
				_ = unix.Fadvise(int(f.Fd()), 0, 0, unix.FADV_DONTNEED)
				_ = f.Close()
			}
			return nil
		}))
	}
}

// measure reports the time of a backup, and the peak memory of its command or of the node's worker.
func (m *match) measure(name string, cmd *exec.Cmd) {
	m.settle()
	done, worker := make(chan struct{}), make(chan float64)
	go func() {
		peak, pid := 0.0, 0
		for {
			select {
			case <-done:
				worker <- peak
				return
			case <-time.After(50 * time.Millisecond):
				if pid == 0 && strings.HasPrefix(name, "holdfast") {
					pid = m.worker()
				}
				if pid != 0 {
					peak = max(peak, groupMemory(pid)/1024)
				}
			}
		}
	}()
	began := time.Now()
	peak := peakMemory(m.b, cmd)
	m.b.ReportMetric(time.Since(began).Seconds(), name+"-s")
	close(done)
	m.b.ReportMetric(max(peak, <-worker), name+"-MB")
}

func (m *match) measureRestore(name string, start func(dir string) *server, restore func(dir string) *exec.Cmd) {
	m.settle()
	began, dir := time.Now(), m.newPath()
	m.b.ReportMetric(peakMemory(m.b, restore(dir)), name+"-MB")
	r := start(dir)
	m.b.ReportMetric(time.Since(began).Seconds(), name+"-s")
	const sizes = "SELECT sum(pg_relation_size(oid)) FROM pg_class WHERE relnamespace = 'public'::regnamespace"
	equal(m.b, "size of the tables", r.sql(sizes), m.node.Exec("postgres", sizes))
	r.Kill()
	check(m.b, os.RemoveAll(dir))
}

func pagesOf(n *clustertest.Node, table string) int {
	pages, _ := strconv.Atoi(n.Exec("postgres", "SELECT pg_relation_size('public."+table+"') / 8192"))
	return pages
}

// changeOrders updates all rows of adjacent pages in each file.
func changeOrders(n *clustertest.Node, oneIn, round int) []string {
	return updatesOf(pagesOf(n, "orders"), oneIn, round)
}

// loadApplication makes tables with UUIDs, prose and JSON, and their indexes.
func loadApplication(s *site, data string, megabytes int) {
	s.configure(data, "wal_level=minimal", "max_wal_senders=0", "fsync=off", "autovacuum=off", "maintenance_work_mem=512MB")
	rows := megabytes * 900
	s.start(data).sql(`CREATE FUNCTION prose(n int) RETURNS text LANGUAGE sql VOLATILE AS $$
			SELECT string_agg(translate((exp(random() * 9) * 7919)::int::text, '0123456789', 'etaonisrlu'), ' ') FROM generate_series(1, n) $$`,
		fmt.Sprintf(`CREATE TABLE users WITH (fillfactor = 90) AS SELECT gen_random_uuid() id, prose(1 + n %% 2) || n || '@example.com' email, prose(2 + n %% 2) name,
			'2026-01-01'::timestamptz + n * interval '7 s' created, 0 AS version FROM generate_series(1, %d) n`, rows/2),
		fmt.Sprintf(`CREATE TABLE posts WITH (fillfactor = 90) AS SELECT n::bigint id, md5((n %% 50021)::text)::uuid author, prose(4 + n %% 3) title, prose(20 + n %% 60) body,
			'2026-01-01'::timestamptz + n * interval '3 s' created, 0 AS version FROM generate_series(1, %d) n`, rows),
		fmt.Sprintf(`CREATE TABLE events WITH (fillfactor = 90) AS SELECT gen_random_uuid() id, (random() * %d)::bigint post,
			jsonb_build_object('kind', (ARRAY['view', 'like', 'share'])[1 + n %% 3], 'client', 'web', 'session', left(md5((n / 9)::text), 16), 'ms', (random() * 900)::int) details,
			'2026-01-01'::timestamptz + n * interval '1 s' created, 0 AS version FROM generate_series(1, %d) n`, rows, 2*rows),
		"ALTER TABLE users ADD PRIMARY KEY (id)", "ALTER TABLE posts ADD PRIMARY KEY (id)", "ALTER TABLE events ADD PRIMARY KEY (id)",
		"CREATE INDEX ON users (email)", "CREATE INDEX ON posts (author, created)", "CREATE INDEX ON events (post)", "CREATE INDEX ON events (created)", "VACUUM ANALYZE")
	s.run("pg_ctl", "-D", data, "stop")
}

// changeApplication updates one row on pages all over the tables.
func changeApplication(n *clustertest.Node, oneIn, round int) (statements []string) {
	for _, table := range []string{"users", "posts", "events"} {
		statements = append(statements, fmt.Sprintf("UPDATE public.%s SET version = version + 1 WHERE ctid = ANY (ARRAY(SELECT format('(%%s,1)', n)::tid FROM generate_series(%d, %d, %d) n))",
			table, round, pagesOf(n, table), oneIn))
	}
	return statements
}

const smallTables = 10_000

// loadSmallTables makes vacuumed tables of 200 rows, each with a primary key and a TOAST table.
func loadSmallTables(s *site, data string, _ int) {
	s.configure(data, "wal_level=minimal", "max_wal_senders=0", "fsync=off", "autovacuum=off")
	s.start(data).sql(fmt.Sprintf(`DO $$BEGIN FOR t IN 1..%d LOOP
		EXECUTE format('CREATE TABLE t%%s (id int PRIMARY KEY, token uuid, note text, version int)', t);
		EXECUTE format('INSERT INTO t%%s SELECT n, gen_random_uuid(), ''note number '' || n * %%1$s, 0 FROM generate_series(1, 200) n', t);
		IF t %% 100 = 0 THEN COMMIT; END IF; END LOOP; END$$`, smallTables), "VACUUM")
	s.run("pg_ctl", "-D", data, "stop")
}

func changeSmallTables(_ *clustertest.Node, oneIn, round int) (statements []string) {
	for t := 1 + round; t <= smallTables; t += oneIn {
		statements = append(statements, fmt.Sprintf("UPDATE public.t%d SET version = version + 1", t))
	}
	return statements
}
