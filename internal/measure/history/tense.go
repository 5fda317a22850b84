package history

import (
	"strings"
	"time"

	"github.com/holdfast-db/holdfast/internal/measure/diagnose"
)

// pastTense turns the findings of diagnose, which are about the present, into those of an earlier time.
var pastTense = strings.NewReplacer(
	" may have been ", " may have been ", " holds a lock that blocks ", " held a lock that blocked ", " has been ", " had been ", " have been ", " had been ", ") blocks ", ") blocked ",
	" prevents ", " prevented ", " also keeps ", " also kept ", " holds vacuum ", " held vacuum ", " has to pass ", " had to pass ",
	"Logins are about to be refused", "Logins were refused, or about to be", "Logins are ", "Logins were ", "lients hold ", "lients held ", ", and hold ", ", and then held ", " now.", ".", "Clients connect ", "Clients connected ",
	"Connections grow ", "Connections grew ", " will be refused", " would have been refused", "CPUs are ", "CPUs were ", "pressure is ", "pressure was ",
	"programs use ", "programs used ", "programs load ", "programs loaded ", " takes ", " took ", "ommits wait ", "ommits waited ", "ransactions wait ", "ransactions waited ",
	"Backends wait ", "Backends waited ", "server waits ", "server waited ", "Commits cannot ", "Commits could not ", "Commits queue ", "Commits queued ",
	"Checkpoints are ", "Checkpoints were ", "Storage is ", "Storage was ", " statement reads ", " statement read ", " second roll back", " second rolled back")

// Age tells the incidents that have ended as the past. Their advice no longer ends a session, but prevents the next one.
func (p *Period) Age(now time.Time) {
	for n := range p.Incidents {
		i := &p.Incidents[n]
		if now.Sub(i.To) <= adjacent {
			continue
		}
		i.Text = pastTense.Replace(i.Text)
		for n, e := range i.Effects {
			i.Effects[n].Text = pastTense.Replace(e.Text)
		}
		i.Advice = i.laterAdvice()
	}
}

func (i Incident) laterAdvice() string {
	if !strings.Contains(i.Advice, "_backend") {
		return i.Advice
	}
	state := ""
	if len(i.Sessions) > 0 {
		state = i.Sessions[0].State
	}
	const endSooner = "Make that application end its transactions at once, and set idle_in_transaction_session_timeout for its role."
	switch {
	case i.Cause == diagnose.CauseLongStatement:
		advice, _, _ := strings.Cut(i.Advice, " To stop it, ")
		return advice
	case i.Cause == diagnose.CauseRowLocks && strings.Contains(i.Advice, "Cancelling pid"):
		return "Run schema changes with a short lock_timeout and retries, so that nobody queues behind them, and keep the first session's transaction short."
	case strings.HasPrefix(state, "idle in transaction"):
		return endSooner
	case i.Cause == diagnose.CauseConnections:
		return "Fix that application's connection leak or shrink its pools, or put a pooler in front."
	case state == "idle":
		return "Make that application release its advisory lock sooner, or let the others use pg_try_advisory_lock."
	}
	statement := strings.ToUpper(i.Statement())
	switch {
	case i.passesOn():
		return "Keep the transactions that lock these rows short, and take their locks last."
	case strings.Contains(statement, "CREATE ") && strings.Contains(statement, " INDEX "), strings.Contains(statement, "REINDEX "), strings.Contains(statement, "REFRESH "):
		return "Run that statement with CONCURRENTLY."
	case strings.Contains(statement, "UPDATE ") || strings.Contains(statement, "DELETE "):
		return "Change those rows in small batches, and commit after each."
	}
	return "Keep that transaction short, or run it at a quieter time."
}
