package history

var _ = register(operation{name: "node-yaml-typo", kind: fault, claims: nodeYAML | membership, tells: []string{"config-invalid"}, run: func(a *act) func() {
	write := func(further string) {
		a.await(harness, "node.yaml on "+a.on.Name(), func() error { return a.writeConfig(a.on, further) })
	}
	write("typo: 1\n")
	return func() { write("") }
}})

// postgres-conf-typo is undone on every member, because a rewind or a clone copies the file.
var _ = register(operation{name: "postgres-conf-typo", kind: fault, claims: membership, tells: []string{"config-invalid"}, run: func(a *act) func() {
	const edit = `f=postgresql.conf; [ -f $f ] || exit 0; sed "$1" $f > ../$f.new; sync ../$f.new; mv ../$f.new $f; sync .`
	a.on.shell(edit, "1i work_mem = x")
	return func() { each(a.members(), func(m *member) { m.shell(edit, "/^work_mem = x/d") }) }
}})
