package branch

import (
	"context"

	"github.com/jackc/pgx/v5"
)

// An audit trigger would copy the values that a scrub replaces. Turning triggers off would stop cascades,
// and leave old values in derived columns. So they run, but cannot add rows.
const (
	guardSQL = `CREATE SCHEMA holdfast_scrub;
		CREATE TABLE holdfast_scrub.spared (name text PRIMARY KEY);
		CREATE FUNCTION holdfast_scrub.skip() RETURNS trigger LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog AS $$BEGIN
			INSERT INTO holdfast_scrub.spared VALUES (TG_RELID::regclass::text) ON CONFLICT DO NOTHING;
			RETURN NULL;
		END$$`

	// An extension's schema may have tables that refuse triggers, such as TimescaleDB's chunks.
	guardTablesSQL = `SELECT format('CREATE TRIGGER holdfast_scrub BEFORE INSERT ON %s FOR EACH ROW WHEN (pg_trigger_depth() > 0) EXECUTE FUNCTION holdfast_scrub.skip()', oid::regclass)
		FROM pg_class WHERE relkind = 'r' AND relpersistence <> 't' AND oid >= 16384 AND relnamespace <> 'holdfast_scrub'::regnamespace
		AND relnamespace NOT IN (SELECT objid FROM pg_depend WHERE classid = 'pg_namespace'::regclass AND deptype = 'e')
		AND EXISTS (SELECT FROM pg_trigger WHERE NOT tgisinternal)`

	// One statement for each table, because all at once could need more locks than there are.
	unguardTablesSQL = `SELECT format('DROP TRIGGER IF EXISTS holdfast_scrub ON %s', tgrelid::regclass) FROM pg_trigger WHERE tgname = 'holdfast_scrub' ORDER BY tgrelid`

	quietSQL = "SET search_path = pg_catalog; SET session_replication_role = replica; " // no event trigger runs
)

// guardInserts makes every table ignore the rows that triggers insert.
func guardInserts(ctx context.Context, conn *pgx.Conn) error {
	if _, err := conn.Exec(ctx, quietSQL+guardSQL); err != nil {
		return err
	}
	return execEach(ctx, conn, guardTablesSQL)
}

// unguardInserts undoes guardInserts, and warns of the tables that have ignored a row.
func (s *scrubber) unguardInserts(ctx context.Context, conn *pgx.Conn) error {
	spared, err := column(ctx, conn, "SELECT name FROM holdfast_scrub.spared ORDER BY 1")
	if err != nil {
		return err
	}
	for _, table := range spared {
		s.warnings = append(s.warnings, "the rows that triggers added to "+table+" during the scrub were left out, because they may hold old values")
	}
	if _, err := conn.Exec(ctx, quietSQL); err != nil {
		return err
	}
	return execEach(ctx, conn, unguardTablesSQL, "SELECT 'DROP SCHEMA holdfast_scrub CASCADE'")
}
