package branch

import (
	"context"
	"fmt"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/postgres/diskguard"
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

// removeDiskGuard cleans a copy from a time when production refused writes, because a branch has no agent to do that.
// The triggers refuse nothing here, so those that stay give only a warning.
func (s *scrubber) removeDiskGuard(ctx context.Context) error {
	return s.inAny(ctx, func(home *pgx.Conn) error {
		if _, err := home.Exec(ctx, quietSQL); err != nil {
			return err
		}
		unmark, err := column(ctx, home, "SELECT format('COMMENT ON ROLE %s IS NULL', objoid::regrole) FROM pg_shdescription WHERE description = $1", diskguard.Marker)
		if err != nil || len(unmark) == 0 {
			return err
		}
		err = s.eachDatabase(ctx, home, func(name string, conn *pgx.Conn) error {
			if _, err := conn.Exec(ctx, impatientSQL+diskguard.RemoveSQL("true")+"; "+diskguard.DropFunctionSQL); err != nil {
				s.warnings = append(s.warnings, fmt.Sprintf("the tables of %s keep holdfast's triggers for a full disk, which refuse nothing here: %v", name, err))
			}
			return nil
		})
		if err != nil {
			return fmt.Errorf("remove the triggers for a full disk: %w", err)
		}
		_, err = home.Exec(ctx, unmark[0])
		return err
	})
}
