package upgrade

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/node/pgimport"
	"github.com/holdfast-db/holdfast/internal/testutil/clustertest"
	"github.com/holdfast-db/holdfast/internal/testutil/pgtest"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// TestRealSchemas imports and then upgrades each NAME.sql in the directory HOLDFAST_SCHEMAS: a
// plain dump without owners. If a check must refuse it, NAME.import-fix or NAME.upgrade-fix has the
// statements that remove the obstacles.
func TestRealSchemas(t *testing.T) {
	testenv.SkipUnlessLong(t)
	dir := os.Getenv("HOLDFAST_SCHEMAS")
	if dir == "" {
		testenv.SkipMissing(t, "schemas", "name a directory of SQL dumps in HOLDFAST_SCHEMAS")
	}
	files, _ := filepath.Glob(filepath.Join(dir, "*.sql"))
	if len(files) == 0 {
		t.Fatalf("%s has no SQL files", dir)
	}
	for _, file := range files {
		stem := strings.TrimSuffix(file, ".sql")
		t.Run(filepath.Base(stem), func(t *testing.T) {
			t.Parallel()
			m := &migration{fixture: start(t, clustertest.Options{Nodes: []string{"a"}}, false), stem: stem, applied: map[string]bool{}}
			m.loadSource()
			m.importSource()
			m.upgrade()
		})
	}
}

// migration moves the database shop, which belongs to the role shop.
type migration struct {
	*fixture
	stem    string
	source  *pgtest.Server
	applied map[string]bool // the fixes
	notes   []string        // of the import's last check
}

const shopPassword = "shop-secret"

func (m *migration) sourceDSN(user string) string {
	return fmt.Sprintf("host=127.0.0.1 port=%d dbname=shop user=%s", m.source.Port, user)
}

func (m *migration) sourceAdmin() string { return m.source.DSN() + " dbname=shop" }

func (m *migration) targetAdmin() string { return m.Primary().SuperuserDSN("shop") }

func (m *migration) sourceApp() string { return m.sourceDSN("shop") + " password=" + shopPassword }

func (m *migration) targetApp() string {
	return m.Primary().AppDSN() + " dbname=shop user=shop password=" + shopPassword
}

func (m *migration) program(bin, name string, args ...string) string {
	m.t.Helper()
	var complaints strings.Builder
	cmd := exec.CommandContext(m.t.Context(), filepath.Join(bin, name), args...)
	cmd.Stderr = &complaints
	out, err := cmd.Output()
	if err != nil {
		m.t.Fatalf("%s: %v: %s", name, err, complaints.String())
	}
	return string(out)
}

func (m *migration) psql(dsn string, args ...string) {
	m.t.Helper()
	m.program(m.BinDir, "psql", append([]string{"-Xq", "-v", "ON_ERROR_STOP=1", "-d", dsn}, args...)...)
}

var createExtension = regexp.MustCompile(`(?m)^CREATE EXTENSION .* WITH SCHEMA public;$`)

func (m *migration) loadSource() {
	m.source = pgtest.New(m.t, m.BinDir)
	m.source.Port, m.source.User = testenv.Port(m.t), "postgres"
	m.source.Init("-N", "-E", "UTF8", "--locale=C", "--auth-host=scram-sha-256")
	m.source.Start("listen_addresses=127.0.0.1", "wal_level=logical", "fsync=off", "synchronous_commit=on")
	m.source.Exec("CREATE ROLE shop LOGIN SUPERUSER PASSWORD '"+shopPassword+"'", "CREATE DATABASE shop OWNER shop",
		"CREATE ROLE mover LOGIN REPLICATION BYPASSRLS PASSWORD 'mover-secret' IN ROLE shop, pg_signal_backend")
	script, err := os.ReadFile(m.stem + ".sql")
	must(m.t, err)
	for _, sql := range createExtension.FindAll(script, -1) { // they belong to the administrator, as on a managed service
		m.psql(m.sourceAdmin(), "-c", string(sql))
	}
	m.psql(m.sourceApp(), "-f", m.stem+".sql") // as a superuser, for operator classes and the like
	m.source.Exec("ALTER ROLE shop NOSUPERUSER")
}

