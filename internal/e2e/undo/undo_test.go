package undo

import (
	"bufio"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"filippo.io/age"
	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/testutil/clustertest"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// printed returns the arguments of the first command that `holdfast changes` prints after a line. A
// series shows once enough ordinary time has passed.
func (f *fixture) printed(line string) (args []string) {
	f.Helper()
	f.Eventually("a command for "+line, func() error {
		found := f.primary.MustRun("changes")
		command := regexp.MustCompile(regexp.QuoteMeta(line) + `\n(?:    [^h].*\n)*    holdfast (.*)`).FindStringSubmatch(found)
		if command == nil {
			return errors.New(found)
		}
		args = strings.Fields(command[1])
		return nil
	})
	return args
}

// question is a command that waits for its answer.
type question struct {
	*exec.Cmd
	answer io.WriteCloser
	out    *bufio.Reader
	shown  string
}

func (f *fixture) ask(n *clustertest.Node, args ...string) *question {
	f.Helper()
	q := &question{Cmd: exec.CommandContext(f.Context(), f.Binary, append(args, "--config", n.ConfigFile())...)}
	out, err := q.StdoutPipe()
	f.must(err)
	q.Stderr, q.out = q.Stdout, bufio.NewReader(out)
	q.answer, err = q.StdinPipe()
	f.must(err)
	f.must(q.Start())
	for !strings.HasSuffix(q.shown, "Type yes to go on:") {
		part, err := q.out.ReadString(':')
		q.shown += part
		if err != nil {
			f.Fatalf("there was no question:\n%s", q.shown)
		}
	}
	return q
}

// reply returns the rest of the output, and the exit code.
func (q *question) reply(text string) string {
	_, _ = io.WriteString(q.answer, text)
	rest, _ := io.ReadAll(q.out)
	_ = q.Wait()
	return fmt.Sprintf("%s\nexit code %d", rest, q.ProcessState.ExitCode())
}

func (f *fixture) session(n *clustertest.Node, database string, statements ...string) *pgx.Conn {
	f.Helper()
	c, err := pgx.Connect(f.Context(), n.SuperuserDSN(database))
	f.must(err)
	f.Cleanup(func() { _ = c.Close(f.Context()) })
	for _, sql := range statements {
		_, err := c.Exec(f.Context(), sql)
		f.must(err)
	}
	return c
}

// TestUndoAndRestore follows the manual under load.
func TestUndoAndRestore(t *testing.T) {
	t.Parallel()
	f := start(t, nil)
	f.reset()
	f.both(shopSQL)
	load := f.StartLoad()
	f.mistake("DELETE FROM customers WHERE id = 1")
	f.both("UPDATE notes SET note = 'later'")

	command := f.printed("deleted 1 row of s.customers in shop")
	q := f.ask(f.primary, command...)
	f.wantText(q.shown, "committed in shop", "s.customers put back 1 row", "s.orders put back 10 rows", "s.notes restore customer_id in 3 rows", "No later commit has changed these values.")
	if copies, _ := filepath.Glob(filepath.Join(f.scratch, "holdfast-undo-*")); len(copies) != 1 || strings.HasSuffix(copies[0], "-"+f.primary.Name) {
		t.Errorf("the copies are in %v, and %s is the primary", copies, f.primary.Name)
	}
	f.wantText(q.reply("yes\n"), "Undid transaction "+command[1], "exit code 0")
	f.wantControl()

	xid := f.mistake("DROP TABLE orders")
	f.sql(shop, "SELECT setval('customers_id_seq', 500)")
	standby := f.Standbys()[0]
	reader := f.session(standby, shop)
	f.wantText(standby.MustRun("database", "restore", shop, "--before-xid", xid, "--yes"), "Restored the database shop", "holdfast database drop shop_before_")
	f.wantControl()
	if next := f.sql(shop, "SELECT nextval('customers_id_seq')"); next != "501" {
		t.Errorf("the sequence gives out %s", next)
	}
	if reader.Ping(t.Context()) == nil {
		t.Error("a session on a standby still reads the kept database")
	}
	load.Verify()
}

func TestUndoOverTime(t *testing.T) {
	testenv.SkipUnlessLong(t)
	t.Parallel()
	key, err := age.GenerateHybridIdentity()
	if err != nil {
		t.Fatal(err)
	}
	f := start(t, nil, "age_recipients: "+key.Recipient().String())
	keyFile, review := filepath.Join(f.Dir, "age.key"), filepath.Join(f.Dir, "undo.sql")
	f.must(os.WriteFile(keyFile, []byte(key.String()), 0o600))
	f.reset()
	f.both(shopSQL, "CREATE TABLE log AS SELECT 'secret' AS line", "CREATE TABLE large AS SELECT repeat('x', 1000) FROM generate_series(1, 20000)")
	// The transaction spans two backups, which have a large table that the undo does not need.
	long := f.session(f.primary, shop, "BEGIN", "DELETE FROM s.log")
	f.primary.MustRun("backup", "create")
	f.both("UPDATE large SET repeat = 'y' WHERE ctid < '(100,0)'")
	f.primary.MustRun("backup", "create", "--incremental")
	var xid string
	f.must(long.QueryRow(t.Context(), "DELETE FROM s.notes WHERE id = 1 RETURNING txid_current()::text").Scan(&xid))
	_, err = long.Exec(t.Context(), "COMMIT")
	f.must(err)
	f.wantText(f.primary.Run("undo", xid).String(), "encrypted")
	command := []string{"undo", xid, "--age-identity-file", keyFile}

	t.Run("review", func(t *testing.T) {
		f := f.with(t)
		before := f.dump(shop)
		f.wantText(f.primary.MustRun(append(command, "--out", review)...), "Nothing was changed")
		out, err := exec.CommandContext(t.Context(), filepath.Join(f.BinDir, "psql"), "-Xa", "-v", "ON_ERROR_STOP=1", "-f", review, f.primary.SuperuserDSN(shop)).CombinedOutput()
		f.must(err)
		f.wantText(string(out), "INSERT INTO s.log (line) OVERRIDING SYSTEM VALUE VALUES ('secret'); INSERT 0 1")
		f.wantSame(f.dump(shop), before)
		f.refused([]string{"undo", "999999", "--age-identity-file", keyFile}, "the archive has no commit of transaction 999999")
		f.refused(append(command, "--table", "nots"), "choose from s.log, s.notes")
	})
	t.Run("interruptions", func(t *testing.T) {
		f := f.with(t)
		before := f.dump(shop)
		q := f.ask(f.primary, command...)
		used, err := exec.CommandContext(t.Context(), "sh", "-c", `find "$0"/holdfast-undo-* -type f -size +17M -printf '%b '`, f.scratch).Output()
		f.must(err)
		if string(used) != "0 0 " { // in shop and in control
			t.Errorf("the large table takes %q blocks", used)
		}
		f.refused(command, "another undo or restore of a database is running")
		f.wantText(q.reply("no\n"), "exit code 4")
		f.wantTidy()

		holder := f.session(f.primary, shop, "BEGIN", "LOCK s.notes IN SHARE MODE")
		q = f.ask(f.primary, command...)
		_, _ = io.WriteString(q.answer, "yes\n")
		f.Eventually("the undo to wait", func() error {
			return holder.QueryRow(t.Context(), "SELECT FROM pg_locks WHERE NOT granted").Scan()
		})
		f.must(q.Process.Signal(syscall.SIGINT))
		f.wantText(q.reply(""), "exit code 130")
		f.must(holder.Close(t.Context()))
		f.wantTidy()
		f.wantSame(f.dump(shop), before)
	})
	t.Run("a conflict after the question", func(t *testing.T) {
		f := f.with(t)
		q := f.ask(f.primary, command...)
		f.sql(shop, "INSERT INTO notes VALUES (1)")
		f.wantText(q.reply("yes\n"), "(id)=(1): another row has this key now", "exit code 4")
		f.sql(shop, "DELETE FROM notes WHERE id = 1")
	})

	q := f.ask(f.primary, command...)
	old := f.primary
	old.Kill()
	f.primary = f.Primary()
	q.reply("yes\n")
	old.Start()
	f.AwaitHealthy()
	undone := f.undo(command[1:]...)
	f.wantControl()
	if again := f.undo(command[1:]...); again.UndoXID != 0 || again.UndoneBy != undone.UndoXID {
		t.Errorf("a repetition: %+v", again)
	}
	f.undo(fmt.Sprint(undone.UndoXID), "--age-identity-file", keyFile)
	if rows := f.sql(shop, "SELECT count(*) FROM log"); rows != "0" {
		t.Errorf("the undo of the undo has left %s rows", rows)
	}
	f.undo(command[1:]...)
	f.wantControl()
	for _, n := range f.Nodes {
		for _, file := range []string{n.LogFile(), filepath.Join(n.StateDir(), "postgres.log")} {
			if text, _ := os.ReadFile(file); len(text) == 0 || strings.Contains(string(text), "'secret'") {
				t.Errorf("%s is empty, or has a row's value", file)
			}
		}
	}
}

func TestUndoSeries(t *testing.T) {
	testenv.SkipUnlessLong(t)
	t.Parallel()
	f := start(t, []string{"a"})
	f.reset()
	f.both(shopSQL, "INSERT INTO customers (email, name) SELECT i, i FROM generate_series(21, 100) i")
	var all, ordinary []string // the last customers have no orders
	for id := 1; id <= 15; id++ {
		others := []string{fmt.Sprint("UPDATE customers SET visits = 1 WHERE id = ", id+20), fmt.Sprint("INSERT INTO notes VALUES (", id+100, ")")}
		all, ordinary = append(append(all, fmt.Sprint("DELETE FROM customers WHERE id = ", id+id/13*80)), others...), append(ordinary, others...)
	}
	f.sql(shop, all...)
	f.sql(control, ordinary...)
	command := f.printed("deleted 120 rows of s.orders in shop")
	if plan := f.undo(command[1:]...); plan.Transactions != 15 || !plan.Complete {
		t.Errorf("%v: %+v", command, plan)
	}
	f.wantControl()

	f.both("UPDATE customers SET visits = NULL WHERE id BETWEEN 43 AND 46") // there, the series changes only one column
	var xids []string
	for id := 41; id <= 70; id++ {
		xids = append(xids, f.mistake(fmt.Sprint("UPDATE customers SET name = NULL, visits = NULL WHERE id = ", id)))
		if id%10 == 0 {
			f.both(fmt.Sprint("UPDATE customers SET email = 'e' || id WHERE id = ", id+21)) // once, a row of the series
		}
	}
	f.both("UPDATE customers SET email = 'e42' WHERE id = 42")
	xids = append(xids, f.mistake("UPDATE customers SET name = NULL WHERE id = 71"))
	command = []string{"undo", xids[0] + ".." + xids[30], "--database", shop, "--updates-of", "customers"}
	f.refused(command, "restore name, visits in 29 rows", "in that time stay: email (rows: 2)", "(id)=(42): another commit changed it during the series", "(id)=(71): another commit")
	f.undo(append(command[1:], "--skip-conflicts")...)
	f.undo(xids[1])
	f.undo(xids[30])
	f.wantControl()

	// The application updates more rows than the script, and some of the same.
	all, ordinary = nil, nil
	for id := 21; id <= 30; id++ {
		others := []string{fmt.Sprint("UPDATE customers SET visits = 9 WHERE id = ", id+5), fmt.Sprint("UPDATE customers SET visits = 9 WHERE id = ", id+60)}
		all, ordinary = append(append(all, fmt.Sprint("UPDATE customers SET name = 'bad' WHERE id = ", id)), others...), append(ordinary, others...)
	}
	first := f.mistake("SELECT 1")
	f.sql(shop, all...)
	f.sql(control, ordinary...)
	command = []string{"undo", first + ".." + f.mistake("SELECT 1"), "--database", shop, "--updates-of", "customers"}
	f.refused(command, "several kinds: visits (rows: 15)", "--column NAME")
	if plan := f.undo(append(command[1:], "--column", "name")...); !plan.Complete || f.undo(append(command[1:], "--column", "name")...).UndoXID != 0 {
		t.Errorf("with --column: %+v", plan)
	}
	f.wantControl()

	f.both("CREATE INDEX by_name ON customers (name)")
	f.mistake("DROP INDEX by_name")
	f.undo(f.printed("dropped the index or view s.by_name in shop")[1])
	f.wantControl()
}

func TestDatabaseRestore(t *testing.T) {
	testenv.SkipUnlessLong(t)
	t.Parallel()
	f := start(t, []string{"a"})
	f.primary.MustRun("role", "create", "reports", "--read-only", "--database", shop)
	f.reset()
	f.both(undoCases["a dropped table"].setup, "SELECT lo_from_bytea(77, 'x')", "CREATE SCHEMA other; GRANT ALL ON SCHEMA other TO app; RESET ROLE; SET ROLE app; CREATE TABLE other.theirs AS SELECT 1 AS x")
	f.both("RESET ROLE; CREATE SCHEMA own; GRANT ALL ON SCHEMA own TO shop; SET ROLE shop; SET search_path = own, s; " + undoCases["no superuser's rights"].setup)
	f.sql("postgres", `RESET ROLE; ALTER DATABASE shop SET search_path = "$user", s; ALTER ROLE shop IN DATABASE shop SET work_mem = '5MB'; ALTER DATABASE shop CONNECTION LIMIT 40; COMMENT ON DATABASE shop IS 'it''s ours'`)
	describe := func(name string) string {
		return f.sql("postgres", `SELECT (datdba, encoding, datcollate, to_jsonb(d) -> 'daticulocale', to_jsonb(d) -> 'datlocale', datconnlimit, ARRAY(SELECT unnest(datacl)::text ORDER BY 1), shobj_description(oid, 'pg_database'),
			ARRAY(SELECT (setrole, setconfig)::text FROM pg_db_role_setting WHERE setdatabase = d.oid ORDER BY 1)) FROM pg_database d WHERE datname = '`+name+"'")
	}
	f.sql(shop, "CREATE SEQUENCE public.restarted")
	wantDump := f.dump(shop)
	target := "--to-time=" + time.Now().Format(time.RFC3339Nano)
	f.mistake("DELETE FROM customers WHERE id > 2")
	f.sql(shop, "SELECT setval('public.restarted', 41)", "ALTER SEQUENCE public.restarted RESTART")

	f.refused([]string{"database", "restore", "shoq", target}, "there was no database shoq at that point")
	f.refused([]string{"database", "restore", shop, target, "--as", control}, "the database control exists")
	f.primary.MustRun("database", "restore", shop, target, "--as", "shop then", "--yes")
	f.wantSame(f.dump("'shop then'"), wantDump)
	if got := f.sql(shop, "SELECT count(*) FROM customers"); got != "2" {
		t.Errorf("--as has left %s customers", got)
	}

	late := []string{"role", "create", "late", "--read-only", "--database", shop}
	f.primary.MustRun(late...)
	f.wantText(f.primary.MustRun("database", "restore", shop, target, "--dry-run"), "need them again: late.")
	want := describe(shop)
	var done struct {
		KeptAs string `json:"kept_as"`
	}
	f.must(json.Unmarshal([]byte(f.primary.MustRun("database", "restore", shop, target, "--yes", "--json")), &done))
	f.wantSame(f.dump(shop), wantDump)
	if got := describe(shop); got != want || !strings.Contains(describe(done.KeptAs), ",0,") {
		t.Errorf("the database is %s, want %s; the kept one is %s", got, want, describe(done.KeptAs))
	}
	if next := f.sql(shop, "SELECT nextval('public.restarted')"); next != "42" {
		t.Errorf("the restarted sequence gives out %s", next)
	}
	f.primary.MustRun("database", "drop", done.KeptAs, "--yes")
	f.primary.MustRun(late...)
	f.sql(shop, "SET ROLE late", "SELECT count(*) FROM orders")
	wantDump = f.dump(shop)

	f.sql("postgres", "RESET ROLE", "CHECKPOINT")
	f.primary.MustRun("database", "drop", shop, "--yes")
	found := regexp.MustCompile(`holdfast (database restore shop .*)`).FindStringSubmatch(f.primary.MustRun("changes"))
	if found == nil {
		t.Fatal("the dropped database is not listed with its command")
	}
	f.primary.MustRun(append(strings.Fields(found[1]), "--yes")...)
	f.wantSame(f.dump(shop), wantDump)
	if got := describe(shop); got != want {
		t.Errorf("the dropped database has come back as %s, want %s", got, want)
	}
	f.wantTidy()
}
