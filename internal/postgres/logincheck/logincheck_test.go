package logincheck

import (
	"slices"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/holdfast-db/holdfast/internal/testutil/pgtest"
)

// realLogin logs in as the role itself, and reports whether that fails or draws a warning.
func realLogin(t *testing.T, superuser *pgx.ConnConfig, l Login) (refused, warned bool) {
	cfg := superuser.Copy()
	cfg.User, cfg.Database = l.Role, l.Database
	cfg.OnNotice = func(*pgconn.PgConn, *pgconn.Notice) { warned = true }
	c, err := pgx.ConnectConfig(t.Context(), cfg)
	if err != nil {
		return true, false
	}
	_ = c.Close(t.Context())
	return false, warned
}

func TestCheckAgreesWithRealLogins(t *testing.T) {
	s := pgtest.Start(t)
	s.Exec("CREATE DATABASE shop", "CREATE DATABASE preloading", "CREATE DATABASE private", "REVOKE CONNECT ON DATABASE private FROM PUBLIC",
		"CREATE DATABASE latin TEMPLATE template0 ENCODING LATIN1 LOCALE 'C'", "ALTER DATABASE preloading SET session_preload_libraries = absent",
		`CREATE ROLE owner; CREATE ROLE fine LOGIN IN ROLE owner; ALTER ROLE fine SET role = owner; ALTER ROLE fine SET app.key = 'a=b';
		ALTER ROLE fine SET session_preload_libraries = auto_explain; ALTER ROLE fine SET statement_timeout = '1s'; ALTER ROLE fine SET TimeZone = 'Asia/Tokyo';
		CREATE ROLE plain LOGIN; CREATE ROLE full_up LOGIN CONNECTION LIMIT 0;
		CREATE ROLE "Odd ""name" LOGIN; ALTER ROLE "Odd ""name" IN DATABASE shop SET session_preload_libraries = absent;
		CREATE ROLE plugin LOGIN; ALTER ROLE plugin SET local_preload_libraries = auto_explain;
		CREATE ROLE outsider LOGIN; ALTER ROLE outsider SET role = owner;
		CREATE ROLE searcher LOGIN; ALTER ROLE searcher SET default_text_search_config = 'public.absent';
		CREATE ROLE korean LOGIN; ALTER ROLE korean SET client_encoding = 'EUC_KR'`)
	superuser, err := pgx.ParseConfig(s.DSN())
	if err != nil {
		t.Fatal(err)
	}
	for l, want := range map[Login]Kind{
		{"fine", "shop"}: "", {"fine", "preloading"}: "", {`Odd "name`, "postgres"}: "",
		{"plain", "preloading"}: Library, {`Odd "name`, "shop"}: Library, {"plugin", "shop"}: Library,
		{"owner", "shop"}: NoLogin, {"plain", "private"}: NoConnect, {"full_up", "shop"}: Limit, {"korean", "latin"}: FatalSetting,
		{"outsider", "shop"}: IgnoredSetting, {"searcher", "shop"}: IgnoredSetting,
	} {
		failures, err := Check(t.Context(), superuser, []Login{l})
		refused, warned := realLogin(t, superuser, l)
		if err != nil || refused != (want != "" && want != IgnoredSetting) || warned != (want == IgnoredSetting) {
			t.Fatalf("%v: error %v; the real login is refused: %t, warned: %t", l, err, refused, warned)
		}
		if want == "" && len(failures) == 0 {
			continue
		}
		if len(failures) != 1 || failures[0].Kind != want {
			t.Fatalf("%v: got %v, want %q", l, failures, want)
		}
		s.Exec(failures[0].SQL())
		if refused, warned := realLogin(t, superuser, l); refused || warned {
			t.Errorf("%v: the fix does not help: %v", l, failures[0])
		}
	}

	c, err := pgx.ConnectConfig(t.Context(), superuser)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = c.Close(t.Context()) }()
	logins, err := List(t.Context(), c)
	if err != nil || !slices.Contains(logins, Login{"fine", "shop"}) || slices.Contains(logins, Login{"fine", "private"}) {
		t.Fatalf("List: %v, %v", logins, err)
	}
	s.Exec("ALTER ROLE plain SET default_tablespace = absent")
	before, _ := Check(t.Context(), superuser, logins)
	s.Exec("ALTER DATABASE shop SET local_preload_libraries = absent")
	after, err := Check(t.Context(), superuser, logins)
	if added := Distinct(Since(before, after)); err != nil || len(before) == 0 || len(added) != 1 || added[0].SQL() != `ALTER DATABASE "shop" RESET "local_preload_libraries"` {
		t.Errorf("new failures: %v, %v", added, err)
	}
}
