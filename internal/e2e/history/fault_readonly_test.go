package history

var _ = register(operation{name: "read-only", kind: fault, tells: []string{"read-only"}, run: func(a *act) func() {
	a.holdfast("config", "set", "default_transaction_read_only=on")
	return func() { a.holdfast("config", "unset", "default_transaction_read_only") }
}})
