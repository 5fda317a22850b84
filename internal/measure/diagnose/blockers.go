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

// lockProbe lists waiting sessions and the sessions that they wait for. Any session that is hidden from this role may be waiting.
var lockProbe = probe{name: "blocking sessions", sql: `SELECT * FROM (WITH w AS MATERIALIZED (SELECT pid, nullif(pg_blocking_pids(pid), '{}') AS blockers
 FROM (SELECT pid FROM pg_catalog.pg_stat_get_activity(NULL) WHERE wait_event_type = 'Lock' AND ` + isAgent + ` IS NOT TRUE OR backend_type IS NULL AND datid IS NOT NULL
 ORDER BY query_start, backend_xmin IS NULL LIMIT 200) x)
 SELECT jsonb_build_object(` + sessionColumns + `, 'waiting', wait_event_type = 'Lock' OR blockers IS NOT NULL, 'blockers', array_to_string(blockers, ' '),
 'age', extract(epoch FROM clock_timestamp() - coalesce(xact_start, state_change)))::text
 FROM pg_catalog.pg_stat_activity LEFT JOIN w USING (pid) WHERE blockers IS NOT NULL OR pid IN (SELECT unnest(blockers) FROM w)) y`}

// longLockWaitS is the wait for a lock from which its holder is acute.
const longLockWaitS = 3

// readLocks reads pg_locks only if the latest second shows a lock wait or hidden work. It looks for
// blockers only if something is slow too, because pg_blocking_pids briefly locks the lock manager.
func (c *collector) readLocks(ctx context.Context) error {
	if len(c.ev.Samples) == 0 {
		return nil
	}
	waiting, slow := recentLockWaits(c.ev.Samples)
	var awaited, rows []Row
	var err error
	if waiting {
		if awaited, err = c.poll(ctx, lockWaitProbe); err != nil {
			return err
		}
	}
	for _, r := range awaited {
		c.ev.LockWaits[lockOf(r)]++
		waited, timed := r.Num("waited")
		slow = slow || waited >= 1 || !timed && c.ev.Partial
	}
	if waiting && slow {
		rows, err = c.poll(ctx, lockProbe)
	}
	for _, r := range rows {
		if i := slices.IndexFunc(awaited, func(l Row) bool { return l["pid"] == r["pid"] }); i >= 0 {
			maps.Copy(r, awaited[i])
		}
	}
	c.ev.Blockers = append(c.ev.Blockers, rootBlockers(rows))
	return err
}

// recentLockWaits reports whether a session may have waited for a lock since the last tick,
// and whether the latest sample has a slow or idle transaction.
func recentLockWaits(samples []Sample) (waiting, slow bool) {
	latest := samples[len(samples)-1]
	for i := len(samples) - 1; i >= 0 && latest.At-samples[i].At < tickEvery; i-- {
		waiting = waiting || slices.ContainsFunc(samples[i].Groups, func(g Group) bool { return g.Type == "Lock" || g.Backend == "" })
	}
	return waiting, slices.ContainsFunc(latest.Groups, func(g Group) bool {
		return g.Idle == SomeAtWork || g.Idle == LongAtWork || inTransaction(g.State) && g.Idle != IdleBrief
	})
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
		b := Blocker{PID: pid, User: r.Text("user"), State: r.Text("state"), AgeS: round(mustNum(r, "age"), 1), Waiters: queueBehind(behind, pid)}
		timed := false
		for _, waiter := range b.Waiters {
			waited, known := sessions[waiter].Num("waited", "in_state_s")
			b.WaitedS, timed = max(b.WaitedS, round(waited, 1)), timed || known
		}
		if _, aged := r.Num("age"); !aged && timed && b.WaitedS < 1 {
			continue
		}
		b.Tree = lockTree(sessions, behind, pid)
		out = append(out, b)
	}
	return out
}

// queueBehind returns the pids that wait for pid, directly or behind others.
func queueBehind(behind map[int][]int, pid int) []int {
	waiters := map[int]bool{}
	for queue := slices.Clone(behind[pid]); len(queue) > 0; queue = queue[1:] {
		if !waiters[queue[0]] {
			waiters[queue[0]] = true
			queue = append(queue, behind[queue[0]]...)
		}
	}
	return slices.Sorted(maps.Keys(waiters))
}

