package history

// prune keeps only a new full backup.
var _ = register(operation{name: "prune", kind: planned, claims: oldBackups, run: func(a *act) func() {
	a.giveUpPoints()
	a.holdfast("backup", "create")
	a.holdfast("backup", "prune", "--keep", "1")
	return nil
}})
