package importdb_test

import (
	"strings"
	"testing"

	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// TestHazards has what arrives intact and works differently, and what an earlier import has left.
func TestHazards(t *testing.T) {
	testenv.SkipUnlessLong(t)
	s := newSite(t, 0, "track_commit_timestamp = on")
	s.createImportRole()
	s.create("old", `CREATE ROLE supabase_admin SUPERUSER; CREATE SCHEMA auth; CREATE FUNCTION cnt() RETURNS int SECURITY DEFINER LANGUAGE sql AS 'SELECT 1';
		ALTER FUNCTION cnt OWNER TO supabase_admin; CREATE PUBLICATION holdfast_import_abcd2345; CREATE PUBLICATION feed; SET ROLE app; CREATE DOMAIN tx AS xid8;
		CREATE TABLE outbox (id int PRIMARY KEY, a xid8, b bigint DEFAULT txid_current(), c tx[], rel oid, named regclass);
		CREATE FUNCTION who() RETURNS int LANGUAGE plpgsql AS 'BEGIN RETURN "auth".uid(); END';
		CREATE FUNCTION fine() RETURNS int LANGUAGE plpgsql AS 'BEGIN RETURN oauth.uid() + old.id; END';
		CREATE FUNCTION far() RETURNS int LANGUAGE plpgsql AS 'BEGIN RETURN (SELECT id FROM old.public.outbox); END'`,
		"RESET ROLE", "SELECT pg_create_logical_replication_slot('holdfast_import_abcd2345', 'pgoutput')")
	flags := []string{"--exclude-schema", "auth", "--database", "new"}
	r := s.check(4, flags, "an earlier import has left holdfast_import_abcd2345")
	sql, _, _ := strings.Cut(r.Obstacles[0].Fix, " in the source database")
	s.source.admin("old", sql)
	s.check(0, flags, ": public.outbox.a, public.outbox.b, public.outbox.c.", ": public.outbox.rel.", "use it: public.who().", "database name: public.far().",
		": public.cnt() of supabase_admin.", "max_prepared_transactions", "track_commit_timestamp", "publications feed)")
}

// TestChecksThatReadOtherTables has a database of which the rehearsal takes a sample.
func TestChecksThatReadOtherTables(t *testing.T) {
	testenv.SkipUnlessLong(t)
	s := newSite(t, 0)
	s.createImportRole()
	s.create("refunds", `SET ROLE app; CREATE TABLE orders (n int PRIMARY KEY, pad text) WITH (fillfactor = 10);
		INSERT INTO orders SELECT n, repeat('x', 500) FROM generate_series(1, 16000) n; CREATE TABLE kinds (n int PRIMARY KEY); INSERT INTO kinds VALUES (1);
		CREATE FUNCTION is_order(int) RETURNS bool STABLE LANGUAGE sql AS 'SELECT EXISTS (SELECT FROM public.orders WHERE n = $1)';
		CREATE FUNCTION is_kind(int) RETURNS bool STABLE LANGUAGE sql AS 'SELECT EXISTS (SELECT FROM public.kinds WHERE n = $1)';
		CREATE TABLE refund (n int PRIMARY KEY CHECK (is_order(n)), kind int CHECK (is_kind(kind))); INSERT INTO refund SELECT n, 1 FROM generate_series(14000, 16000) n`, "ANALYZE")
	s.onSource("DELETE FROM orders WHERE n = 14000")
	s.check(4, nil, "violates check constraint")
	s.onSource("DELETE FROM refund WHERE n = 14000")
	if notes := strings.Join(s.begin("--jobs", "1").Notes, "\n"); !strings.Contains(notes, "first copy tests them: public.refund.") {
		t.Error(notes)
	}
	s.finish()
	s.require("refunds", s.onTarget("SELECT count(*) FROM refund"), "2000")
}
