package history

import (
	"time"

	"github.com/holdfast-db/holdfast/internal/node/api"
)

// forced-failover loses the disk of a primary whose last commits no standby has, and promotes a
// standby by force. Only commits that the archive lacked may be lost.
var _ = register(operation{name: "forced-failover", kind: fault, roles: primaryOnly, claims: everything, losesCopy: true, run: func(a *act) func() {
	if a.start.required { // which would acknowledge nothing
		a.holdfast("cluster", "set", "--mode", "preferred")
	}
	standbys := a.others(a.on)
	for _, m := range standbys {
		a.holdfast("fence", m.Name(), "--yes")
	}
	a.awaitStatus(recovery, "asynchronous commits", func(s api.Status) bool { return s.Open && len(s.S) == 0 })
	alone := time.Now()
	a.await(recovery, "a write without standbys", func() error { return a.ledger.ackedSince(alone, direct) })
	a.fillSegments(a.pick(3))
	archived := time.Now()
	a.awaitArchived()
	a.on.withNewDisk(func() { must(a.install(a.on)) })
	lost := time.Now()

	a.on = standbys[0] // where the person types
	for _, m := range standbys {
		a.holdfast("unfence", m.Name())
	}
	a.holdfast("failover", "--allow-data-loss", "--yes")
	a.ledger.forgive(period{archived, lost})
	a.excuse(unarchivedWrites, "those since "+archived.Format(clock))
	return func() {
		each(a.members(), (*member).boot)
		if a.start.required {
			a.holdfast("cluster", "set", "--mode", "required")
		}
	}
}})
