package history

// tablespace creates a tablespace, or replaces one, and a table in it.
var _ = register(operation{name: "tablespace", roles: primaryOnly, claims: membership | aCopy, needsCommits: true, run: func(a *act) func() {
	name, location := choose(a, "fast", "slow"), a.on.DataDir()+"/"+a.unique("space")
	each(a.members(), func(m *member) {
		a.await(harness, "a directory on "+m.Name(), func() error { _, err := a.shell(m, `mkdir -p -m 700 "$1"; sync "$1" "$1/.."`, location); return err })
	})
	a.facts.forget(name)
	a.admin("DROP TABLE IF EXISTS public."+name, "DROP TABLESPACE IF EXISTS "+name, "CREATE TABLESPACE "+name+" OWNER app LOCATION '"+location+"'")
	a.createTable(name, 3000, "TABLESPACE "+name)
	return nil
}})
