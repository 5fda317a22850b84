package advise

const lagAlarm = "Put an alarm on the replica's lag: Litestream reports nothing when the bucket is down."

// sqliteFailoverMs is the longest time without writes after a power cut under `holdfast sqlite run`.
const sqliteFailoverMs = 1.44 * second

func sqliteSetups(n Needs) []setup {
	litestream := setup{
		name: "litestream", title: "SQLite on a local disk with Litestream", software: []string{"litestream"},
		platform: onHosts, disk: Local, servers: 1, copies: 1, path: commitPath{flushes: 1}, manual: true,
		commit: cited("S", 0.38), downtime: restoreTime(n), burdens: []burden{unwatched}, notes: []string{lagAlarm}, lab: "sqlite-litestream",
	}.shippedByLitestream(n, true)
	follow := litestream
	follow.name, follow.title, follow.lab, follow.labFailsOver = "litestream-follow", "SQLite with Litestream and a warm standby", "sqlite-litestream-follow", true
	follow.servers, follow.copies, follow.burdens = 2, 2, []burden{unwatched, ownScript}
	follow.downtime = predicted(3.1*second+second*n.SizeGB, "3.1 s to promote, and 1 s per GB to check the database")
	follow.requests = perSecond{puts: 2 * litestream.requests.puts, gets: litestream.requests.puts} // the standby lists and reads each interval

	supervised := func(s setup, name, title string) setup {
		s.name, s.title, s.lab, s.software = name, title, "holdfast-sqlite", []string{"holdfast", "litestream"}
		s.commit, s.burdens, s.notes = Figure{}, []burden{young}, []string{"Page on its lag alarm: while the bucket is down, the loss has no limit."}
		s.requests = perSecond{puts: litestream.requests.puts + 1, gets: 5 + litestream.requests.puts} // its heartbeat, fence and read-back
		return s
	}
	standby := waitingForStandby(supervised(follow, "holdfast-follow", "SQLite with Litestream under `holdfast sqlite`, and a synchronous standby"))
	standby.switchover = true
	// The link carries most heartbeats. Each upload is read back, and read by the standby and a compaction.
	standby.requests = perSecond{puts: 0.35 + litestream.requests.puts, gets: 0.2 + 3*litestream.requests.puts}

	automatic := standby
	automatic.name, automatic.title = "holdfast-auto", "SQLite under `holdfast sqlite run` on two servers, with a synchronous standby and automatic failover"
	automatic.manual, automatic.labFailsOver, automatic.downtime = false, true, benchmarked(sqliteFailoverMs)

	synced := withSync(automatic)

	volume := onVolume(setup{
		name: "sqlite-volume", title: "SQLite on a network volume, backed up by Litestream", software: []string{"litestream"},
		path: commitPath{flushes: 1}, commit: cited("S", 2.43), notes: []string{lagAlarm}, lab: "sqlite-full",
	}, n).shippedByLitestream(n, false)
	if n.Kubernetes {
		volume.lab, volume.labFailsOver = "sqlite-pod", true
	}
	drbd := setup{
		name: "sqlite-drbd", title: "SQLite on a Piraeus (DRBD) volume with two copies, backed up by Litestream", software: []string{"drbd", "litestream"},
		platform: onKubernetes, disk: Local, servers: 3, copies: 2, path: commitPath{flushes: 1, trips: 1, extraMs: 0.3},
		commit: cited("S", 0.93), hostLoss: cited("S", 0), downtime: cited("S", 65*second),
		burdens: n.drbdBurden(), notes: []string{drbdNote, lagAlarm}, lab: "sqlite-pod", labFailsOver: true,
	}.shippedByLitestream(n, false)
	rqlite := setup{
		name: "rqlite", title: "three rqlite voters on local disks",
		disk: Local, servers: 3, copies: 3, path: commitPath{flushes: 2, trips: 1, extraMs: 2.75}, switchover: true, appChange: "change to an HTTP API",
		commit: cited("S", 3.7), hostLoss: predicted(0, "a write waits for a majority"), downtime: cited("S", second),
		burdens: []burden{anotherAPI}, lab: "rqlite", labFailsOver: true,
		notes: []string{"Clients must know every node, use short timeouts and retry idempotently. One request is one transaction."},
	}.backedUpWhole(n)
	single := supervised(litestream, "holdfast-sqlite", "SQLite on a local disk with Litestream under `holdfast sqlite`")
	if n.Kubernetes {
		litestream = asSidecar(litestream, n)
	}
	return []setup{single, litestream, automatic, volume, standby, follow, synced, drbd, rqlite}
}

// waitingForStandby has each commit of the application wait until the standby has flushed it. The primary flushes after that.
func waitingForStandby(s setup) setup {
	s.lab, s.labFailsOver = "holdfast-sqlite-standby", false
	s.path = commitPath{flushes: 2, trips: 1, extraMs: 0.25}
	s.hostLoss = predicted(0, "a commit waits for the standby")
	s.notes = []string{
		"Only the commits of the application and of `holdfast sqlite exec` wait for the standby. Start cron jobs and consoles with that command.",
		"Page on its alarms: without its standby, the primary goes on alone, and its failure can then lose commits.",
	}
	return s
}

// withSync has the application confirm each commit with POST /sync.
func withSync(s setup) setup {
	s.name, s.title, s.lab = "holdfast-sync", "SQLite under `holdfast sqlite run` on two servers, with a sync before each confirmation", "holdfast-sqlite-sync"
	s.path.bucketTrips, s.appChange = 3, "call POST /sync"
	s.labFailsOver = false // the lab's setup runs with --async, which fails over later
	s.siteLoss = predicted(0, "a confirmed commit is in the bucket")
	s.burdens = []burden{young, needsBucket, callsSync}
	s.notes = []string{
		"Call POST /sync after a commit, and confirm the commit only after a 200. Other commits can still be lost with the site.",
		"A sync takes three round trips to the bucket. The lab's bucket is local, so add yours to a latency from the lab.",
	}
	// Concurrent syncs share a round of one PUT, two LISTs and one GET. The standby reads each upload too.
	rounds := second / (s.path.bucketTrips * bucketTripMs)
	s.requests.puts += 3 * rounds
	s.requests.gets += 2 * rounds
	return s
}

// asSidecar runs Litestream in the application's pod. On a new node, an init container restores the database.
func asSidecar(s setup, n Needs) setup {
	s.title, s.platform, s.servers, s.manual, s.TolerationS = "SQLite in the pod's local storage, with a Litestream sidecar", anywhere, 2, false, shortTolerationS
	s.downtime = predicted(minute+(shortTolerationS+10)*second+transferMsPerGB*n.SizeGB, "1 min to notice, a toleration of 15 s, 10 s to start, and 21 s per GB to restore")
	s.notes = []string{lagAlarm, "Every new pod restores the database. A node that is cut off but alive can overwrite the replica: power it off."}
	return s
}
