package postgres

// VacuumOverdue reports whether a table has many dead rows, and over three times those that should
// start autovacuum. base and factor are its threshold and scale factor.
func VacuumOverdue(dead, live, base, factor float64) bool {
	return dead > 3*(base+factor*live) && dead > 10000
}
