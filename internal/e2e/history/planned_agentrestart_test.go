package history

// agent-restart restarts a standby's agent, as for a new version of holdfast.
var _ = register(operation{name: "agent-restart", kind: planned, stopsMember: true, roles: standbysOnly, claims: restarts, run: func(a *act) func() {
	a.on.restartAgent(currentBuild)
	return nil
}})
