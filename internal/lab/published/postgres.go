package published

// flush matches the way Postgres writes WAL: fdatasync over blocks that exist.
func flush(disk string, setups ...string) Match {
	return match("flush", Params{"disk": disk, "pattern": "zero-filled", "call": "fdatasync", "direct": "false"}, setups...)
}

// plainFlush leaves out the setups that put DRBD on the local disk.
func plainFlush() Match {
	m := flush(localDisk)
	m.Except = []string{"pg-drbd", "sqlite-drbd", "pg-drbd-async"}
	return m
}

// pgbench matches a closed-loop run over the Unix socket.
func pgbench(workload, disk, clients string, setups ...string) Match {
	return match("commit", Params{"workload": workload, "disk": disk, "clients": clients, "via": "", "rate": "", "flush_times": ""}, setups...)
}

func postgres() []Figure {
	const simple, tpcb = "simple-update", "tpcb-like"
	quorum := []string{"pg-any1", "holdfast"}
	return []Figure{
		{"P", "flush, local NVMe", "0.34–0.38 ms", 0.34, 0.38, "p50_ms", plainFlush()},
		{"P", "flush, network volume", "about 2.7 ms", 2.7, 2.7, "p50_ms", flush(volume)},
		{"P", "one instance, local disk, 1 client", "1.08–1.10 ms", 1.08, 1.10, latency, pgbench(simple, localDisk, "1", "pg-single")},
		{"P", "one instance, network volume, 1 client", "3.66 ms", 3.66, 3.66, latency, pgbench(simple, volume, "1", "pg-single", "pg-volume")},
		{"P", "one instance, network volume, 8 clients", "1,311 TPS", 1311, 1311, "tps", pgbench(simple, volume, "8", "pg-single", "pg-volume")},
		{"P", "ANY 1, local disks, 1 client", "2.23 ms", 2.23, 2.23, latency, pgbench(simple, localDisk, "1", quorum...)},
		{"P", "ANY 1, local disks, 8 clients", "1.90 ms", 1.90, 1.90, latency, pgbench(simple, localDisk, "8", quorum...)},
		{"P", "ANY 1, local disks, 32 clients", "3.71 ms", 3.71, 3.71, latency, pgbench(simple, localDisk, "32", quorum...)},
		{"P", "three instances, network volumes, 1 client", "4.85 ms", 4.85, 4.85, latency, pgbench(simple, volume, "1", quorum...)},
		{"P", "remote_write, 1 client", "saves 0.35 ms", 0, 0, latency, pgbench(simple, localDisk, "1", "pg-remote-write")},
		{"P", "TPC-B, ANY 1, local disks, 1 client", "2.52 ms", 2.52, 2.52, latency, pgbench(tpcb, localDisk, "1", quorum...)},
		{"P", "TPC-B, ANY 1, local disks, 8 clients, scale 50", "3,669 TPS", 3669, 3669, "tps", pgbench(tpcb, localDisk, "8", quorum...)},
		{"P", "TPC-B, one instance, network volume, 1 client", "4.17 ms", 4.17, 4.17, latency, pgbench(tpcb, volume, "1", "pg-single", "pg-volume")},
		{"P", "TPC-B, one instance, network volume, 8 clients, scale 50", "1,191 TPS", 1191, 1191, "tps", pgbench(tpcb, volume, "8", "pg-single", "pg-volume")},
		{"P", "one instance, network volume, power-off: downtime", "minutes (estimated, not measured)", 0, 0, outage, match("power-off", nil, "pg-volume")},
		{"P", "CloudNativePG, one standby fenced: downtime", "no stall", 0, 0, outage, match("lose-standbys", Params{"standbys": "1"}, quorum...)},
	}
}
