package result

import "slices"

// FaultNodeKill is SIGKILL for the primary's agent and Postgres. The host keeps its page cache.
const FaultNodeKill = "node-kill"

// Downtime is Outage plus the time that commits were already blocked because
// replication was cut before the fault. Failure detection starts at that cut too,
// so Outage alone would understate the failover time.
func (c *Cell) Downtime() (ms float64, open, ok bool) {
	ms, open, ok = c.Outage()
	if lag, _ := Number(c.Params["lag_ms"]); ok && lag > 0 {
		ms += min(max(c.Metrics["longest_gap_ms"]-ms, 0), max(lag, c.leadTime()))
	}
	return ms, open, ok
}

// leadTime is how long before the fault the first event occurred, in ms.
func (c *Cell) leadTime() (ms float64) {
	for _, e := range c.Events {
		ms = max(ms, -e.AtMs)
	}
	return ms
}

// Downtimes are the downtimes of the group's usable cells.
func (g *Group) Downtimes() (Times, bool) { return timesOf(g.Usable(), (*Cell).Downtime) }

// WaitsForOperator reports whether writes resumed only because the lab's script
// restarted or replaced a failed primary. The measured outage then excludes the
// operator's response time and must not be compared with an automatic failover.
func (g *Group) WaitsForOperator() bool {
	primaryDies := slices.Contains([]string{
		"host-power", "host-lost", "all-power", "site-lost", "double-failure", "resync-failure", "postgres-kill",
	}, g.Fault())
	return ByOperator(g.Cells) && (primaryDies || g.Params["promote"] == true)
}

// ByOperator reports whether any of the cells needed a manual recovery.
func ByOperator(cells []*Cell) bool {
	return slices.ContainsFunc(cells, func(c *Cell) bool { return c.RecoveryMode == RecoveryManual })
}
