package history

import (
	"time"

	"github.com/holdfast-db/holdfast/internal/lab/place"
)

// reboot does what the systemd unit does when its host shuts down.
var _ = register(operation{name: "reboot", kind: planned, stopsMember: true, weight: 2, run: func(a *act) func() {
	agent := a.on.unsupervise()
	if _, err := a.on.holdfast("node", "stop"); err != nil && !a.disturbed() {
		failf(quiet, "%v", err)
	} else if err != nil || agent == nil { // the host goes down all the same
		a.logf("reboot: %v", err)
		a.calendar.beginTrouble()
	} else {
		a.on.awaitExit(agent)
		must(a.on.Host.(place.DiskController).SyncDisk(a.ctx))
	}
	a.on.cutPower()
	a.sleep(choose(a, 0, 5*time.Second, 30*time.Second))
	return a.on.boot
}})
