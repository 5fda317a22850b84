package history

// new-database creates a database and writes to it through the pool. Its undo may drop it.
var _ = register(operation{name: "new-database", roles: primaryOnly, needsCommits: true, run: func(a *act) func() {
	name := a.unique("tenant")
	drop := "DROP DATABASE IF EXISTS " + name + " WITH (FORCE)"
	a.sql(drop, "CREATE DATABASE "+name)
	a.sqlAt(func() login { return a.pooledLogin(name) }, "DROP TABLE IF EXISTS t; CREATE TABLE t AS SELECT 1 AS n")
	a.facts.record(name, fact{database: name, query: "SELECT count(*) = 1 FROM public.t"})
	if choose(a, true, false) {
		return func() { a.facts.forget(name); a.admin(drop) }
	}
	return nil
}})
