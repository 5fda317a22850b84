package history

import (
	"fmt"
	"strconv"
)

// raise-limit raises a setting that standbys and restores must match, and then uses what is new of it.
var _ = register(operation{name: "raise-limit", kind: planned, stopsMember: true, claims: restarts, needsCommits: true, run: func(a *act) func() {
	old, err := strconv.Atoi(a.sql("SHOW max_prepared_transactions"))
	must(err)
	a.holdfast("config", "set", fmt.Sprint("max_prepared_transactions=", old+2)) // another action may need one
	a.holdfast("restart", "--rolling", "--pending", "--yes")
	var names []string
	for i := range old + 1 {
		names = append(names, a.unique("limit"))
		a.prepare(names[i])
	}
	return func() {
		for _, name := range names {
			a.commitPrepared(name)
		}
	}
}})
