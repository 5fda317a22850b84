package history

// lose-disk brings a host back with only its configuration directory.
var _ = register(operation{name: "lose-disk", kind: fault, claims: aCopy | membership | nodeYAML, losesCopy: true, run: func(a *act) func() {
	a.on.withNewDisk(func() { must(a.install(a.on)) })
	return a.on.boot
}})
