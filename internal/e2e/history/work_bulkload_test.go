package history

// bulk-load writes tens of megabytes in one transaction.
var _ = register(operation{name: "bulk-load", weight: 2, roles: primaryOnly, needsCommits: true, run: func(a *act) func() {
	a.createTable("bulk", choose(a, 100_000, 300_000), "")
	return func() { a.dropTable("bulk") }
}})
