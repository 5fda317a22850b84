package diagnose

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
)

// lockWaitProbe says which lock each waiting session wants. A commit with a NOTIFY locks
// "database 0" (PreCommit_Notify in async.c). waitstart exists since version 14.
var lockWaitProbe = probe{name: "awaited locks", sql: `SELECT jsonb_build_object('pid', pid, 'mode', mode,
 'type', CASE WHEN locktype = 'object' AND classid = 'pg_catalog.pg_database'::regclass AND objid = 0 THEN '` + notifyLock + `' ELSE locktype END,
 'table', CASE WHEN database = (SELECT oid FROM pg_catalog.pg_database WHERE datname = current_database()) THEN relation::regclass::text END,
 'waited', extract(epoch FROM clock_timestamp() - (to_jsonb(l) ->> 'waitstart')::timestamptz))::text
 FROM pg_catalog.pg_locks l WHERE NOT granted AND pid IS NOT NULL LIMIT 200`}

const notifyLock = "notify"

// Lock is a kind of heavyweight lock.
type Lock struct {
	Type  string // pg_locks.locktype, or notifyLock
	Mode  string
	Table string // known only in the database that diagnose is connected to
}

func lockOf(r Row) Lock {
	return Lock{Type: r.Text("type"), Mode: r.Text("mode"), Table: r.Text("table")}
}

func (l Lock) String() string {
	switch l.Type {
	case "relation":
		return l.Mode + " on " + cmp.Or(l.Table, "a table")
	case "tuple", "transactionid":
		return strings.TrimSuffix("a row of "+l.Table, " of ")
	case "virtualxid":
		return "the end of older transactions"
	case "advisory":
		return "an advisory lock"
	case notifyLock:
		return "the lock of NOTIFY"
	case "":
		return ""
	}
	return "a lock of type " + l.Type
}

// mostAwaited returns the lock of these types that sessions waited for most often, or the zero Lock.
func (a *assessor) mostAwaited(types ...string) Lock {
	locks := slices.DeleteFunc(slices.Collect(maps.Keys(a.e.LockWaits)), func(l Lock) bool { return !slices.Contains(types, l.Type) })
	if len(locks) == 0 {
		return Lock{}
	}
	return slices.MaxFunc(locks, func(x, y Lock) int {
		return cmp.Or(a.e.LockWaits[x]-a.e.LockWaits[y], strings.Compare(x.String(), y.String()))
	})
}

func waitsForLocks(cause string) bool { return cause == CauseRowLocks || cause == CauseNotify }

// locked is the verdict on short waits for locks, with no single blocker.
func (a *assessor) locked() {
	a.d.Verdict.Storage = No
	event := a.topWait(RowLocks)
	cause, text := CauseRowLocks, fmt.Sprintf("Transactions wait for locks: %s, mostly in %s", a.of(RowLocks), event)
	advice := "Find the hot rows (counters, queues, balances), update them last, and keep transactions short."
	switch kind := strings.TrimPrefix(event, "Lock:"); kind {
	case "object":
		advice = "Look for NOTIFY or DDL in these transactions. pg_locks shows the object."
		if l := a.mostAwaited(kind, notifyLock); l.Type == notifyLock {
			cause, text = CauseNotify, "Commits queue behind NOTIFY, whose lock lets one such commit through at a time: "+a.of(RowLocks)
			advice = "Send fewer notifications: one for a batch, or from one separate session instead of from each writing transaction or trigger."
		}
	case "advisory":
		advice = "The application serializes on advisory locks. Use more keys or pg_try_advisory_lock, and hold the locks for less time."
	case "relation":
		advice = "Find the LOCK TABLE, TRUNCATE, REFRESH or DDL that locks whole tables, and take it out of the busy path."
		if l := a.mostAwaited(kind); l.Table != "" {
			text += " on " + l.Table
		}
	default:
		if l := a.mostAwaited("tuple"); l.Table != "" {
			text += ", for rows of " + l.Table
		}
	}
	if share, slow := a.onStorage(RowLocks, OtherLocks); share >= 0.5 && slow != No {
		a.d.Verdict.Storage = slow
		text += ". The lock holders mostly wait for storage"
	}
	a.say(cause, text+".", advice)
}

// internalLockAdvice says what usually causes contention on a lightweight lock.
func internalLockAdvice(event string) string {
	_, name, _ := strings.Cut(strings.ToLower(event), ":")
	switch {
	case strings.HasPrefix(name, "subtrans"):
		return "Use fewer savepoints and EXCEPTION blocks (at most 64 in a transaction), and end long transactions."
	case strings.HasPrefix(name, "multixact"):
		return "Many transactions share locks on the same rows. Look for foreign keys to a few parent rows, and for SELECT FOR SHARE."
	case strings.HasPrefix(name, "notify"):
		return "Send fewer notifications, and use fewer sessions that LISTEN."
	case name == "lockmanager":
		return "Statements lock many partitions or indexes. Let the planner prune partitions, and drop unused indexes."
	}
	return "Reduce concurrent sessions with a connection pooler. The wait event names the contended structure."
}

func (a *assessor) locksItem() Item {
	if len(a.e.Samples) == 0 {
		return unread(ItemLocks)
	}
	peak := slices.Max(a.seen[RowLocks].each)
	for _, b := range a.d.Blockers {
		peak = max(peak, len(b.Waiters))
	}
	item := Item{Name: ItemLocks, Text: "no session was seen waiting"}
	if peak > 0 {
		item.Text = fmt.Sprintf("up to %s waited at once", plural(peak, "session"))
	}
	if a.hiddenWork > 0 {
		item.Text, item.Incomplete = item.Text+"; other roles' short waits are hidden", true
	}
	return item
}

func (a *assessor) deadlocks() {
	n := deref(a.d.Rates.Deadlocks)
	if n == 0 {
		return
	}
	h := hazard{cause: CauseDeadlocks, acute: true, stalls: true,
		text:   fmt.Sprintf("Postgres aborted %s in %.0f s to resolve deadlocks", plural(n, "transaction"), a.fullSpan()),
		advice: "The server log has the statements of each deadlock. Make transactions lock rows in the same order, and retry on SQLSTATE 40P01."}
	if s, sightings, _ := a.typical(func(x Activity) bool { return x.Part == RowLocks }); sightings > 0 {
		h.sessions = []Session{s}
		isOther := func(x Activity) bool {
			return x.Part == RowLocks && (x.Application != s.Application || x.Statement != s.Statement)
		}
		if other, sightings, _ := a.typical(isOther); sightings > 0 {
			h.sessions = append(h.sessions, other)
		}
	}
	if n > 1 {
		h.explains = []string{CauseRowLocks}
	}
	a.report(h)
}
