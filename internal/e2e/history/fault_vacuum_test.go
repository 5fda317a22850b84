package history

// vacuum-off leaves dead rows in a table without autovacuum. Its name is markup in a chat.
var _ = register(operation{name: "vacuum-off", kind: fault, roles: primaryOnly, tells: []string{"vacuum-behind"}, needsCommits: true, run: func(a *act) func() {
	const table = `"<!channel>"`
	a.sql("DROP TABLE IF EXISTS "+table, "CREATE TABLE "+table+" WITH (autovacuum_enabled = off) AS SELECT generate_series(1, 120000)", "DELETE FROM "+table)
	return func() { a.sql("DROP TABLE IF EXISTS " + table) }
}})
