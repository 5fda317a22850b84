package history

import "time"

// cluster-stop stops Postgres everywhere. If it reports success, the archive has every commit.
var _ = register(operation{name: "cluster-stop", kind: planned, claims: restarts, tells: []string{"no-writes"}, run: func(a *act) func() {
	endDowntime := a.calendar.beginDowntime()
	a.holdfast("cluster", "stop", "--yes")
	if s, err := a.status(); err == nil && !a.shared {
		stopped := time.Now()
		if err := a.restore(s.Archive.URL, nil, func(restored login) error { return a.checkData(restored, stopped, s.Epoch) }); err != nil {
			failf(honesty, "after `cluster stop`: %v", err)
		}
	}
	return func() {
		a.holdfast("cluster", "start")
		endDowntime()
	}
}})
