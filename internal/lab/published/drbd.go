package published

func drbd() []Figure {
	pg, sqlite := match("power-off", nil, "pg-drbd"), match("power-off", nil, "sqlite-drbd")
	return []Figure{
		{"P", "flush on DRBD", "0.95 ms", 0.95, 0.95, "p50_ms", flush("local-nvme", "pg-drbd")},
		{"P", "Postgres on DRBD, 1 client", "0.6–0.8 ms more than on a local disk", 0, 0, latency, match("commit", Params{"clients": "1"}, "pg-drbd")},
		{"P", "Postgres on DRBD, power-off: writes lost", "0 of 246,766", 0, 0, "lost", pg},
		{"P", "Postgres on DRBD, power-off: downtime", "69.7–107.5 s", 69_700, 107_500, outage, pg},
		{"P", "DRBD: resynchronised after power-on", "156–162 s", 156_000, 162_000, "rejoined_ms", pg},
		{"S", "SQLite on DRBD, commit", "0.90–0.93 ms", 0.90, 0.93, latency, match("commit", nil, "sqlite-drbd")},
		{"S", "SQLite on DRBD, power-off: writes lost", "0", 0, 0, "lost", sqlite},
		{"S", "SQLite on DRBD, power-off: downtime", "54–65 s", 54_000, 65_000, outage, sqlite},
	}
}
