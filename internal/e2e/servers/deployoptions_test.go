package servers

import (
	"context"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/holdfast-db/holdfast/internal/testutil/sshtest"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

const tell = `printf '#!/bin/sh\necho "$1 $HOLDFAST_TITLE" >>/run/told\n' >/usr/local/bin/tell; chmod +x /usr/local/bin/tell`

// TestDeployExtensionsAndNotify adds both to a running cluster, and then a host.
func TestDeployExtensionsAndNotify(t *testing.T) {
	testenv.SkipUnlessLong(t)
	network := sshtest.NewDebian(t)
	s := network.Servers(t, "", "a", "b", "c")
	dir := initCluster(t, s[:2])
	for _, server := range s {
		server.Shell(t, tell)
	}
	run := func(code int, args ...string) string {
		return holdfast(t, code, append([]string{"cluster", "deploy", dir, "--ssh-config", network.Config, "--timeout", "2m"}, args...)...)
	}
	file := t.TempDir() + "/notify.yaml"
	notify := func(command string) string {
		must(t, os.WriteFile(file, []byte("notify:\n  command: "+command), 0o600))
		return "--notify=" + file
	}
	const config, status = "/etc/holdfast/orders/node.yaml", "holdfast status --config /etc/holdfast/orders/node.yaml"

	contains(t, run(1, "--extension", "pgvector-"), "such as pgvector")
	contains(t, run(2, "--extension", "misspelt"), "Unable to locate package", "--pgdg")
	contains(t, run(0), "Nobody is told")
	contains(t, s[0].Shell(t, status), "nobody would hear")

	s[1].Shell(t, `echo '# edited here' >>"$1"`, config)
	contains(t, run(0, "--extension", "pgvector", notify("[/usr/local/bin/tell, first]"), "--dry-run"), "b: set notify", "-pgvector")
	contains(t, run(2, notify("[/usr/local/bin/absent]")), "notify.command")
	s[1].Shell(t, `! grep -q bin/absent "$1"`, config)
	contains(t, run(2, notify("[/bin/false]")), "FAILED")
	run(0, notify("[/usr/local/bin/tell, second]"))
	contains(t, s[1].Shell(t, `cat /run/told "$1"`, config), "second orders", "# edited here")

	run(0, "--extension", "pgvector", "--only", "a")
	s[0].Shell(t, `psql -h /run/holdfast/orders -U holdfast app -c 'CREATE EXTENSION vector'`)
	lacking := func(context.Context) bool {
		return strings.Contains(s[0].Shell(t, status), `b: this member lacks the files of extension "vector"`)
	}
	eventually(t, "the alarm", lacking)

	// The new host gets a locale and a package that only the databases tell of.
	must(t, os.Remove(dir+"/extensions.json"))
	for _, server := range s[:2] {
		server.Shell(t, "localedef --no-archive -i sv_SE -f UTF-8 sv_SE.UTF-8")
	}
	s[0].Shell(t, `psql -h /run/holdfast/orders -U holdfast app -c "CREATE DATABASE swedish TEMPLATE template0 LOCALE 'sv_SE.UTF-8'"`)
	holdfast(t, 0, "cluster", "join", dir, "--node", "c="+s[2].Addr)
	args := []string{dir, "--ssh-config", network.Config, "--timeout", "2m"}
	if d := deploy(t, args...); !slices.ContainsFunc(d.Changes, func(c string) bool { return strings.HasPrefix(c, "c: install") && strings.HasSuffix(c, "-pgvector") }) {
		t.Errorf("the new host got %q", d.Changes)
	}
	eventually(t, "readiness", func(context.Context) bool { return strings.Contains(s[0].Shell(t, status), "Failover: ready") })
	contains(t, s[2].Shell(t, `holdfast notify test --config "$1" >/dev/null; cat /run/told; psql -h /run/holdfast/orders -U holdfast app -Atc "SELECT 'dimensions ' || vector_dims('[1,2,3]'::vector)"`, config), "second orders", "dimensions 3")
	contains(t, s[2].Shell(t, `psql -h /run/holdfast/orders -U holdfast swedish -Atc "SELECT 'sorted ' || ('z' < U&'\00E4')"`), "sorted true")

	// The owner needs no superuser, also in a database of its own.
	shop := deploy(t, append(slices.Clone(args), "--database", "shop", "--locale", "sv-SE")...)
	must(t, s[2].SSH.Upload(t.Context(), shop.PasswordFile, "/root/.pgpass", 0o600))
	const check = `CREATE EXTENSION IF NOT EXISTS vector; SELECT format('%s %s %s', current_database(), 'adam' < 'Bob', 'z' < U&'\00E4')`
	contains(t, s[2].Shell(t, `psql -wAt "$1" -c "$2" -c 'CREATE DATABASE own' -c '\c own' -c "$2"`, shop.DSN, check), "shop t t", "own t f")
	if d := deploy(t, args...); len(d.Changes) > 0 {
		t.Errorf("the last run changed %q", d.Changes)
	}

	s[2].Shell(t, "chmod 600 /usr/share/postgresql/*/extension/vector.control")
	eventually(t, "the unreadable file", func(context.Context) bool {
		return strings.Contains(s[0].Shell(t, status), "NOT READY, c: it lacks the files")
	})
}
