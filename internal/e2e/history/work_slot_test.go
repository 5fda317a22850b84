package history

import "time"

// user-slot creates a slot as another backup tool does. It stays on that member until it is dropped there.
var _ = register(operation{name: "user-slot", roles: primaryOnly, run: func(a *act) func() {
	const drop = "SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots WHERE slot_name = 'barman'"
	a.admin(drop, "SELECT pg_create_physical_replication_slot('barman', true)")
	if a.shared {
		a.sleep(10 * time.Second)
	}
	return func() { each(a.members(), func(m *member) { a.adminOn(m, drop) }) }
}})