func (m *migration) runImport(args ...string) clustertest.Result {
	caller := *m.Primary()
	caller.Env = []string{"PGPASSWORD=mover-secret"}
	return caller.Run(append([]string{"import"}, args...)...)
}

var printedSQL = regexp.MustCompile(`^(ALTER|GRANT) [^;]*;`)

// checkImport applies the printed fixes that are statements, and returns the other obstacles.
func (m *migration) checkImport() (others []pgimport.Obstacle) {
	began := time.Now()
	r := m.runImport("start", m.sourceDSN("mover"), "--check", "--json")
	var report pgimport.Report
	if err := json.Unmarshal([]byte(r.Stdout), &report); err != nil || (r.Code == 0) != (len(report.Obstacles) == 0) {
		m.t.Fatalf("the import's check: %s", r)
	}
	m.t.Logf("the import's check took %.0f s for %d tables", time.Since(began).Seconds(), report.Tables)
	m.notes = report.Notes
	var fixes []string
	for _, o := range report.Obstacles {
		if sql := printedSQL.FindString(o.Fix); sql != "" && !m.applied[sql] {
			m.applied[sql] = true
			fixes = append(fixes, "-c", sql)
		} else {
			others = append(others, o)
		}
	}
	if len(fixes) > 0 {
		m.psql(m.sourceAdmin(), fixes...)
		if len(others) == 0 {
			return m.checkImport()
		}
	}
	return others
}

func (m *migration) importSource() {
	obstacles, fix := m.checkImport(), m.stem+".import-fix"
	if exists(fix) && len(obstacles) > 0 {
		m.t.Logf("obstacles: %q", obstacles)
		m.psql(m.sourceAdmin(), "-f", fix)
		obstacles = m.checkImport()
	}
	if len(obstacles) > 0 {
		m.t.Fatalf("obstacles: %q", obstacles)
	}
	schema, rows := m.asAnnounced(m.dump(m.BinDir, m.sourceAdmin())), m.rows(m.sourceApp())
	if r := m.runImport("start", m.sourceDSN("mover")); r.Code != 0 {
		m.t.Fatalf("the check passed, and the start: %s", r)
	}
	var last clustertest.Result
	defer func() { m.t.Log("the import's last status:", last.Stdout) }()
	for deadline := time.Now().Add(5 * time.Minute); !strings.Contains(last.Stdout, "import cutover"); time.Sleep(time.Second) {
		if last = m.runImport("status"); time.Now().After(deadline) || strings.Contains(last.Stdout, "failed") {
			m.t.Fatal("the check passed, and the import does not become ready")
		}
	}
	m.Primary().Exec("postgres", "ALTER ROLE shop PASSWORD '"+shopPassword+"'")
	if r := m.runImport("cutover", "--yes", "--timeout", "2m"); r.Code != 0 {
		m.t.Fatalf("the check passed, and the cutover: %s", r)
	}
	m.compare("the schema after the import", schema, m.dump(m.BinDir, m.targetAdmin()))
	m.compare("the rows after the import", rows, m.rows(m.targetApp()))
}

var announcedWrapper = regexp.MustCompile(`foreign-data wrapper (\w+)`)

// asAnnounced gives each foreign-data wrapper the owner that the check said it would get. The
// former owner keeps its use of the wrapper through a grant.
func (m *migration) asAnnounced(dump []string) []string {
	for _, wrapper := range announcedWrapper.FindAllStringSubmatch(strings.Join(m.notes, " "), -1) {
		owner := regexp.MustCompile(`^(ALTER FOREIGN DATA WRAPPER ` + wrapper[1] + ` OWNER TO |-- Name: (?:FOREIGN DATA WRAPPER )?` + wrapper[1] + `; Type: (?:FOREIGN DATA WRAPPER|COMMENT); .* Owner: )shop`)
		for i := range dump {
			dump[i] = owner.ReplaceAllString(dump[i], "${1}holdfast")
		}
		name := "FOREIGN DATA WRAPPER " + wrapper[1]
		if grant := "GRANT ALL ON " + name + " TO shop;"; !slices.Contains(dump, grant) {
			dump = append(dump, "--", "-- Name: "+name+"; Type: ACL; Schema: -; Owner: holdfast", "--", "", grant, "", "")
		}
	}
	return dump
}

