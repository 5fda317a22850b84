package history

var _ = register(operation{name: "full-backup", kind: planned, weight: 2, run: func(a *act) func() {
	a.holdfast("backup", "create")
	return nil
}})

var _ = register(operation{name: "incremental-backup", kind: planned, weight: 3, run: func(a *act) func() {
	a.holdfast("backup", "create", "--incremental")
	return nil
}})
