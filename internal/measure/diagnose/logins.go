package diagnose

import (
	"fmt"
	"slices"
	"strings"
)

const (
	// Logins per second from which connecting for each request is acute, and worth a warning.
	manyLogins, someLogins = 5, 1.5
	// loginStorm is the rate that is acute however much each session does.
	loginStorm = 50
	// requestTransactions is the most transactions that one request is assumed to run.
	requestTransactions = 30
	// fewestLogins make a rate.
	fewestLogins = 20
	// usualAgentLogins is what holdfast's agent needs in a second, unless it checks pages.
	usualAgentLogins = 4
)

// logins returns the number of logins during the run. PostgreSQL counts them since version 14.
func (a *assessor) logins() (n float64, counted bool) {
	n, counted = a.e.delta("pg_stat_database", nil, "sessions")
	return n, counted && a.fullSpan() > 0
}

func (a *assessor) loginsItem() Item {
	n, counted := a.logins()
	switch {
	case counted:
		return Item{Name: ItemLogins, Text: fmt.Sprintf("%s in %.0f s", count(n), a.fullSpan())}
	case a.e.Server.Major < 14:
		return Item{Name: ItemLogins, Text: "not counted before PostgreSQL 14", Incomplete: true}
	}
	return unread(ItemLogins)
}

// loginRate finds an application that connects for each request. Logins that stay, as those
// of a pool that starts, do not count.
func (a *assessor) loginRate() {
	n, counted := a.logins()
	if !counted {
		return
	}
	stayed, _ := a.e.delta(connectionsProbe.name, nil, "count")
	if rows, ok := a.e.Begin.rows(connectionsProbe.name); ok && len(rows) == 0 {
		stayed, _ = a.e.End.Sum(connectionsProbe.name, nil, "count")
	}
	n -= a.agentLogins()
	rate := (n - stayed) / a.fullSpan()
	a.d.Clues.LoginRate = max(rate, 0)
	if a.e.Recorded && rate < min(a.e.UnusualLogins, loginStorm) {
		return
	}
	if n-stayed < fewestLogins || rate < someLogins || rate < loginStorm && a.tps > requestTransactions*rate {
		return
	}
	h := hazard{cause: CauseLogins, acute: rate >= manyLogins, stalls: true,
		text:   fmt.Sprintf("Clients connect for each request: %.0f logins a second, mostly to the database %s. Each login starts a server process", rate, a.mostLogins()),
		advice: "Keep connections open in the application's pool, or put a pooler in front (holdfast proxy --pool, PgBouncer)."}
	if a.e.LoginMs > 0 && !a.e.Server.Pooler {
		h.text += fmt.Sprintf("; diagnose's own took %s ms", figure(a.e.LoginMs))
	}
	if s, sightings, _ := a.typical(func(x Activity) bool { return x.New && x.User != "" }); sightings > 0 {
		h.sessions = []Session{s}
	}
	// Samples miss most of a login. It outweighs a quick transaction, whatever that waits for.
	if deref(a.d.ServerMs) < slowTransactionMs {
		h.explains = []string{CauseFlush, CauseCPUWork, CauseOtherLocks}
	}
	a.report(h)
}

// agentLogins are those of holdfast's agent. It checks its server in new sessions of the database postgres, and counts those that it opens itself.
func (a *assessor) agentLogins() float64 {
	slots, _ := a.e.latest("slots")
	if !a.e.Recorded && a.e.Server.User != "holdfast" && !slices.ContainsFunc(slots, func(r Row) bool { return strings.HasPrefix(r.Text("slot_name"), "holdfast_") }) {
		return 0
	}
	n, _ := a.e.delta("pg_stat_database", func(r Row) bool { return r.Text("datname") == "postgres" }, "sessions")
	if _, sightings, _ := a.typical(func(x Activity) bool { return x.Database == "postgres" }); sightings > 0 {
		n = min(n, usualAgentLogins*a.fullSpan())
	}
	return max(n, float64(a.e.OwnLogins))
}

// mostLogins names the database with the most logins.
func (a *assessor) mostLogins() string {
	grown := func(r Row) float64 {
		n := mustNum(r, "sessions") - mustNum(a.e.earlier("pg_stat_database", "datname", r), "sessions")
		if r.Text("datname") == "postgres" {
			n -= a.agentLogins()
		}
		return n
	}
	return slices.MaxFunc(a.e.End.Views["pg_stat_database"], func(x, y Row) int { return int(sign(grown(x) - grown(y))) }).Text("datname")
}
