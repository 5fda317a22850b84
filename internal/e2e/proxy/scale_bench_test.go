package proxy

import (
	"bufio"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/prometheus/procfs"

	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/testutil/clustertest"
)

// scaleBench runs the same job directly and through a new pooling proxy. Run its benchmarks with -benchtime 1x.
type scaleBench struct {
	*clustertest.Cluster
	node *clustertest.Node
	file string
}

func newScaleBench(b *testing.B) scaleBench {
	c := clustertest.Start(b, clustertest.Options{Nodes: []string{"a"}, InitFlags: clustertest.Patient.InitFlags})
	c.Nodes[0].MustRun("config", "set", "autovacuum=off") // it would count as the job's CPU time
	return scaleBench{c, c.Nodes[0], c.IssueProxy("web")}
}

// serverCPU returns the seconds that Postgres has used, with its processes that have ended.
func (s scaleBench) serverCPU(b *testing.B) (seconds float64) {
	text, _ := os.ReadFile(filepath.Join(s.node.DataDir(), "postmaster.pid"))
	line, _, _ := strings.Cut(string(text), "\n")
	postmaster, _ := strconv.Atoi(line)
	all, _ := procfs.AllProcs()
	for _, p := range all {
		if child, err := p.Stat(); err == nil && child.PPID == postmaster {
			seconds += child.CPUTime()
		}
	}
	own := stat(b, postmaster)
	return seconds + own.CPUTime() + float64(own.CUTime+own.CSTime)/100
}

// countLogins returns the sessions that Postgres has counted, outside the agent's database.
func (s scaleBench) countLogins() float64 {
	n, _ := strconv.ParseFloat(s.node.Exec("postgres", "SELECT sum(sessions) FROM pg_stat_database WHERE datname <> 'postgres'"), 64)
	return n
}

// compare reports the time of a job and the CPU time of Postgres and the proxy. HOLDFAST_OTHER_BIN adds another holdfast's pool.
func (s scaleBench) compare(b *testing.B, name string, job func(b *testing.B, address string, pooled bool), prepare ...func()) {
	for _, route := range [][2]string{{"direct", ""}, {"pooled", s.Binary}, {"other", os.Getenv("HOLDFAST_OTHER_BIN")}} {
		pooled := route[0] != "direct"
		if pooled && route[1] == "" {
			continue
		}
		b.Run(name+"/"+route[0], func(b *testing.B) {
			for _, step := range prepare { // here, so that -bench can leave it out
				step()
			}
			address, cpu := net.JoinHostPort(s.node.Host, fmt.Sprint(s.Port)), s.serverCPU
			if pooled {
				own := s.Binary
				s.Binary = route[1]
				p := s.StartProxy(s.file, "--pool")
				s.Binary = own
				defer p.Stop()
				defer func() {
					b.ReportMetric(float64(peakMemory(b, p))/1e6, "proxy-MB")
					b.ReportMetric(stat(b, p.Process.Pid).CPUTime(), "proxy-cpu-s")
				}()
				address, cpu = p.Listen, func(b *testing.B) float64 { return s.serverCPU(b) + stat(b, p.Process.Pid).CPUTime() }
			}
			logins, before, began := s.countLogins(), cpu(b), time.Now()
			job(b, address, pooled)
			b.ReportMetric(time.Since(began).Seconds(), "s")
			b.ReportMetric(cpu(b)-before, "cpu-s")
			b.ReportMetric(s.countLogins()-logins, "server-logins")
			b.ReportMetric(0, "ns/op")
		})
	}
}

// logInAll makes n logins that run one statement each. A pool gets them all at once, and keeps their
// sessions. Postgres itself has too few connections for that, so there 50 at a time come and go.
func logInAll(b *testing.B, address string, pooled bool, n int, options func(i int) string) {
	atOnce := 50
	if pooled {
		atOnce = n
	}
	failures := inParallel(n, atOnce, func(i int) error {
		conn, err := connect(b.Context(), address, options(i))
		if err != nil {
			return err
		}
		b.Cleanup(func() { _ = conn.Conn().Close() })
		if _, err = query(conn, "SELECT 1"); err != nil || pooled {
			return err
		}
		return conn.Close(b.Context())
	})
	b.ReportMetric(float64(len(failures)), "failed")
	if len(failures) > 0 {
		b.Log(failures[0])
	}
}

