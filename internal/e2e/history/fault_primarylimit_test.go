package history

import (
	"fmt"
	"strconv"
)

// primary-limit raises a setting that standbys must match, on the primary only.
var _ = register(operation{name: "primary-limit", kind: fault, roles: primaryOnly, claims: restarts, run: func(a *act) func() {
	old, err := strconv.Atoi(a.admin("SHOW max_locks_per_transaction"))
	must(err)
	a.limitsDiffer.Store(true)
	a.admin(fmt.Sprint("ALTER SYSTEM SET max_locks_per_transaction = ", old+1))
	a.try(func() error { _, err := a.primary().holdfast("restart", "--yes"); return err })
	return nil
}})
