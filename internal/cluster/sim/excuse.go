package sim

import (
	"fmt"
	"strings"
)

// Excuse is a reason, admitted by the manual, for which a check lets a loss or an outage pass.
type Excuse string

// The excuses. A run counts for one only if a check would have failed without it.
const (
	ExcuseForcedFailover Excuse = "forced-failover" // a commit beyond the announced LSN was lost
	ExcuseRecovery       Excuse = "recovery"        // a commit that the survivor lacked was lost
	ExcuseRollback       Excuse = "rollback"        // a commit after the confirmed target is only in the archive
	ExcuseSecondHistory  Excuse = "second-history"  // a history that must yield acknowledged a commit
	ExcuseLostFlush      Excuse = "lost-flush"      // a member lacked a record that its disk had flushed and lost
	ExcuseCopyJustLost   Excuse = "copy-just-lost"  // a rebuild relied on a copy whose loss was not yet known
	ExcuseRaisingK       Excuse = "raising-k"       // mode required: a commit waited for the former, lower k
	ExcuseSingleZone     Excuse = "single-zone"     // mode required: a commit stayed in the zone before a second one was synchronous

	// Writes did not resume, or an upgrade did not end.
	ExcuseTooFewStandbys Excuse = "too-few-standbys" // mode required has fewer than k
	ExcuseNoQuorum       Excuse = "no-quorum"        // neither the primary's data nor a promotion quorum is left
	ExcuseNoCandidate    Excuse = "no-candidate"     // no member of the quorum can replay all of its WAL
	ExcuseFirewall       Excuse = "firewall"         // no majority that could serve can talk both ways
)

var excuses = []Excuse{ExcuseForcedFailover, ExcuseRecovery, ExcuseRollback, ExcuseSecondHistory, ExcuseLostFlush, ExcuseCopyJustLost, ExcuseRaisingK,
	ExcuseSingleZone, ExcuseTooFewStandbys, ExcuseNoQuorum, ExcuseNoCandidate, ExcuseFirewall}

// excuse counts this run for e, once.
func (w *World) excuse(e Excuse) { w.Cover.Excused[e] = 1 }

// ExcusedRuns lists how many runs needed each excuse.
func (c Coverage) ExcusedRuns() string {
	var b strings.Builder
	b.WriteString("excused runs:")
	for _, e := range excuses {
		fmt.Fprintf(&b, " %s=%d", e, c.Excused[e])
	}
	return b.String()
}
