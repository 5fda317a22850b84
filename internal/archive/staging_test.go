package archive_test

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/holdfast-db/holdfast/internal/archive/branch"
	"github.com/holdfast-db/holdfast/internal/archive/ship"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

const production = `CREATE TABLE users (email text); INSERT INTO users SELECT 'real@example.com' FROM generate_series(1, 100);
	CREATE TABLE tokens AS SELECT 'real' AS token FROM generate_series(1, 100);
	CREATE MATERIALIZED VIEW z_inner AS SELECT DISTINCT email FROM users; CREATE MATERIALIZED VIEW a_outer AS TABLE z_inner;
	CREATE FOREIGN DATA WRAPPER w; CREATE SERVER billing FOREIGN DATA WRAPPER w; CREATE USER MAPPING FOR PUBLIC SERVER billing OPTIONS (password 'real');
	ALTER TABLE users OWNER TO "my app"; ALTER TABLE tokens OWNER TO "my app"; GRANT SELECT ON a_outer TO "my app"; ANALYZE`

func TestStagingBranch(t *testing.T) {
	testenv.SkipUnlessLong(t)
	t.Parallel()
	s := newSite(t)
	p := s.initdb().startShipping(ship.Config{})
	for _, sql := range []string{`CREATE ROLE "my app" LOGIN PASSWORD 'real'`, `CREATE ROLE reports LOGIN PASSWORD 'real'`, `CREATE DATABASE "it's" OWNER "my app"`, `CREATE DATABASE billing OWNER "my app"`} {
		p.sql(sql)
	}
	inProduction := func(sql string) {
		s.run("psql", p.DSN(), "-X", "--set=ON_ERROR_STOP=1", "-c", `\connect "it's"`, "-c", sql)
		p.write("a")
		p.shipped()
	}
	inProduction(production)
	inProduction(`SET ROLE "my app"; CREATE TABLE audit (old text);
		CREATE FUNCTION audit() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN INSERT INTO audit VALUES (OLD.email); RETURN NULL; END';
		CREATE TRIGGER audit AFTER UPDATE ON users FOR EACH ROW EXECUTE FUNCTION audit()`)
	inProduction(`CREATE SUBSCRIPTION feed CONNECTION 'host=/none password=real' PUBLICATION p WITH (connect = false)`)
	p.backup(p)

	store, file, port := branch.Store(s.dir+"/branches"), filepath.Join(t.TempDir(), "scrub.sql"), testenv.Port(t)
	t.Cleanup(func() { _ = store.Drop(context.Background(), "staging") })
	listen := fmt.Sprint("127.0.0.2:", port)
	create := func(code int, text, script string) (b branch.Branch) {
		t.Helper()
		check(t, os.WriteFile(file, []byte(script), 0o600))
		_ = json.Unmarshal([]byte(s.holdfast(code, text, "branch", "create", "staging", "--replace", "--scrub", "it's="+file, "--listen", listen, "--json")), &b)
		return b
	}
	query := func(user, password, database, sql string) string {
		config, err := pgconn.ParseConfig(fmt.Sprint("host=127.0.0.2 sslmode=require port=", port))
		check(t, err)
		config.User, config.Password, config.Database = user, password, database
		conn, err := pgconn.ConnectConfig(t.Context(), config)
		if err != nil {
			return "refused"
		}
		defer func() { _ = conn.Close(t.Context()) }()
		result := conn.ExecParams(t.Context(), sql, nil, nil, nil, nil).Read()
		check(t, result.Err)
		return string(result.Rows[0][0])
	}

	s.holdfast(1, "needs --scrub", "branch", "create", "staging", "--listen", listen)
	create(1, `"userz" does not exist`, "UPDATE userz SET email = ''")
	s.holdfast(0, "No branches", "branch", "list")
	const scrub = "\ufeffUPDATE users SET email = 'fake';\r\nTRUNCATE tokens"
	b := create(0, "running", scrub)
	text, err := os.ReadFile(b.PasswordFile)
	check(t, err)
	password := strings.TrimSpace(string(text))
	const visible = `SELECT concat_ws(' ', (SELECT count(*) || min(email) FROM users), (TABLE a_outer), (SELECT count(*) FROM pg_stats WHERE most_common_vals::text LIKE '%real%' AND schemaname = 'public'),
		(SELECT count(*) FROM pg_user_mappings), (SELECT count(subname) FROM pg_subscription), (SELECT count(*) FROM pg_database WHERE datname = 'billing'))`
	equal(t, "what staging shows", query("my app", password, "it's", visible), "100fake fake 0 0 0 0")
	equal(t, "old values that a trigger has copied", query("my app", password, "it's", "SELECT count(*) FROM audit"), "0")
	query("my app", password, "it's", "UPDATE users SET email = email RETURNING 1")
	equal(t, "rows from the trigger afterwards", query("my app", password, "it's", "SELECT count(*) FROM audit"), "100")
	for _, login := range [][3]string{{"my app", "real", "it's"}, {"reports", "real", "it's"}, {"reports", password, "it's"}, {"my app", password, "postgres"}, {"my app", password, "template1"}} {
		equal(t, fmt.Sprint("login ", login[0], " to ", login[2]), query(login[0], login[1], login[2], "SELECT 1"), "refused")
	}
	equal(t, "roles with a password", s.run("psql", b.DSN, "-XAtc", "SELECT rolname FROM pg_authid WHERE rolpassword IS NOT NULL"), "my app\n")

	inProduction("INSERT INTO users VALUES ('real@example.com')")
	create(1, "left a transaction open", "BEGIN; UPDATE users SET email = 'fake'")
	create(1, "could read the old rows", scrub+`; GRANT pg_read_server_files TO "my app"`)
	s.holdfast(1, "needs --scrub too", "branch", "create", "staging", "--replace")
	equal(t, "after failed replacements", query("my app", password, "it's", visible), "100fake fake 0 0 0 0")
	for range 2 { // each of the two data directories
		b = create(0, "running", scrub)
		equal(t, "after a replacement", query("my app", password, "it's", visible), "101fake fake 0 0 0 0")
		files, err := os.ReadDir(filepath.Dir(b.Dir))
		check(t, err)
		equal(t, "the record, the password and one data directory", len(files), 3)
	}
	s.holdfast(0, "Dropped", "branch", "drop", "staging")
	equal(t, "after the drop", query("my app", password, "it's", "SELECT 1"), "refused")
}
