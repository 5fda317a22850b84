package published

func storage() []Figure {
	nvme, gp3 := Params{"disk": "instance-nvme"}, Params{"disk": "gp3-3000"}
	updates := func(disk Params) Match { return match("storage-bound", Params{"disk": disk["disk"], "clients": "64"}) }
	return []Figure{
		{"N", "random updates of 482 GiB, instance-store NVMe, 64 clients", "16,030 TPS, 4.0 ms: page reads 0.3, WAL fsync 1.5, lock and scheduler 0.2, CPU 2", 16_030, 16_030, "tps", updates(nvme)},
		{"N", "random updates of 482 GiB, gp3, 64 clients", "1,734 TPS, 36.9 ms: page reads 19, WAL fsync 11, lock and scheduler 5, CPU 2", 1734, 1734, "tps", updates(gp3)},
		{"N", "VACUUM of 10 GB of bloat, NVMe", "366 s", 366, 366, "vacuum_s", match("vacuum", nvme)},
		{"N", "VACUUM of 10 GB of bloat, gp3", "964 s", 964, 964, "vacuum_s", match("vacuum", gp3)},
		{"N", "10 GB of logical backlog, NVMe", "139 s", 139, 139, "drain_s", match("logical-backlog", nvme)},
		{"N", "10 GB of logical backlog, gp3", "238 s", 238, 238, "drain_s", match("logical-backlog", gp3)},
	}
}
