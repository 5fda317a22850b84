package history

// recycle-wal completes segments, and lets every member remove the WAL that it no longer needs.
var _ = register(operation{name: "recycle-wal", weight: 2, roles: primaryOnly, run: func(a *act) func() {
	a.fillSegments(choose(a, 1, 2, 4))
	a.admin("CHECKPOINT")
	a.awaitReplay()
	each(a.members(), func(m *member) { a.adminOn(m, "CHECKPOINT") })
	return nil
}})