// BenchmarkPoolLogins grows the numbers of clients, roles and databases tenfold.
func BenchmarkPoolLogins(b *testing.B) {
	s := newScaleBench(b)
	for _, n := range []int{500, 5000} {
		s.compare(b, fmt.Sprint("clients=", n), func(b *testing.B, address string, pooled bool) {
			logInAll(b, address, pooled, n, func(int) string { return "" })
		})
	}
	createRoles(s.node, 2000)
	for _, n := range []int{200, 2000} {
		s.compare(b, fmt.Sprint("roles=", n), func(b *testing.B, address string, pooled bool) {
			logInAll(b, address, pooled, n, func(i int) string { return fmt.Sprint("user=tenant", i) })
		})
	}
	created := 0
	for _, n := range []int{20, 200} {
		s.compare(b, fmt.Sprint("databases=", n), func(b *testing.B, address string, pooled bool) {
			logInAll(b, address, pooled, n*5/2, func(i int) string { return fmt.Sprint("dbname=tenant", i%n) })
		}, func() {
			for ; created < n; created++ {
				s.node.Exec("postgres", fmt.Sprint("CREATE DATABASE tenant", created))
				s.node.Exec(fmt.Sprint("tenant", created), "SELECT 1") // the first session writes a cache
			}
		})
	}
}

// createTables adds tables with a default and a constraint, until there are about so many.
func createTables(n *clustertest.Node, count int) {
	created, _ := strconv.Atoi(n.Exec("app", "SELECT count(*) FROM pg_attrdef"))
	for ; created < count; created += 500 {
		n.Exec("app", fmt.Sprintf(`DO $$ BEGIN FOR i IN %d..%d LOOP
			EXECUTE format('CREATE TABLE t%%s (id int CHECK (id > 0), at timestamptz DEFAULT now())', i); END LOOP; END $$`, created, created+499))
	}
	n.Exec("app", "VACUUM ANALYZE pg_class, pg_type, pg_attribute, pg_attrdef, pg_constraint, pg_depend", "CHECKPOINT")
}

// BenchmarkPoolTables grows the number of tables tenfold, under two temporary tables a second and under logins of many roles.
func BenchmarkPoolTables(b *testing.B) {
	s := newScaleBench(b)
	createRoles(s.node, 100)
	for _, n := range []int{3000, 30000} {
		fill := func() { createTables(s.node, n) }
		s.compare(b, fmt.Sprint("temporary-tables=", n), func(b *testing.B, address string, _ bool) {
			conn := mustConnect(b, address, "")
			for range 50 {
				mustQuery(b, conn, "CREATE TEMP TABLE scratch (id int)")
				mustQuery(b, conn, "DROP TABLE scratch")
				time.Sleep(time.Second / 2)
			}
		}, fill)
		s.compare(b, fmt.Sprint("100-roles-tables=", n), func(b *testing.B, address string, pooled bool) {
			logInAll(b, address, pooled, 100, func(i int) string { return fmt.Sprint("user=tenant", i) })
		}, fill)
	}
}

