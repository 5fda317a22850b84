package history

import "time"

// cluster-stop stops Postgres everywhere. If it reports success, the archive has every commit.
var _ = register(operation{name: "cluster-stop", kind: planned, stopsMember: true, claims: restarts, tells: []string{"no-writes"}, run: func(a *act) func() {
	url, endDowntime := a.archiveURL(), a.calendar.beginDowntime()
	a.try(func() error {
		_, err := a.command("cluster", "stop", "--yes")
		if err != nil && a.otherClaims&aCopy != 0 { // the primary may have lost its data, and the error advises this
			a.holdfast("cluster", "start")
		}
		return err
	})
	stopped := since(time.Now())
	if archiveChanges := a.otherClaims&oldBackups != 0; !archiveChanges {
		if err := a.restore(url, nil, func(restored login) error { return a.checkLedger(restored, stopped) }); err != nil {
			failf(honesty, "after `cluster stop`: %v", err)
		}
	}
	return func() {
		a.holdfast("cluster", "start")
		endDowntime()
	}
}})
