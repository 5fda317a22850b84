package history

// new-role creates a role, which logs in through the pool at once.
var _ = register(operation{name: "new-role", roles: primaryOnly, needsCommits: true, run: func(a *act) func() {
	name := a.unique("analyst")
	a.admin("DROP ROLE IF EXISTS "+name, "CREATE ROLE "+name+" LOGIN PASSWORD '"+password+"'")
	a.facts.record(name, fact{query: "SELECT to_regrole('" + name + "') IS NOT NULL"})
	a.sqlAt(func() login { return login{a.pooledLogin(appDatabase).address, name, appDatabase} }, "SELECT 1")
	return nil
}})
