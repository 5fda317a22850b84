package history

import "time"

// pastDegrade is longer than commits wait in mode preferred.
const pastDegrade = 20 * time.Second

// fence-standbys stops Postgres on all standbys, while their agents keep the majority. Only mode
// preferred may then acknowledge a commit, and it must.
var _ = register(operation{name: "fence-standbys", kind: fault, weight: 2, roles: primaryOnly, claims: everything, run: func(a *act) func() {
	standbys := a.others(a.on)
	for _, m := range standbys {
		a.holdfast("fence", m.Name(), "--yes")
		a.await(recovery, "Postgres on "+m.Name()+" to stop", func() error {
			_, err := a.shell(m, `test ! -e "$1/postmaster.pid"`, m.pgData())
			return err
		})
	}
	alone := time.Now()
	acknowledged := func() error { return a.ledger.ackedSince(alone, direct) }
	if !a.start.required {
		a.await(recovery, "a write without standbys", acknowledged)
	} else if a.poll(pastDegrade, acknowledged) == nil {
		failf(durability, "in mode required, %s acknowledged a commit without a standby", a.on.Name())
	}
	return func() {
		for _, m := range standbys {
			a.holdfast("unfence", m.Name())
		}
	}
}})
