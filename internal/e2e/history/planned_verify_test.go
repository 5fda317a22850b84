package history

var _ = register(operation{name: "verify", kind: planned, run: func(a *act) func() {
	a.holdfast("backup", "verify", "--scratch", "/tmp")
	return nil
}})
