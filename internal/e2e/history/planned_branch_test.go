package history

// branch restores to a point between two earlier steps, while the cluster goes on.
var _ = register(operation{name: "branch", kind: planned, roles: primaryOnly, claims: oldBackups, run: func(a *act) func() {
	a.awaitArchived()
	a.checkRestorePoint(choose(a, a.points.list()...))
	return nil
}})
