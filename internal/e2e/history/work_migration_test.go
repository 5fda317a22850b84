package history

import "fmt"

// migration creates a table and changes its schema. Its undo may drop it.
var _ = register(operation{name: "migration", weight: 2, roles: primaryOnly, needsCommits: true, run: func(a *act) func() {
	table := choose(a, "orders", "invoices")
	change := choose(a,
		[]string{"ALTER TABLE %s ALTER id TYPE bigint"},
		[]string{"DROP INDEX IF EXISTS %s_v", "CREATE INDEX CONCURRENTLY %s_v ON %[1]s (v)"},
		[]string{"BEGIN; ALTER TABLE %s ADD IF NOT EXISTS n float DEFAULT random(); UPDATE %[1]s SET n = id; COMMIT"},
		[]string{"VACUUM FULL %s"})
	a.createTable(table, choose(a, 3000, 1, 50_000), "")
	for i := range change {
		change[i] = fmt.Sprintf(change[i], table)
	}
	a.sql(change...)
	if choose(a, false, false, true) {
		return func() { a.dropTable(table) }
	}
	return nil
}})
