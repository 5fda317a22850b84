package diagnose

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"
)

// visitor reads the tables' statistics in the busiest database. It keeps no session there, which
// would block DROP DATABASE and the use as a template.
type visitor struct {
	pace
	last string // the database whose tables the latest snapshot has

	// Of the last visit, which may be some windows ago.
	database string
	at       time.Time
	scans    []Row
	scanned  []string // nil after a window without a visit
}

const (
	visitTimeout = time.Second
	// visitedFrom is the number of transactions in a window that makes a database worth a visit.
	visitedFrom = 20
)

// visit adds the views to the window's last snapshot, and returns what has changed in the schema. A failure loses only those.
func (v *visitor) visit(ctx context.Context, c *collector, connect func(context.Context, string) (*pgx.Conn, error), known *schemas) []Change {
	before, database := v.last, c.ev.busiestDatabase()
	v.last, v.scanned = "", nil
	if database == "" || !v.due() {
		return nil
	}
	defer v.done(time.Now(), 0.01)
	ctx, cancel := context.WithTimeout(ctx, visitTimeout)
	defer cancel()
	conn, err := connect(ctx, database)
	if err != nil {
		return nil
	}
	s := &session{conn: conn, deadline: visitTimeout}
	defer s.close()
	tables, _, err := s.readProbes(ctx, c.cat, 0, func(p probe) bool { return p.perDatabase })
	if err != nil {
		return nil
	}
	maps.Copy(c.ev.End.Views, tables.Views)
	if v.database == database && time.Since(v.at) < time.Minute {
		v.scanned = scannedSince(v.scans, tables.Views[scanProbe.name])
	}
	v.last, v.database, v.at, v.scans = database, database, time.Now(), tables.Views[scanProbe.name]
	if before == database {
		c.ev.Server.Database = database
	} else {
		c.ev.forgetEarlierTables()
	}
	return known.changes(ctx, s, database)
}

// forgetEarlierTables drops the views of Begin that are of another database than those of End.
func (e *Evidence) forgetEarlierTables() {
	begin := Snapshot{At: e.Begin.At, Views: maps.Clone(e.Begin.Views)}
	for _, p := range probes() {
		if p.perDatabase {
			delete(begin.Views, p.name)
		}
	}
	e.Begin = &begin
}

// busiestDatabase is the one with the most sightings of sessions at work, or else with the most transactions.
func (e *Evidence) busiestDatabase() string {
	if e.Begin == nil {
		return ""
	}
	weight := map[string]float64{}
	for _, x := range slices.Concat(e.Activity...) {
		if x.State != "idle" {
			weight[x.Database]++
		}
	}
	if len(weight) == 0 {
		before := map[string]float64{}
		for _, r := range e.Begin.Views["pg_stat_database"] {
			before[r.Text("datname")] = mustNum(r, "xact_commit")
		}
		for _, r := range e.End.Views["pg_stat_database"] {
			name := r.Text("datname")
			if n := mustNum(r, "xact_commit") - before[name]; n >= visitedFrom && name != e.Server.Database {
				weight[name] = n
			}
		}
	}
	busiest := ""
	for _, name := range slices.Sorted(maps.Keys(weight)) {
		if weight[name] > weight[busiest] {
			busiest = name
		}
	}
	return busiest
}
