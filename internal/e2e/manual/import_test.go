package manual

import (
	"strings"
	"testing"

	"github.com/holdfast-db/holdfast/internal/testutil/manualtest"
)

// startSource starts the example's server, with 58 tables of which one has no primary key.
const startSource = `cd /; install -d -o postgres /srv/source
as='runuser -u postgres -- /usr/lib/postgresql/15/bin/'
${as}initdb -N -D /srv/source -E UTF8 --locale C --auth-local trust >/dev/null
echo 'host shop,postgres holdfast_import,app samenet scram-sha-256' >>/srv/source/pg_hba.conf
${as}pg_ctl -D /srv/source -l /srv/source/log -o "-k /tmp -c wal_level=logical -c listen_addresses=db.example.com" start
psql -Xq -v ON_ERROR_STOP=1 -h /tmp -U postgres <<'END'
CREATE ROLE app LOGIN PASSWORD 'example';
CREATE DATABASE shop OWNER app;
\connect shop app
CREATE TABLE events (id int NOT NULL UNIQUE);
INSERT INTO events SELECT generate_series(1, 42);
SELECT format('CREATE TABLE t%s (id int PRIMARY KEY)', n) FROM generate_series(1, 57) n \gexec
END`

const (
	onSource    = "psql -XqAt -v ON_ERROR_STOP=1 -h /tmp -U postgres "
	sourceWrite = "PGPASSWORD=example psql -Xq -h db.example.com -U app shop -c 'INSERT INTO events SELECT max(id) + 1 FROM events'"
	countEvents = "SELECT count(*) FROM events"
)

func TestImportPage(t *testing.T) {
	s, page := newSite(t), manualtest.Read(t, "cluster/import.md")
	member, source := s.deploy("", "--database other")[1], s.workstation // the example's cluster has no role app
	source.run(startSource)
	source.write("role.sql", page.Block("CREATE ROLE").Text)
	source.answer(onSource+"-f role.sql", "example\nexample\n", 0)

	check := page.Block("holdfast import start")
	out := member.answer(check.Text, "example\n", 4)
	s.shows(out, check.Output)
	source.answer(onSource+"shop", s.find(`Fix: (.*;)`, out), 0)
	start := strings.Replace(check.Text, " --check", "", 1)
	member.answer(start, "example\n", 0)
	member.run(page.Span("holdfast import abort"))
	s.shows(source.run(onSource+"-c 'SELECT count(*) FROM pg_replication_slots'"), "0")

	member.answer(start, "example\n", 0)
	status := page.Block("Phase:")
	member.await(status.Text, status.Output)
	source.run(sourceWrite)
	member.primary().answer(page.Block(`\password app`).Text, "example\nexample\n", 0)
	cutover := page.Block("the source is closed")
	s.shows(member.answer(cutover.Text, "yes\n", 0), cutover.Output)
	s.shows(member.run(`PGPASSWORD=example psql -XAt "$(`+page.Span("holdfast dsn")+` --for libpq --database shop)" -c '`+countEvents+"'"), "43")

	source.answer(sourceWrite, "", 2)
	s.shows(member.run(page.Span("holdfast import status")), "…ALTER DATABASE…CONNECTION LIMIT…")
	source.answer(onSource, page.Block("CONNECTION LIMIT").Text, 0)
	source.run(sourceWrite)

	member.primary().sql("postgres", "DROP DATABASE shop")
	s.replace("SOURCE_DSN", "postgres://holdfast_import@"+source.Addr+"/shop")
	member.run("PGPASSWORD=example " + page.Span("holdfast import start SOURCE_DSN --offline"))
	member.await(status.Text, "- role app existed in this cluster…") // since the first import
	member.primary().answer(page.Block(`\password app`).Text, "example\nexample\n", 0)
	member.await(status.Text, "Ready: yes…")
	member.answer(page.Span("holdfast import cutover"), "yes\n", 0)
	s.shows(member.primary().sql("shop", countEvents), "44")

	page.Omit("holdfast config set", "a link to the page on settings")
	page.Omit("holdfast restore", "a link to the page on backups")
	page.RequireAll()
}