// BenchmarkPoolStatements grows the size of statements, and the number of prepared ones, tenfold.
func BenchmarkPoolStatements(b *testing.B) {
	s := newScaleBench(b)
	for _, megabytes := range []int{10, 100} {
		s.compare(b, fmt.Sprint("four-of-MB=", megabytes), func(b *testing.B, address string, _ bool) {
			sql := "SELECT length('" + strings.Repeat("some text ", megabytes*100_000) + "')"
			failures := inParallel(4, 4, func(i int) error {
				conn, err := connect(b.Context(), address, "")
				if err != nil {
					return err
				}
				defer conn.Close(b.Context()) //nolint:errcheck // a test's
				if i%2 == 0 {
					return conn.ExecParams(b.Context(), sql, nil, nil, nil, nil).Read().Err
				}
				_, err = query(conn, sql)
				return err
			})
			if len(failures) > 0 {
				b.Fatal(failures[0])
			}
		})
	}
	for _, n := range []int{3000, 30000} {
		s.compare(b, fmt.Sprint("prepared=", n), func(b *testing.B, address string, _ bool) {
			conn, batch := mustConnect(b, address, ""), &pgconn.Batch{}
			for i := range n {
				if _, err := conn.Prepare(b.Context(), fmt.Sprint("s", i), fmt.Sprint("SELECT ", i), nil); err != nil {
					b.Fatal(err)
				}
				batch.ExecPrepared(fmt.Sprint("s", i), nil, nil, nil)
			}
			if _, err := conn.ExecBatch(b.Context(), batch).ReadAll(); err != nil {
				b.Fatal(err)
			}
		})
	}
}

// BenchmarkPoolSwitchover measures the longest pause of psycopg2's pooled and direct clients in the same
// switchovers. The figures are medians. HOLDFAST_OTHER_BIN adds another holdfast's pool.
func BenchmarkPoolSwitchover(b *testing.B) {
	c := clustertest.Start(b, clustertest.Options{})
	file, direct := c.IssueProxy("web"), c.Nodes[0].MustRun("dsn", "--for", "libpq")
	binaries := [][2]string{{"pooled", c.Binary}}
	if other := os.Getenv("HOLDFAST_OTHER_BIN"); other != "" {
		binaries = append(binaries, [2]string{"other", other})
	}
	c.Primary().Exec("app", "CREATE TABLE t (); GRANT ALL ON t TO app")
	for _, size := range []struct{ clients, tables int }{{1, 0}, {1, 30000}} {
		for _, binary := range binaries {
			b.Run(fmt.Sprintf("clients=%d,tables=%d/%s", size.clients, size.tables, binary[0]), func(b *testing.B) {
				createTables(c.Primary(), size.tables)
				c.Binary = binary[1]
				p := c.StartProxy(file, "--pool")
				c.Binary = binaries[0][1]
				defer p.Stop()
				pooledPause, directPause := startWriters(b, appURL(p.Listen), size.clients), startWriters(b, direct, size.clients)
				results := map[string][]float64{}
				for range 5 {
					time.Sleep(10 * time.Second) // the pool's catalog expires, as it has before a real switchover
					c.Await("readiness", func(s api.Status) bool { return s.FailoverReady })
					pooledPause()
					directPause()
					switchover(c)
					pooled, failed := pooledPause()
					direct, _ := directPause()
					results["pooled-ms"], results["direct-ms"] = append(results["pooled-ms"], pooled), append(results["direct-ms"], direct)
					if failed > 0 {
						b.Errorf("%d pooled writes failed", failed)
					}
				}
				reportMedians(b, results)
			})
		}
	}
}

// startWriters runs testdata/pause.py until the benchmark ends. The result asks it for its figures.
func startWriters(b *testing.B, dsn string, clients int) func() (ms float64, failed int) {
	cmd := exec.CommandContext(b.Context(), "/usr/bin/python3", "testdata/pause.py", strings.TrimSpace(dsn), fmt.Sprint(clients))
	cmd.Env, cmd.Stderr = append(os.Environ(), "PGPASSWORD="+clustertest.AppPassword), os.Stderr
	questions, _ := cmd.StdinPipe()
	out, _ := cmd.StdoutPipe()
	if err := cmd.Start(); err != nil {
		b.Skip(err)
	}
	b.Cleanup(func() { _ = cmd.Wait() })
	answers := bufio.NewReader(out)
	return func() (ms float64, failed int) {
		fmt.Fprintln(questions)
		if _, err := fmt.Fscanln(answers, &ms, &failed); err != nil {
			b.Skip("run `scripts/deps drivers`: ", err)
		}
		return ms, failed
	}
}
