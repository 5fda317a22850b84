package history

// replace-host adds a host under a new name, and then removes the old one.
var _ = register(operation{
	name: "replace-host", kind: planned, stopsMember: true, claims: membership | nodeYAML,
	when: func(s shape) bool { return s.members < maxMembers },
	run: func(a *act) func() {
		a.join()
		a.leave(a.on)
		return nil
	},
})
