package history

var _ = register(operation{name: "fence", kind: planned, stopsMember: true, roles: standbysOnly, claims: membership | restarts, tells: []string{"standby-down"}, run: func(a *act) func() {
	a.holdfast("fence", a.on.Name(), "--yes")
	return func() { a.holdfast("unfence", a.on.Name()) }
}})
