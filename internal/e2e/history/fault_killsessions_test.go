package history

// kill-sessions ends every session of a member, with those of the agent and of replication.
var _ = register(operation{name: "kill-sessions", kind: fault, run: func(a *act) func() {
	a.adminOn(a.on, "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE pid <> pg_backend_pid() AND backend_type IN ('client backend', 'walsender')")
	return nil
}})
