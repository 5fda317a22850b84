package history

var _ = register(operation{name: "switchover", kind: planned, weight: 3, run: func(a *act) func() {
	a.holdfast("switchover", "--yes")
	return nil
}})
