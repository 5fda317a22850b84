package published

// StorageSide is the published result of the random updates on one disk. Times are ms per transaction.
type StorageSide struct {
	TPS, Latency                  float64 // the latency is the median
	PageReads, Flush, Locks, CPU  float64
	ReadingPct                    float64 // of the sessions, waiting for a page read
	Cores                         float64 // CPU seconds per second
	VacuumSeconds, BacklogSeconds float64
}

// The results for NVMe and gp3 in the talk “Postgres Isn’t Slow. Your Storage Is.”
var (
	NVMe = StorageSide{TPS: 16_030, Latency: 4.0, PageReads: 0.3, Flush: 1.5, Locks: 0.2, CPU: 2,
		ReadingPct: 100 * 9.0 / 64, Cores: 2253.0 / 240, VacuumSeconds: 366, BacklogSeconds: 139}
	GP3 = StorageSide{TPS: 1734, Latency: 36.9, PageReads: 19, Flush: 11, Locks: 5, CPU: 2,
		ReadingPct: 100 * 29.0 / 64, Cores: 251.0 / 240, VacuumSeconds: 964, BacklogSeconds: 238}
)

// storage matches the models of the talk's disks, and the real disks that stand in for them.
func storage() []Figure {
	return append(storageOn("instance-nvme", "gp3-3000"), storageOn(localDisk, volume)...)
}

func storageOn(fast, slow string) []Figure {
	nvme, gp3 := Params{"disk": fast}, Params{"disk": slow}
	updates := func(disk string) Match {
		return match("storage-bound", Params{"disk": disk, "clients": "64", "script": ""})
	}
	return []Figure{
		{"N", "random updates of 482 GiB, instance-store NVMe, 64 clients", "16,030 TPS, 4.0 ms: page reads 0.3, WAL fsync 1.5, lock and scheduler 0.2, CPU 2", NVMe.TPS, NVMe.TPS, "tps", updates(fast)},
		{"N", "random updates of 482 GiB, gp3, 64 clients", "1,734 TPS, 36.9 ms: page reads 19, WAL fsync 11, lock and scheduler 5, CPU 2", GP3.TPS, GP3.TPS, "tps", updates(slow)},
		{"N", "VACUUM of 10 GB of bloat, NVMe", "366 s", NVMe.VacuumSeconds, NVMe.VacuumSeconds, "vacuum_s", match("vacuum", nvme)},
		{"N", "VACUUM of 10 GB of bloat, gp3", "964 s", GP3.VacuumSeconds, GP3.VacuumSeconds, "vacuum_s", match("vacuum", gp3)},
		{"N", "10 GB of logical backlog, NVMe", "139 s", NVMe.BacklogSeconds, NVMe.BacklogSeconds, "drain_s", match("logical-backlog", nvme)},
		{"N", "10 GB of logical backlog, gp3", "238 s", GP3.BacklogSeconds, GP3.BacklogSeconds, "drain_s", match("logical-backlog", gp3)},
	}
}
