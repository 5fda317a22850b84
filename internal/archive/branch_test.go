package archive_test

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"net"
	"os"
	"strconv"
	"strings"
	"sync"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/holdfast-db/holdfast/internal/archive/archiveapi"
	"github.com/holdfast-db/holdfast/internal/archive/branch"
	"github.com/holdfast-db/holdfast/internal/archive/restore"
	"github.com/holdfast-db/holdfast/internal/archive/ship"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

func TestTablespacesAndBranch(t *testing.T) {
	t.Parallel()
	testTablespacesAndBranch(t, newSite(t))
}

// The source keeps running on the same host, and nothing may touch its files.
func testTablespacesAndBranch(t *testing.T, s *site) {
	p := s.initdb("archive_mode=on", "archive_command='true'").startShipping(ship.Config{})
	s.configure(p.Data, "data_directory = '"+p.Data+"'", "include_dir 'absent.d'")
	p.sql(`CREATE TABLESPACE "früh's" LOCATION '`+s.mkdir()+"'", `ALTER TABLE ledger SET TABLESPACE "früh's"`,
		"CREATE SUBSCRIPTION feed CONNECTION 'host="+s.mkdir()+"' PUBLICATION p WITH (connect = false)", "ALTER SUBSCRIPTION feed ENABLE")
	p.backup(p)
	late := s.mkdir()
	p.sql("CREATE TABLESPACE late LOCATION '"+late+"'", "CREATE TABLE recent TABLESPACE late AS SELECT 42")
	p.write("a")
	p.shipped()
	p.stopShipping()
	p.sql("DROP TABLE recent", "DROP TABLESPACE late")
	if testenv.Long() {
		s.verify(0, "passed")
		moved := s.newPath()
		r := s.restored("--tablespace", "früh's="+moved)
		equal(t, "location", r.sql("SELECT pg_tablespace_location(reltablespace) FROM pg_class WHERE relname = 'ledger'"), moved)
		r.Kill()
	}

	objects := fmt.Sprint(s.keys(""))
	var b branch.Branch
	port := strconv.Itoa(testenv.Port(t))
	t.Cleanup(func() { _ = branch.Store(s.dir+"/branches").Drop(context.Background(), "trial") })
	s.holdfast(1, "no restore point", "branch", "create", "trial", "--to-name", "none")
	check(t, json.Unmarshal([]byte(s.holdfast(0, "running", "branch", "create", "trial", "--port", port, "--json")), &b))
	s.holdfast(4, "already exists", "branch", "create", "trial")
	s.holdfast(1, "not available", "branch", "create", "other", "--port", port)
	s.holdfast(1, "branch name", "branch", "drop", "..")
	s.run("pg_ctl", "-D", b.Dir, "stop")
	s.holdfast(0, "stopped", "branch", "list")
	s.holdfast(0, "psql", "branch", "start", "trial")
	equal(t, "table in the late tablespace", s.run("psql", b.DSN, "-XAtc", "TABLE recent"), "42\n")

	conn, err := pgconn.Connect(t.Context(), b.DSN)
	check(t, err)
	trial := &server{site: s, conn: conn}
	trial.write("b")
	equal(t, "branch", trial.ledger(), "ab")
	equal(t, "archive_mode", trial.sql("SELECT pg_switch_wal()", "CHECKPOINT", "SHOW archive_mode"), "off")
	equal(t, "subscription is attached", trial.sql("SELECT subenabled OR subslotname IS NOT NULL FROM pg_subscription"), "f")
	equal(t, "tablespaces in the branch", trial.sql("SELECT count(*) FROM pg_tablespace WHERE pg_tablespace_location(oid) LIKE '%/branches/trial/%'"), "2")
	s.holdfast(0, "Dropped", "branch", "drop", "trial")
	if _, err := trial.query("SELECT 1"); err == nil {
		t.Error("the dropped branch still answers")
	}
	check(t, cmp.Or(os.Remove(s.dir+"/branches"), os.Remove(late))) // both are empty
	equal(t, "source", p.ledger(), "a")
	equal(t, "archive", fmt.Sprint(s.keys("")), objects)
}

