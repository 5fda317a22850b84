package published

func kubernetes() []Figure {
	powerOff := match("power-off", nil, "cnpg", "pg-any1", "holdfast", "holdfast-chart")
	operator := match("power-off", nil, "cnpg")
	fenced := match("lose-standbys", Params{"standbys": "2"}, "cnpg", "holdfast", "holdfast-chart")
	return []Figure{
		{"P", "one instance on local-path, in the pod, 1 client", "1.08–1.10 ms", 1.08, 1.10, latency, match("commit", Params{"clients": "1", "via": "", "disk": localDisk}, "cnpg-single")},
		{"P", "ANY 1 of two standbys, unix socket, 1 client", "2.23 ms", 2.23, 2.23, latency, match("commit", Params{"clients": "1", "via": "", "disk": localDisk}, "cnpg")},
		{"P", "CloudNativePG through the Service, 1 client", "4.31 ms", 4.31, 4.31, latency, match("commit", Params{"clients": "1", "via": "tcp"}, "cnpg", "holdfast-chart")},
		{"P", "CloudNativePG, power-off: writes lost", "0 of 112,483", 0, 0, "lost", powerOff},
		{"P", "CloudNativePG, power-off: downtime", "about 66 s", 66_000, 66_000, outage, powerOff},
		{"P", "CloudNativePG, power-off: node not ready", "57.4 s", 57_400, 57_400, Event("node-not-ready"), operator},
		{"P", "CloudNativePG, power-off: failover starts", "60.1 s", 60_100, 60_100, Event("failover-started"), operator},
		{"P", "CloudNativePG, power-off: new primary", "61.4 s", 61_400, 61_400, Event("promoted"), operator},
		{"P", "CloudNativePG, power-off: first write", "68.0 s", 68_000, 68_000, Event("first-ack"), operator},
		{"P", "CloudNativePG: rejoin after power-on", "89 s", 89_000, 89_000, "rejoined_ms", powerOff},
		{"P", "CloudNativePG, both standbys fenced: downtime", "27.3 s, then asynchronous", 27_300, 27_300, outage, fenced},
		{"P", "CloudNativePG, both standbys fenced: writes lost", "0 of 124,223", 0, 0, "lost", fenced},
		{"P", "CloudNativePG, one standby fenced: longest gap", "no stall", 0, 0, "longest_gap_ms", match("lose-standbys", Params{"standbys": "1"}, "cnpg")},
		{"P", "CloudNativePG, operator dies with the primary: downtime", "300 s toleration, not measured", 0, 0, outage, match("operator-power-off", nil, "cnpg")},
		{"P", "one instance, restart: downtime", "10–30 s, estimated", 0, 0, outage, match("restart", nil, "cnpg-single")},
	}
}
