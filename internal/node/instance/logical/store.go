package logical

import (
	"context"
	"encoding/json"
	"strings"

	"github.com/jackc/pgx/v5"
)

// The inventory is the comment on a role. Unlike a table, that is visible from every database
// and outside publications and event triggers.
const holder = "holdfast_replication"

// Load reads the inventory of the cluster with this system identifier. A missing or foreign one
// is empty.
func Load(ctx context.Context, c *pgx.Conn, system string) (Inventory, error) {
	var text string
	err := c.QueryRow(ctx, `SELECT coalesce(max(description), '') FROM pg_shdescription
		WHERE objoid = to_regrole('`+holder+`') AND classoid = 'pg_authid'::regclass`).Scan(&text)
	var inv Inventory
	if json.Unmarshal([]byte(text), &inv) != nil || inv.Version != inventoryVersion || inv.System != system {
		inv = Inventory{System: system}
	}
	return inv, err
}

// Save stores the inventory on a primary. c must use standard_conforming_strings.
func Save(ctx context.Context, c *pgx.Conn, inv Inventory) error {
	text, err := json.Marshal(inv)
	if err == nil {
		_, err = c.Exec(ctx, "COMMENT ON ROLE "+holder+" IS '"+strings.ReplaceAll(string(text), "'", "''")+"'")
	}
	return err
}

// Slots lists the server's logical slots, except temporary ones and those of a subscription's
// initial table copy.
func Slots(ctx context.Context, c *pgx.Conn, major int) ([]Slot, error) {
	columns := "false, false, active, coalesce(wal_status = 'lost', false)"
	if major >= 17 {
		columns = "failover, synced, active, invalidation_reason IS NOT NULL"
	}
	rows, _ := c.Query(ctx, "SELECT slot_name::text, "+columns+` FROM pg_replication_slots
		WHERE slot_type = 'logical' AND NOT temporary AND slot_name !~ '^pg_\d+_sync_\d+_\d+$' ORDER BY 1`) // CollectRows returns the error
	return pgx.CollectRows(rows, pgx.RowToStructByPos[Slot])
}
