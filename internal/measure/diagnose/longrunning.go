package diagnose

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strings"
)

// longS is the age in seconds from which a statement, a pause in a transaction or a prepared transaction is acute.
const longS = 10

var preparedProbe = probe{name: "pg_prepared_xacts", needs: []string{"pg_prepared_xacts"}, sql: `SELECT (to_jsonb(x) || jsonb_build_object(
 'age_s', extract(epoch FROM clock_timestamp() - prepared), 'xid_age', age(transaction)))::text FROM pg_catalog.pg_prepared_xacts x ORDER BY prepared`}

// framing matches the statements that stand around the work in one string.
var framing = regexp.MustCompile(`(?i)^(?:(?:SET|RESET|BEGIN|START)\b[^;]*; ?)+|(?:; ?(?:COMMIT|END|ROLLBACK))+;?$`)

// unframed leaves those out, unless nothing else is there.
func unframed(statement string) string {
	return cmp.Or(framing.ReplaceAllString(statement, ""), statement)
}

// command is the first keyword of a statement's work.
func command(s Session) string {
	word, _, _ := strings.Cut(strings.ToUpper(unframed(s.Statement)), " ")
	return strings.TrimSuffix(word, ";")
}

// routine reports whether a session does maintenance that is long by nature. A base backup waits for a checkpoint.
func routine(s Session) bool {
	concurrently := command(s) != "REFRESH" && strings.Contains(strings.ToUpper(s.Statement), " CONCURRENTLY ") && !strings.HasPrefix(s.Wait, "Lock:")
	return s.Application == "pg_dump" || concurrently || slices.Contains([]string{"VACUUM", "ANALYZE"}, command(s)) || s.Wait == "IPC:CheckpointDone"
}

func (a *assessor) oldestItem() Item {
	prepared, ok := a.e.latest(preparedProbe.name)
	if !ok || len(a.e.Activity) == 0 || a.untracked() {
		return unread(ItemOldest)
	}
	var parts []string
	if running := a.current(func(x Activity) bool { return inStatement(x.State) && x.StateS >= 1 }); len(running) > 0 {
		parts = append(parts, fmt.Sprintf("statement %s (pid %d)", Age(running[0].StateS), running[0].PID))
	}
	if open := a.current(func(x Activity) bool { return x.TransactionS >= 1 }); len(open) > 0 {
		s := slices.MaxFunc(open, func(x, y Session) int { return cmp.Compare(x.TransactionS, y.TransactionS) })
		parts = append(parts, fmt.Sprintf("transaction %s (pid %d)", Age(s.TransactionS), s.PID))
	}
	if len(prepared) > 0 {
		parts = append(parts, "prepared transaction "+Age(mustNum(prepared[0], "age_s")))
	}
	hidden := a.hiddenClients() > 0 || a.hiddenWork > 0
	if hidden {
		parts = append(parts, "other roles' statements and transactions are hidden")
	}
	return Item{Name: ItemOldest, Text: cmp.Or(strings.Join(parts, ", "), "no statement or transaction is older than 1 s"), Incomplete: hidden}
}

// uncovered drops the sessions that an acute finding is about already.
func (a *assessor) uncovered(sessions []Session) []Session {
	return slices.DeleteFunc(sessions, func(s Session) bool { return a.covering(pidSubject(s.PID)) != nil })
}

// howMany counts sessions of one reading, which may have been cut off.
func (a *assessor) howMany(sessions []Session, noun string) string {
	if len(a.e.Activity[len(a.e.Activity)-1]) >= listedSessions {
		return "At least " + plural(len(sessions), noun)
	}
	return plural(len(sessions), noun)
}

// longStatements finds the statements that are long now or, failing that, one twice as long that has ended.
// In a recording every moment is "now".
func (a *assessor) longStatements() {
	queued := a.repeats(CauseRowLocks) || a.repeats(CauseNoStandby) || a.repeats(CauseSilentStandby)
	long := func(x Activity) bool {
		waitsInQueue := queued && (x.Part == RowLocks || x.Part == Replication)
		return inStatement(x.State) && x.StateS >= longS && !waitsInQueue && !routine(x.Session)
	}
	h := hazard{cause: CauseLongStatement, acute: true, stalls: true, explains: []string{CauseCPUWork}}
	if running := a.uncovered(a.current(long)); len(running) > 0 {
		h.text = "A statement has been running for " + Age(running[0].StateS)
		if len(running) > 1 {
			h.text = fmt.Sprintf("%s have been running for over %d s, the oldest for %s", a.howMany(running, "statement"), longS, Age(running[0].StateS))
		}
		h.sessions, h.subjects = alike(running), subjectsOf(running)
		h.advice = fmt.Sprintf("%s To stop it, run SELECT pg_cancel_backend(%d).", a.statementAdvice(running[0]), running[0].PID)
		a.report(h)
		return
	}
	var ended []Session
	for _, list := range a.e.Activity {
		for _, x := range list {
			if long(x) && (x.StateS >= 2*longS || a.e.Recorded) {
				ended = append(ended, x.Session)
			}
		}
	}
	if ended = a.uncovered(ended); len(ended) > 0 {
		s := slices.MinFunc(ended, longestFirst)
		h.text = "A statement ran for " + Age(s.StateS)
		if !a.e.Recorded {
			h.text += " and ended during the sampling"
		}
		h.sessions, h.advice = []Session{s}, a.statementAdvice(s)
		a.report(h)
	}
}

