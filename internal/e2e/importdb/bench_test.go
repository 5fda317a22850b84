package importdb_test

import (
	"context"
	"fmt"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/holdfast-db/holdfast/internal/postgres/localpg"
)

// BenchmarkImport adds pgbench's tables to the test schema. It times the first copy beside pg_dump and
// pg_restore into the same cluster, and the write gap that a client sees. Run it with -benchtime 3x.
func BenchmarkImport(b *testing.B) {
	for _, scale := range []int{1, 30} {
		b.Run(fmt.Sprintf("scale=%d", scale), func(b *testing.B) {
			m := newMove(b, 0)
			m.source.run("pgbench", "-i", "-q", "-s", strconv.Itoa(scale), m.source.adminDSN("shop")+" options=-crole=owner")
			m.source.exec("ALTER TABLE pgbench_history REPLICA IDENTITY FULL", "CREATE TABLE probe (id serial PRIMARY KEY)")
			m.before = m.source.footprint()
			var checking, copying, peer, gap, longest time.Duration
			for b.Loop() {
				reached := m.atStep("subscribing", func() {})
				began := time.Now()
				m.expect(0, m.startArgs("--jobs", "2"))
				checked := time.Since(began)
				reached()
				copied := time.Since(began) - checked
				m.awaitReady()
				measured := m.measureGap()
				m.expect(0, cutover)
				g := <-measured
				m.load.Stop()
				m.goBack("shop")
				p := m.dumpAndRestore()
				b.Logf("check %s, first copy %s, dump and restore %s, write gap %s; load %s", checked, copied, p, g, strings.TrimSpace(readFile(b, "/proc/loadavg")))
				checking, copying, peer, gap, longest = checking+checked, copying+copied, peer+p, gap+g, max(longest, g)
			}
			b.ReportMetric(checking.Seconds()/float64(b.N), "check-s")
			b.ReportMetric((checking+copying).Seconds()/peer.Seconds(), "both/peer")
			b.ReportMetric(copying.Seconds()/float64(b.N), "copy-s")
			b.ReportMetric(copying.Seconds()/peer.Seconds(), "copy/peer")
			b.ReportMetric(gap.Seconds()/float64(b.N), "gap-s")
			b.ReportMetric(longest.Seconds(), "max-gap-s")
		})
	}
}

// BenchmarkCheck times `import start --check` for 1,000 tables with rows, indexes and foreign keys.
func BenchmarkCheck(b *testing.B) {
	s := newSite(b, 0)
	s.createImportRole()
	statements := []string{"SET ROLE app; SET synchronous_commit = off"}
	for n := range 1000 {
		statements = append(statements, fmt.Sprintf(`CREATE TABLE t%d (id serial PRIMARY KEY, parent int REFERENCES t%d, name text UNIQUE, at timestamptz DEFAULT now());
			INSERT INTO t%[1]d (parent, name) SELECT 1, md5(n::text) FROM generate_series(1, 100) n; GRANT SELECT ON t%[1]d TO writer`, n, n/2))
	}
	s.create("wide", statements...)
	for b.Loop() {
		s.expect(0, s.start("--check"), "tables: 1000")
	}
}

func (m *move) dumpAndRestore() time.Duration {
	in, dir := m.source.in, filepath.Join(m.source.dir, "dump")
	target := m.Primary()
	target.Exec("postgres", "CREATE DATABASE peer")
	began := time.Now()
	m.source.run("pg_dump", "-Fd", "-j2", "-f", dir, m.source.loginDSN("owner", ownerPassword))
	m.source.run("pg_restore", "-j2", "-e", "-d", target.SuperuserDSN("peer"), dir)
	took := time.Since(began)
	target.Exec("postgres", "DROP DATABASE peer WITH (FORCE)")
	_, err := localpg.Output(in.Command(context.Background(), "/", "/bin/rm", "-r", dir))
	must(m.t, err)
	return took
}

// measureGap writes to whichever side accepts it, and reports the time from the source's last
// acknowledgement to the target's first.
func (m *move) measureGap() <-chan time.Duration {
	source := connect(m.t, m.source.loginDSN("owner", ownerPassword))
	target := fmt.Sprintf("host=%s port=%d dbname=shop user=owner password='%s'", m.Primary().Host, m.Port, ownerPassword)
	const write = "INSERT INTO probe DEFAULT VALUES"
	gap := make(chan time.Duration, 1)
	go func() {
		ctx, last := m.t.Context(), time.Now()
		for ; source.Exec(ctx, write).Close() == nil; time.Sleep(5 * time.Millisecond) {
			last = time.Now()
		}
		for ; ctx.Err() == nil; time.Sleep(50 * time.Millisecond) {
			if c, err := pgconn.Connect(ctx, target); err == nil && c.Exec(ctx, write).Close() == nil {
				gap <- time.Since(last)
				_ = c.Close(ctx)
				return
			}
		}
	}()
	return gap
}
