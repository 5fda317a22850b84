package history

// promote-standby promotes a standby behind the agents' backs.
var _ = register(operation{name: "promote-standby", kind: fault, roles: standbysOnly, run: func(a *act) func() {
	a.adminOn(a.on, "SELECT pg_promote(false) WHERE pg_is_in_recovery()")
	return nil
}})