// lockTree returns the root and the direct waiters that hold up the most. One of these is
// often the real trouble: an ALTER TABLE that waits for a reader blocks all later readers.
func lockTree(sessions map[int]Row, behind map[int][]int, root int) []Session {
	var direct []Session
	for _, pid := range slices.Compact(slices.Sorted(slices.Values(behind[root]))) {
		s := sessionOf(sessions[pid])
		s.Awaits, s.Blocks = cmp.Or(lockOf(sessions[pid]).String(), "a lock"), len(behind[pid])
		direct = append(direct, s)
	}
	slices.SortStableFunc(direct, func(x, y Session) int { return cmp.Or(y.Blocks-x.Blocks, longestFirst(x, y)) })
	direct = alike(direct)
	if len(direct) == 1 && direct[0].Blocks > 0 { // there is room for the first session behind it
		next := sessions[slices.Min(behind[direct[0].PID])]
		s := sessionOf(next)
		s.Awaits = fmt.Sprintf("%s, behind pid %d", cmp.Or(lockOf(next).String(), "a lock"), direct[0].PID)
		if s.Statement != direct[0].Statement {
			direct = append(direct, s)
		}
	}
	tree := append([]Session{sessionOf(sessions[root])}, direct[:min(len(direct), sessionsShown-1)]...)
	for i := range tree {
		tree[i].Blocks = len(queueBehind(behind, tree[i].PID))
	}
	return tree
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

// lockQueues reports the blockers that are old or keep others waiting for long.
func (a *assessor) lockQueues() {
	for _, b := range a.d.Blockers {
		if b.WaitedS < longLockWaitS && b.AgeS < longS {
			continue
		}
		h := hazard{cause: CauseRowLocks, acute: true, stalls: true, sessions: b.Tree, advice: b.advice()}
		for _, pid := range append([]int{b.PID}, b.Waiters...) {
			h.subjects = append(h.subjects, pidSubject(pid))
		}
		who := fmt.Sprintf("Pid %d", b.PID)
		if b.PID == 0 {
			who, h.sessions = "A prepared transaction", b.Tree[min(1, len(b.Tree)):]
		}
		if prepared, _ := a.e.latest(preparedProbe.name); b.PID == 0 && len(prepared) == 1 {
			who = "The prepared transaction " + describePrepared(prepared[0])
		}
		h.text = fmt.Sprintf("%s holds a lock that blocks %s", who, plural(len(b.Waiters), "session"))
		if b.WaitedS >= 1 {
			h.text += ", for up to " + Age(b.WaitedS)
		}
		if !a.e.Recorded && !slices.ContainsFunc(a.e.Blockers[len(a.e.Blockers)-1], func(x Blocker) bool { return x.PID == b.PID }) {
			h.text += ". At the end of the sampling, nobody waited for it any more"
		}
		a.report(h)
	}
}

// blockersDominate reports whether blockers explain the lock waits, and these take much of the time.
func (a *assessor) blockersDominate() bool {
	return len(a.d.Blockers) > 0 && a.serverShare(RowLocks) >= 0.25 && a.blocked >= a.seen[RowLocks].mean()/4
}

// blockersTakeTurns reports whether young transactions pass a lock on, as with a hot row. Ending one would not help.
func (a *assessor) blockersTakeTurns() bool {
	const fewestReadings, youngS = 3, 3
	worst, readings, withWorst := a.d.Blockers[0], 0, 0
	for _, list := range a.e.Blockers {
		readings += min(len(list), 1)
		if slices.ContainsFunc(list, func(b Blocker) bool { return b.PID == worst.PID }) {
			withWorst++
		}
	}
	return readings >= fewestReadings && 2*withWorst <= readings && worst.PID != 0 && worst.AgeS < youngS
}

// blockedVerdict names the worst blocker if blockers dominate.
func (a *assessor) blockedVerdict() bool {
	if !a.blockersDominate() || a.blockersTakeTurns() {
		return false
	}
	b := a.d.Blockers[0]
	a.d.Verdict.Storage = No
	if share, slow := a.onStorage(RowLocks, OtherLocks); inStatement(b.State) && share >= 0.5 {
		a.d.Verdict.Storage = slow
	}
	a.say(CauseRowLocks, b.describe()+".", b.advice())
	return true
}

func (b Blocker) advice() string {
	var root Session
	if len(b.Tree) > 0 {
		root = b.Tree[0]
	}
	advice := fmt.Sprintf("Release its locks, or run SELECT pg_terminate_backend(%d). Set idle_in_transaction_session_timeout and lock_timeout.", b.PID)
	switch {
	case b.PID == 0:
		advice = "Find it in pg_prepared_xacts and run COMMIT PREPARED or ROLLBACK PREPARED."
	case root.Backend == autovacuum:
		advice = "An autovacuum against wraparound does not yield, and starts again if it is cancelled. Let it finish."
	case root.Backend == "startup":
		advice = "Replay holds this lock for a transaction on the primary. End that transaction there."
	case b.State == "idle":
		advice = fmt.Sprintf("It holds an advisory lock outside a transaction. Check that its application is not still at work, as in a migration. Only then run SELECT pg_terminate_backend(%d).", b.PID)
	case inStatement(b.State):
		advice = fmt.Sprintf("Wait for its statement, or run SELECT pg_cancel_backend(%d). Set lock_timeout to limit such waits.", b.PID)
	}
	if len(b.Tree) > 1 && b.Tree[1].Blocks > 0 && (b.Tree[1].Wait == "Lock:relation" || b.Tree[1].Wait == "Lock:advisory" && b.Tree[len(b.Tree)-1].Wait == "Lock:virtualxid") {
		advice += fmt.Sprintf(" Cancelling pid %d frees the queue behind it.", b.Tree[1].PID)
	}
	return advice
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
	who := fmt.Sprintf("Session pid %d (%s, age %s, user %s)", b.PID, b.State, Age(b.AgeS), cmp.Or(b.User, "none"))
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
