package history

import "fmt"

// alter-system changes the primary's own configuration, which a restore must have too.
var _ = register(operation{name: "alter-system", roles: primaryOnly, run: func(a *act) func() {
	const subject = "ALTER SYSTEM"
	value := fmt.Sprint(10+a.next(), "MB")
	a.facts.forget(subject)
	before, _ := a.status()
	a.admin("ALTER SYSTEM SET temp_buffers = '"+value+"'", "SELECT pg_reload_conf()")
	a.calendar.allowTimeToNotice()
	if before.Open {
		a.facts.record(subject, fact{epoch: before.Epoch, query: "SELECT current_setting('temp_buffers') = '" + value + "'"})
	}
	return nil
}})