// maintenance mentions a long dump, vacuum or backup. It adds load, but is not acute.
func (a *assessor) maintenance() {
	long := a.uncovered(a.current(func(x Activity) bool { return routine(x.Session) && x.TransactionS >= longS }))
	if len(long) == 0 {
		return
	}
	s := long[0]
	a.report(hazard{cause: CauseLongStatement, advice: "Let it finish, or move it to a quieter time.",
		text: fmt.Sprintf(maintenanceLead+"%s (pid %d, application %s, role %s): %s", Age(s.TransactionS), s.PID, cmp.Or(s.Application, "unnamed"), s.User, strings.TrimSuffix(s.Statement, ";"))})
}

// statementAdvice names the usual reason why such a statement is slow.
func (a *assessor) statementAdvice(s Session) string {
	stale := a.staleTableOf(s.Statement)
	switch {
	case strings.HasPrefix(s.Wait, "Client:"):
		return "It waits for its client to read or send data: check that program and its network."
	case s.Wait == "IPC:SyncRep":
		return "Its commit waits for a synchronous standby: check that the standbys run and can be reached."
	case strings.HasPrefix(s.Wait, "Lock:"):
		return "It waits for locks that pass from one session to the next: look for a hot row, or for deadlocks."
	case command(s) == "DELETE":
		return "Check that every foreign key to this table has an index: without one, each deleted row scans the referencing table."
	case slices.Contains([]string{"CREATE", "ALTER", "REINDEX", "CLUSTER", "COPY"}, command(s)):
		return "If it is planned work, follow it in the pg_stat_progress views."
	case stale != "":
		return analyzeAdvice(stale) + " Then check its plan with EXPLAIN."
	}
	return "Check its plan with EXPLAIN, run ANALYZE if its tables were just loaded, and set statement_timeout."
}

func (a *assessor) idleTransactions() {
	idle := a.uncovered(a.current(func(x Activity) bool {
		return inTransaction(x.State) && x.StateS >= longS && x.Application != "pg_dump"
	}))
	if len(idle) == 0 {
		return
	}
	text := "A session has been idle in transaction for " + Age(idle[0].StateS)
	if len(idle) > 1 {
		text = fmt.Sprintf("%s have been idle in transaction for up to %s", a.howMany(idle, "session"), Age(idle[0].StateS))
	}
	a.report(hazard{cause: CauseIdleInTransaction, acute: true, text: text, sessions: alike(idle), subjects: subjectsOf(idle), advice: endTransactionAdvice(idle[0].PID)})
}

func endTransactionAdvice(pid int) string {
	return fmt.Sprintf("Run SELECT pg_terminate_backend(%d), fix the application that leaves it open, and set idle_in_transaction_session_timeout.", pid)
}

// stalePrepared returns the prepared transactions that nobody seems to finish, the oldest first.
func (a *assessor) stalePrepared() []Row {
	rows, _ := a.e.latest(preparedProbe.name)
	return slices.DeleteFunc(slices.Clone(rows), func(r Row) bool {
		age, known := r.Num("age_s")
		return known && age < longS
	})
}

func describePrepared(r Row) string {
	return fmt.Sprintf("%q (role %s, database %s)", r.Text("gid"), r.Text("owner"), r.Text("database"))
}

const preparedAdvice = "Ask its transaction manager for the outcome. Then run COMMIT PREPARED or ROLLBACK PREPARED in its database."

func (a *assessor) preparedTransactions() {
	stale := a.stalePrepared()
	if len(stale) == 0 {
		return
	}
	age, known := stale[0].Num("age_s")
	if !known {
		return
	}
	text := fmt.Sprintf("The prepared transaction %s has been open for %s", describePrepared(stale[0]), Age(age))
	if len(stale) > 1 {
		text += fmt.Sprintf(", and pg_prepared_xacts lists %d more", len(stale)-1)
	}
	a.report(hazard{cause: CausePrepared, acute: true, text: text, subjects: []string{preparedSubject}, advice: preparedAdvice})
}

// maintenanceLead begins the only text of a finding that quotes a statement.
const maintenanceLead = "Maintenance has been running for "
