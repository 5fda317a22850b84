package history

import (
	"fmt"
	"time"
)

// prepared-transaction holds a prepared transaction, which must survive whatever happens meanwhile.
var _ = register(operation{name: "prepared-transaction", roles: primaryOnly, needsCommits: true, run: func(a *act) func() {
	name := a.unique("transfer")
	a.prepare(name)
	if a.shared {
		a.sleep(choose(a, 3*time.Second, 15*time.Second))
	}
	return func() { a.commitPrepared(name) }
}})

// prepare begins a two-phase commit that creates a table of the same name.
func (a *act) prepare(name string) {
	isPrepared := "SELECT count(*) = 1 FROM pg_prepared_xacts WHERE gid = '" + name + "'"
	a.try(func() error {
		to := a.pooledLogin(appDatabase)
		if a.expect(to, isPrepared) == nil { // by an attempt whose answer was lost
			_, err := a.query(to, "SELECT pg_logical_emit_message(true, 'test', '')") // waits for a standby
			return err
		}
		_, err := a.query(to, fmt.Sprintf("BEGIN; CREATE TABLE %[1]s AS SELECT 1 AS n; PREPARE TRANSACTION '%[1]s'", name))
		return err
	})
	a.facts.record(name, fact{query: isPrepared})
}

func (a *act) commitPrepared(name string) {
	isCommitted := "SELECT count(*) = 1 FROM public." + name
	a.facts.forget(name)
	a.try(func() error {
		to := a.pooledLogin(appDatabase)
		_, err := a.query(to, "COMMIT PREPARED '"+name+"'")
		if err != nil && a.expect(to, isCommitted) == nil {
			_, err = a.query(to, "SELECT pg_logical_emit_message(true, 'test', '')")
		}
		return err
	})
	a.facts.record(name, fact{query: isCommitted})
}
