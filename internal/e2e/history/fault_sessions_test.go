package history

import "strconv"

var _ = register(operation{name: "long-transaction", kind: fault, tells: []string{"long-transaction"}, run: func(a *act) func() {
	closeAll := a.openSessions(1, "BEGIN; SELECT 1") // the pool answers a lone BEGIN itself
	a.holdfast("config", "set", "holdfast.long_transaction=3s")
	return func() {
		closeAll()
		a.holdfast("config", "unset", "holdfast.long_transaction")
	}
}})

// many-connections takes over 90 % of a member's connections, and leaves room for the agent and the writers.
var _ = register(operation{name: "many-connections", kind: fault, tells: []string{"connections"}, run: func(a *act) func() {
	const total = 86 // of the 92 that clients may have
	used, _ := a.query(a.on.login(dbaRole, appDatabase), "SELECT count(*) - 1 FROM pg_stat_activity WHERE backend_type = 'client backend'")
	n, _ := strconv.Atoi(used) // 0 if the other action has stopped the member
	return a.openSessions(total-n, "SELECT 1")
}})

// openSessions runs a statement in new sessions on the action's member. It stops early if the other
// action is in the way.
func (a *act) openSessions(n int, statement string) (closeAll func()) {
	var open []*session
	for range n {
		s, err := a.connect(a.on.login(appRole, appDatabase))
		if err == nil {
			open = append(open, s)
			_, err = s.query(statement)
		}
		if err != nil && a.shared {
			break
		}
		must(err)
	}
	return func() {
		for _, s := range open {
			s.close()
		}
	}
}