// A restore can take hours, and another program may take the branch's port meanwhile.
func TestBranchOutlivesTheLossOfItsPort(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	p := s.initdb().startShipping(ship.Config{})
	p.backup(p)
	store := branch.Store(s.dir + "/branches")
	create := func(name string, port int) (b branch.Branch, rival net.Listener, err error) {
		t.Cleanup(func() { _ = store.Drop(context.Background(), name) })
		var rivalErr, dropErr error
		takePort := sync.OnceFunc(func() {
			reserved, _ := store.Get(t.Context(), name)
			rival, rivalErr = new(net.ListenConfig).Listen(t.Context(), "tcp", fmt.Sprint("127.0.0.1:", reserved.Port))
			dropErr = store.Drop(t.Context(), name)
		})
		b, err = store.Create(t.Context(), s.store, name, branch.Options{Port: port, Restore: restore.Options{BinDir: s.install.BinDir, Progress: func(archiveapi.Progress) { takePort() }}})
		check(t, rivalErr)
		wantError(t, dropErr, branch.ErrBusy)
		t.Cleanup(func() { _ = rival.Close() })
		return b, rival, err
	}

	b, rival, err := create("any", 0)
	check(t, cmp.Or(err, rival.Close()))
	equal(t, "port", s.run("psql", b.DSN, "-XAtc", "SHOW port"), fmt.Sprintln(b.Port))
	s.holdfast(0, strconv.Itoa(b.Port), "branch", "list")

	_, rival, err = create("chosen", testenv.Port(t))
	if err == nil || !strings.Contains(err.Error(), "branch start chosen") {
		t.Fatalf("the error is %v", err)
	}
	check(t, rival.Close())
	s.holdfast(0, "is running", "branch", "start", "chosen")
}

// With its user mappings, a branch could write to other production systems.
func TestBranchRemovesTheTriggersOfAFullDisk(t *testing.T) {
	testenv.SkipUnlessLong(t)
	s := newSite(t)
	p := s.initdb().startShipping(ship.Config{})
	p.sql(`CREATE TABLE guarded (); CREATE ROLE agent; COMMENT ON ROLE agent IS 'holdfast may have put triggers on the tables, to refuse writes to a nearly full disk';
		CREATE FUNCTION pg_catalog.holdfast_refuse_write() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NEW; END';
		CREATE TRIGGER holdfast_disk_full BEFORE INSERT OR UPDATE ON guarded EXECUTE FUNCTION holdfast_refuse_write();
		UPDATE pg_trigger SET tgisinternal = true, tgenabled = 'A'`) // as 1.1 has left them
	p.backup(p)
	t.Cleanup(func() { _ = branch.Store(s.dir+"/branches").Drop(context.Background(), "trial") })
	check(t, os.WriteFile(s.dir+"/scrub.sql", []byte("ALTER DATABASE postgres OWNER TO agent"), 0o644))
	for _, flag := range []string{"--keep-user-mappings=false", "--keep-user-mappings", "--scrub=postgres=" + s.dir + "/scrub.sql"} {
		var b branch.Branch
		out := s.holdfast(0, "", "branch", "create", "trial", "--replace", "--port", strconv.Itoa(testenv.Port(t)), "--json", flag)
		check(t, json.Unmarshal([]byte(out), &b))
		equal(t, "left with "+flag, s.run("psql", b.DSN, "-XAtc", `SELECT tgname FROM pg_trigger UNION SELECT proname FROM pg_proc WHERE proname ~ '^holdfast'
			UNION SELECT description FROM pg_shdescription WHERE description ~ '^holdfast'`), "")
	}
}

func TestBranchDropsUserMappings(t *testing.T) {
	testenv.SkipUnlessLong(t)
	s := newSite(t)
	p := s.initdb().startShipping(ship.Config{})
	const mapping = "CREATE FOREIGN DATA WRAPPER w; CREATE SERVER billing FOREIGN DATA WRAPPER w; CREATE USER MAPPING FOR PUBLIC SERVER billing; CREATE USER MAPPING FOR CURRENT_USER SERVER billing"
	p.sql(mapping, "CREATE DATABASE closed")
	p.in("closed", mapping)
	p.sql("ALTER DATABASE closed ALLOW_CONNECTIONS false")
	p.backup(p)
	t.Cleanup(func() { _ = branch.Store(s.dir+"/branches").Drop(context.Background(), "trial") })
	for _, c := range []struct{ flag, warning, mappings string }{
		{"--keep-user-mappings=false", "user mappings of closed, postgres were dropped", "0\n"},
		{"--keep-user-mappings", "", "2\n"},
	} {
		var b branch.Branch
		out := s.holdfast(0, c.warning, "branch", "create", "trial", "--replace", "--port", strconv.Itoa(testenv.Port(t)), "--json", c.flag)
		check(t, json.Unmarshal([]byte(out), &b))
		const count = "SELECT count(*) FROM pg_user_mappings"
		equal(t, "closed admits connections", s.run("psql", b.DSN, "-XAtc", "SELECT datallowconn FROM pg_database WHERE datname = 'closed'"), "f\n")
		s.run("psql", b.DSN, "-Xc", "ALTER DATABASE closed ALLOW_CONNECTIONS true")
		equal(t, "mappings", s.run("psql", b.DSN, "-XAtc", count), c.mappings)
		equal(t, "mappings in closed", s.run("psql", strings.Replace(b.DSN, "/postgres?", "/closed?", 1), "-XAtc", count), c.mappings)
	}
}