func (m *migration) upgrade() {
	if fix := m.stem + ".upgrade-fix"; exists(fix) {
		m.expect(m.Primary(), 4, m.args("--check"))
		m.psql(m.targetAdmin(), "-f", fix)
	}
	// Servers of different versions print definitions differently, so compare the objects, their
	// owners and their privileges.
	outline := func() []string {
		return slices.DeleteFunc(m.dump(m.bin, m.targetAdmin()), func(line string) bool {
			return !slices.ContainsFunc([]string{"-- Name: ", "GRANT ", "REVOKE ", "COMMENT ON "}, func(p string) bool { return strings.HasPrefix(line, p) })
		})
	}
	schema, rows, began := outline(), m.rows(m.targetApp()), time.Now()
	m.expect(m.Primary(), 0, m.args("--check"))
	m.t.Logf("the upgrade's check took %.0f s", time.Since(began).Seconds())
	if r := m.expect(m.Primary(), 0, m.args("--yes")); strings.Contains(r.Stdout, "statistics are incomplete") {
		m.t.Error("statistics are missing")
	}
	m.expectVersion("18")
	m.compare("the schema after the upgrade", schema, outline())
	m.compare("the rows after the upgrade", rows, m.rows(m.targetApp()))
	m.Primary().Exec("shop", "CREATE EXTENSION IF NOT EXISTS amcheck SCHEMA pg_catalog", checkIndexesSQL)
}

func (m *migration) dump(bin, dsn string) []string {
	return slices.DeleteFunc(strings.Split(m.program(bin, "pg_dump", "--schema-only", "-d", dsn), "\n"), func(line string) bool {
		return strings.HasPrefix(line, `\restrict`) || strings.HasPrefix(line, `\unrestrict`)
	})
}

// rows returns a checksum of each table and materialized view, as the application sees it.
func (m *migration) rows(dsn string) (sums []string) {
	ctx := m.t.Context()
	conn, err := pgx.Connect(ctx, dsn+" default_query_exec_mode=simple_protocol timezone=UTC")
	must(m.t, err)
	defer func() { _ = conn.Close(ctx) }()
	rows, _ := conn.Query(ctx, `SELECT format('%s.%I', relnamespace::regnamespace, relname) FROM pg_class WHERE oid >= 16384 AND relkind IN ('r', 'm') AND relispopulated ORDER BY 1`)
	tables, err := pgx.CollectRows(rows, pgx.RowTo[string])
	must(m.t, err)
	for _, table := range tables {
		var sum string
		if err := conn.QueryRow(ctx, `SELECT concat(count(*), ' ', sum(hashtext((whole.*)::text COLLATE "C"))) FROM ONLY `+table+" whole").Scan(&sum); err != nil {
			sum = err.Error()
		}
		sums = append(sums, table+": "+sum)
	}
	return sums
}

// compare reports the lines that one side has more often than the other.
func (m *migration) compare(what string, want, got []string) {
	surplus := map[string]int{}
	for _, line := range got {
		surplus[line]++
	}
	for _, line := range want {
		surplus[line]--
	}
	var differences []string
	for line, n := range surplus {
		if n != 0 {
			differences = append(differences, fmt.Sprintf("%+d %.200s", n, line))
		}
	}
	slices.Sort(differences)
	if len(differences) > 0 || len(want) == 0 {
		m.t.Errorf("%s differs in %d lines:\n%s", what, len(differences), strings.Join(differences[:min(len(differences), 60)], "\n"))
	}
}
