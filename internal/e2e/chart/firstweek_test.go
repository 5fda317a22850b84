package chart_test

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/holdfast-db/holdfast/internal/alarm"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// TestDriversReadTheSecret gives each driver the keys that docs/reference/chart.md names for it.
func TestDriversReadTheSecret(t *testing.T) {
	t.Parallel()
	r := install(t, "{replicas: 1, proxy: {enabled: true, replicas: 1}}")
	java := filepath.Join(t.TempDir(), "User.java")
	if err := os.WriteFile(java, []byte(`class User { public static void main(String[] a) throws Exception {
		var rows = java.sql.DriverManager.getConnection(System.getenv("URI")).createStatement().executeQuery("SELECT current_user");
		rows.next(); System.out.println(rows.getString(1)); } }`), 0o600); err != nil {
		t.Fatal(err)
	}
	python := func(code string) []string {
		return []string{"/usr/bin/python3", "-c", "import os\nuri, sql = os.environ['URI'], 'SELECT current_user'\n" + code}
	}
	for name, d := range map[string]struct {
		keys    string
		program []string
	}{
		"psycopg":    {"uri multihost-uri proxy-uri", python("import psycopg\nprint(psycopg.connect(uri).execute(sql).fetchone()[0])")},
		"SQLAlchemy": {"uri proxy-uri", python("import sqlalchemy as a\nprint(a.create_engine(uri).connect().scalar(a.text(sql)))")},
		"asyncpg":    {"asyncpg-uri proxy-asyncpg-uri", python("import asyncio, asyncpg\nasync def f(): print(await (await asyncpg.connect(uri)).fetchval(sql))\nasyncio.run(f())")},
		"Ruby":       {"uri proxy-uri", []string{"ruby", "-rpg", "-e", "puts PG.connect(ENV['URI']).exec('SELECT current_user').getvalue(0, 0)"}},
		"JDBC":       {"jdbc-uri proxy-jdbc-uri", []string{"java", "-cp", "/usr/share/java/postgresql.jar", java}},
		"node-postgres": {"node-uri proxy-node-uri", []string{"node", "-e",
			"const p = new (require('pg').Pool)({connectionString: process.env.URI}); p.query('SELECT current_user u').then(r => { console.log(r.rows[0].u); p.end() })"}},
	} {
		t.Run(name, func(t *testing.T) {
			for key := range strings.FieldsSeq(d.keys) {
				cmd := exec.CommandContext(t.Context(), testenv.Program(t, d.program[0]), d.program[1:]...)
				cmd.Env = append(os.Environ(), "URI="+r.secret("db-app", key))
				if out, err := cmd.CombinedOutput(); err != nil || string(out) != "app\n" {
					t.Errorf("%s: %v: %s", key, err, out)
				}
			}
		})
	}
}

func TestInitSQL(t *testing.T) {
	t.Parallel()
	r := newRelease(t, "db")
	const values = `app: {locale: sv-SE, extensions: [pgrowlocks]}
postgres:
  initSQL:
    - CREATE EXTENSION pg_trgm
    - CREATE DATABASE reports OWNER app
    - {database: reports, sql: "SET ROLE app; CREATE TABLE t AS SELECT 'it''s $(POD_IP) {{ ä }}' AS v"}
    - CREATE EXTENSION `
	r.helm("install", values+"cytext")
	r.awaitAlarm("app-role", "item 4")
	before := r.uids()
	r.helm("upgrade", values+"citext")
	r.kubectl("annotate", "pods", "--all", "refresh=now") // the kubelet would take a minute
	r.awaitRollout(3)
	if r.uids() != before {
		t.Error("the correction has restarted a pod")
	}
	r.holdfast("db-0", "switchover")
	r.awaitRollout(3)
	r.awaitResult(r.uri(), "SELECT extname::text FROM pg_extension WHERE extnamespace = 'public'::regnamespace ORDER BY 1", "citext pg_trgm pgrowlocks")
	r.awaitResult(r.uri(), "SELECT unnest('{Äke,Zoe,adam}'::text[]) ORDER BY 1", "adam Zoe Äke")
	r.awaitResult(strings.Replace(r.uri(), "/app?", "/reports?", 1), "TABLE t", "it's $(POD_IP) {{ ä }}")
}

func (r *release) awaitAlarm(kind alarm.Kind, text string) {
	r.t.Helper()
	r.await(fmt.Sprintf("the alarm %s with %q", kind, text), func(s api.Status) bool {
		return slices.ContainsFunc(s.Members, func(m api.Member) bool { return strings.Contains(m.Alarms[kind], text) })
	})
}

// TestLowerLimitAndLargerVolumes follows the upgrade's notes, and "Larger volumes" in docs/kubernetes.md.
func TestLowerLimitAndLargerVolumes(t *testing.T) {
	t.Parallel()
	r := install(t, "storage: {size: 1.5Gi}")
	l := r.startLoad(r.uri())
	const limit, fix = "postgres: {settings: {max_connections: 60}}\n", "restart --rolling --pending"
	if notes := r.helm("upgrade", limit+"storage: {size: 1536Mi}", "--wait"); !strings.Contains(notes, "lower max_connections") || !strings.Contains(notes, fix) {
		t.Errorf("the notes do not say how to apply the limit:\n%s", notes)
	}
	r.awaitRollout(3)
	r.holdfast("db-0", strings.Fields(fix)...)
	r.awaitResult(l.uri, "SHOW max_connections", "60")
	r.awaitRollout(3)

	const larger = limit + "storage: {size: 2Gi}"
	r.refuseUpgrade(larger, "delete statefulset db --cascade=orphan")
	before := r.uids()
	r.kubectl("delete", "statefulset", "db", "--cascade=orphan")
	if notes := r.helm("upgrade", larger, "--wait"); r.uids() != before || strings.Contains(notes, fix) {
		t.Errorf("the new StatefulSet has restarted a pod, or the notes repeat themselves:\n%s", notes)
	}
	for _, pod := range []string{"db-2", "db-1", "db-0"} {
		r.kubectl("delete", "pvc", "data-"+pod, "--wait=false")
		r.kubectl("delete", "pod", pod)
		r.awaitRollout(3)
	}
	if sizes := r.get("pvc", ".items[*].status.capacity.storage"); sizes != "2Gi 2Gi 2Gi" {
		t.Errorf("the volumes have %s", sizes)
	}
	l.verify(l.uri)
}

func TestReinstallWithoutTheCA(t *testing.T) {
	t.Parallel()
	r := newRelease(t, "db")
	endpoint := r.startS3()
	r.helm("install", archiveValues(endpoint, "pg", ""), "--wait")
	r.awaitBackup()
	original := r.kubectl("get", "secret", "db-ca", "-o", "yaml")
	r.uninstall()
	r.kubectl("delete", "secret", "db-ca")
	if notes := r.helm("install", archiveValues(endpoint, "pg", "")); !strings.Contains(notes, "the Secret db-ca, does not") {
		t.Errorf("the notes do not name the CA:\n%s", notes)
	}
	r.awaitAlarm("archive-failing", "CA was replaced")

	r.uninstall()
	r.kubectl("replace", "--force", "-f", valuesFile(t, original))
	r.helm("install", archiveValues(endpoint, "pg", ""), "--wait")
	l := r.startLoad(r.uri())
	l.Stop()
	r.awaitArchived(l.uri)
}
