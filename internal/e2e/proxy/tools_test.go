package proxy

import (
	"os"
	"os/exec"
	"strings"
	"testing"

	"github.com/holdfast-db/holdfast/internal/testutil/clustertest"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// TestToolsThroughThePool runs libpq's programs on the pooled port, beside a client that they must not disturb.
func TestToolsThroughThePool(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := clustertest.Start(t, clustertest.Options{Nodes: []string{"a"}, InitFlags: clustertest.Patient.InitFlags})
	p := c.StartProxy(c.IssueProxy("web"), "--pool", "--pool-size", "2")
	c.Nodes[0].Exec("postgres", "ALTER ROLE app CREATEDB")
	bystander := mustConnect(t, p.Listen, "")
	// pgbench blocks a whole thread while it prepares a statement, so each client needs its own.
	for _, script := range []string{
		"pgbench -i -q",
		"pgbench -n -c 6 -j 6 -t 40 -M prepared",
		"pgbench -n -c 6 -j 6 -t 40 -M extended -C",
		`printf '%s\n' '\startpipeline' 'SET work_mem = 777;' 'SELECT 1;' '\endpipeline' "SELECT 1 / (current_setting('work_mem') = '777kB')::int;" | pgbench -n -c 6 -j 6 -t 40 -M prepared -f -`,
		"createdb copy && pg_dump | psql -q -v ON_ERROR_STOP=1 copy && dropdb copy",
		"pg_dump --clean >dump.sql && psql -q -v ON_ERROR_STOP=1 -f dump.sql",
	} {
		cmd := exec.CommandContext(t.Context(), "bash", "-o", "pipefail", "-c", script)
		host, port, _ := strings.Cut(p.Listen, ":")
		cmd.Dir, cmd.Env = t.TempDir(), append(os.Environ(), "PATH="+c.BinDir+":"+os.Getenv("PATH"), "PGHOST="+host, "PGPORT="+port, "PGUSER=app", "PGPASSWORD="+clustertest.AppPassword)
		if out, err := cmd.CombinedOutput(); err != nil {
			t.Errorf("%s: %v\n%s", script, err, out)
		}
		expect(t, bystander, "SELECT count(*) FROM pgbench_accounts", "100000")
	}
}
