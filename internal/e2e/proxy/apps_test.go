package proxy

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/holdfast-db/holdfast/internal/testutil/clustertest"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// application is one of the projects in testdata.
type application struct {
	form, file string
	text       string // of the file; %s is what `holdfast dsn` prints
	table      string
	installed  []string
	steps      [][]string
	load       []string
}

var applications = []application{{
	form: "django", file: "database.py", table: "shop_order", text: "import os\n%s\n",
	installed: []string{"/usr/bin/python3", "-c", "import django, psycopg2"},
	steps:     [][]string{{"/usr/bin/python3", "manage.py", "migrate"}, {"/usr/bin/python3", "manage.py", "test", "--noinput"}},
	load:      []string{"/usr/bin/python3", "manage.py", "shell", "-c", "import load; load.main()"},
}, {
	form: "rails", file: "config/database.yml", table: "store.orders",
	text:      "%s\n  schema_search_path: store\n  statement_limit: 1\n  variables: {statement_timeout: 77s}\n",
	installed: []string{"ruby", "-rrails", "-ractive_record", "-rpg", "-e", ""},
	steps:     [][]string{{"rake", "db:migrate"}, {"rake", "db:rollback"}, {"rake", "db:migrate"}},
	load:      []string{"rake", "load"},
}}

// TestApplications migrates a Django and a Rails application through the pooled port, and then serves
// requests from both through a switchover. Their eight threads share two server connections.
func TestApplications(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := clustertest.Start(t, clustertest.Patient)
	p := c.StartProxy(c.IssueProxy("web"), "--pool", "--pool-size", "2")
	c.Primary().Exec("app", "ALTER ROLE app CREATEDB", "ALTER DATABASE app SET timezone = 'Asia/Tokyo'", "CREATE SCHEMA store AUTHORIZATION app")
	var finish []func()
	for _, a := range applications {
		finish = append(finish, a.start(t, c))
	}
	for range 2 {
		for _, a := range applications {
			sql := "SELECT count(*) FROM " + a.table
			before, _ := once(p.Listen, "", sql)
			awaitValue(c, p.Listen, "", "SELECT ("+sql+") > 50 + "+before, "t")
		}
		if warnings := switchover(c); warnings != "" {
			t.Error(warnings)
		}
	}
	for _, f := range finish {
		f()
	}
}

// start returns a function that stops the load and checks it.
func (a application) start(t *testing.T, c *clustertest.Cluster) (finish func()) {
	dir := t.TempDir()
	command := func(args []string) *exec.Cmd {
		cmd := exec.CommandContext(t.Context(), args[0], args[1:]...)
		cmd.Dir, cmd.Env = dir, append(os.Environ(), "PGPASSWORD="+clustertest.AppPassword, "RAILS_ENV=production")
		return cmd
	}
	if out, err := command(a.installed).CombinedOutput(); err != nil {
		testenv.SkipMissing(t, "drivers", "run `scripts/deps drivers`\n"+string(out))
	}
	settings := c.Nodes[0].MustRun("dsn", "--proxy", "--for", a.form)
	if err := errors.Join(os.CopyFS(dir, os.DirFS("testdata/"+a.form)), os.WriteFile(filepath.Join(dir, a.file), fmt.Appendf(nil, a.text, strings.TrimSpace(settings)), 0o600)); err != nil {
		t.Fatal(err)
	}
	for _, step := range a.steps {
		if out, err := command(step).CombinedOutput(); err != nil {
			t.Fatalf("%s: %v\n%s", step, err, out)
		}
	}
	var out, stderr strings.Builder
	load := command(a.load)
	load.Stdout, load.Stderr = &out, &stderr
	stdin, _ := load.StdinPipe()
	if err := load.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = load.Wait(); t.Logf("%s: %s%s", a.form, &out, &stderr) })
	return func() {
		_ = stdin.Close()
		err := load.Wait()
		if stored := c.Primary().Exec("app", "SELECT count(*) FROM "+a.table); err != nil || out.String() != fmt.Sprintln(stored) {
			t.Errorf("%s: %v, and %s orders are stored", a.form, err, stored)
		}
	}
}
