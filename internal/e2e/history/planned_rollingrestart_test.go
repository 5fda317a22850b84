package history

var _ = register(operation{name: "rolling-restart", kind: planned, stopsMember: true, weight: 2, claims: restarts, run: func(a *act) func() {
	a.holdfast("restart", "--rolling", "--yes")
	return nil
}})
