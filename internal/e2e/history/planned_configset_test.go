package history

import "fmt"

// config-set changes a setting that needs only a reload.
var _ = register(operation{name: "config-set", kind: planned, run: func(a *act) func() {
	const subject = "config set"
	value := fmt.Sprint(70+a.next(), "MB")
	a.facts.forget(subject)
	a.holdfast("config", "set", "maintenance_work_mem="+value)
	a.calendar.allowTimeToNotice()
	a.facts.record(subject, fact{query: "SELECT current_setting('maintenance_work_mem') = '" + value + "'"})
	return nil
}})
