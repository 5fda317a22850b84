package diagnose

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
)

// lockProbe lists waiting sessions and the sessions that they wait for.
var lockProbe = probe{name: "blocking sessions", sql: `SELECT * FROM (WITH w AS MATERIALIZED (SELECT pid, pg_blocking_pids(pid) AS blockers
 FROM (SELECT pid FROM pg_catalog.pg_stat_get_activity(NULL) WHERE wait_event_type = 'Lock' ORDER BY query_start LIMIT 200) x)
 SELECT jsonb_build_object('pid', pid, 'user', usename, 'state', state, 'waiting', wait_event_type = 'Lock', 'blockers', array_to_string(blockers, ' '),
 'age', extract(epoch FROM clock_timestamp() - coalesce(xact_start, state_change)))::text
 FROM pg_catalog.pg_stat_activity LEFT JOIN w USING (pid) WHERE blockers IS NOT NULL OR pid IN (SELECT unnest(blockers) FROM w)) y`}

// readLocks runs only if the latest sample shows a lock wait and a slow or idle
// transaction, because pg_blocking_pids briefly locks the lock manager.
func (c *collector) readLocks(ctx context.Context) error {
	if len(c.ev.Samples) == 0 {
		return nil
	}
	waiting, slow := false, false
	for _, g := range c.ev.Samples[len(c.ev.Samples)-1].Groups {
		waiting = waiting || g.Type == "Lock"
		slow = slow || g.Idle == SomeAtWork || g.Idle == LongAtWork || inTransaction(g.State) && g.Idle != IdleBrief
	}
	var rows []Row
	var err error
	if waiting && slow {
		rows, err = c.poll(ctx, lockProbe)
	}
	c.ev.Blockers = append(c.ev.Blockers, rootBlockers(rows))
	return err
}

// rootBlockers follows each lock queue to its head: the second waiter for a row
// waits for the first waiter, not for the holder. Holders younger than a second are
// ordinary contention and are left out.
func rootBlockers(rows []Row) []Blocker {
	sessions := map[int]Row{0: {"state": "prepared"}} // pg_blocking_pids reports prepared transactions as 0
	behind := map[int][]int{}
	for _, r := range rows {
		pid := int(mustNum(r, "pid"))
		sessions[pid] = r
		for field := range strings.FieldsSeq(r.Text("blockers")) {
			if blocker, err := strconv.Atoi(field); err == nil {
				behind[blocker] = append(behind[blocker], pid)
			}
		}
	}
	var out []Blocker
	for _, pid := range slices.Sorted(maps.Keys(behind)) {
		r := sessions[pid]
		if mustNum(r, "waiting") == 1 || pid != 0 && mustNum(r, "age") < 1 && (r == nil || r.Text("state") != "") { // a hidden session has neither
			continue
		}
		waiters := map[int]bool{}
		for queue := slices.Clone(behind[pid]); len(queue) > 0; queue = queue[1:] {
			if !waiters[queue[0]] {
				waiters[queue[0]] = true
				queue = append(queue, behind[queue[0]]...)
			}
		}
		out = append(out, Blocker{PID: pid, User: r.Text("user"), State: r.Text("state"), AgeS: round(mustNum(r, "age"), 1), Waiters: slices.Sorted(maps.Keys(waiters))})
	}
	return out
}

// blockers ranks the blocking sessions by the waiting that they caused.
func (a *assessor) blockers() {
	worst, waited := map[int]Blocker{}, map[int]int{}
	for _, b := range slices.Concat(a.e.Blockers...) {
		waited[b.PID] += len(b.Waiters)
		a.blocked += float64(len(b.Waiters)) / float64(len(a.e.Blockers))
		if len(b.Waiters) >= len(worst[b.PID].Waiters) {
			worst[b.PID] = b
		}
	}
	ranked := slices.SortedFunc(maps.Values(worst), func(x, y Blocker) int { return cmp.Or(waited[y.PID]-waited[x.PID], x.PID-y.PID) })
	a.d.Blockers = ranked[:min(5, len(ranked))]
}

// blockedVerdict names the worst blocker if blockers explain the lock waits and these dominate.
func (a *assessor) blockedVerdict() bool {
	if len(a.d.Blockers) == 0 || a.serverShare(RowLocks) < 0.25 || a.blocked < a.seen[RowLocks].mean()/4 {
		return false
	}
	b := a.d.Blockers[0]
	a.d.Verdict.Storage = No
	advice := fmt.Sprintf("Release its locks, or run SELECT pg_terminate_backend(%d). Set idle_in_transaction_session_timeout and lock_timeout.", b.PID)
	switch {
	case b.PID == 0:
		advice = "Find it in pg_prepared_xacts and run COMMIT PREPARED or ROLLBACK PREPARED."
	case inStatement(b.State):
		advice = fmt.Sprintf("Wait for its statement, or run SELECT pg_cancel_backend(%d). Set lock_timeout to limit such waits.", b.PID)
		if share, slow := a.onStorage(RowLocks, OtherLocks); share >= 0.5 {
			a.d.Verdict.Storage = slow
		}
	}
	a.say(CauseRowLocks, b.describe()+".", advice)
	return true
}

func (b Blocker) describe() string {
	const shown = 5
	var pids []string
	for _, pid := range b.Waiters[:min(shown, len(b.Waiters))] {
		pids = append(pids, strconv.Itoa(pid))
	}
	if len(b.Waiters) > shown {
		pids = append(pids, "…")
	}
	who := fmt.Sprintf("Session pid %d (%s, age %s, user %s)", b.PID, b.State, seconds(b.AgeS), cmp.Or(b.User, "none"))
	if b.PID == 0 {
		who = "A prepared transaction"
	} else if b.State == "" {
		who = fmt.Sprintf("Session pid %d (user %s)", b.PID, cmp.Or(b.User, "none"))
	}
	if len(pids) == 1 {
		return fmt.Sprintf("%s blocks 1 session (pid %s)", who, pids[0])
	}
	return fmt.Sprintf("%s blocks %d sessions (pids %s)", who, len(b.Waiters), strings.Join(pids, ", "))
}
