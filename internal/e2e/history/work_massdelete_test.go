package history

import "fmt"

// mass-delete leaves more dead rows than the alarm vacuum-behind looks for, and vacuum shortens the table.
var _ = register(operation{name: "mass-delete", roles: primaryOnly, needsCommits: true, run: func(a *act) func() {
	const kept = 1000
	a.createTable("events", 150_000, "")
	a.facts.forget("events")
	a.sql(fmt.Sprint("DELETE FROM events WHERE id > ", kept))
	a.recordRows("events", kept)
	if choose(a, false, true) {
		a.sql("VACUUM events")
	}
	return nil
}})
