package usage

import (
	"context"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/postgres"
)

const (
	// minDead keeps small tables from raising the alarm, and idle databases from being opened.
	minDead = 100_000
	// vacuumPatience is the time that autovacuum gets after a bulk change.
	vacuumPatience = time.Hour
	vacuumTimeout  = 3 * time.Second
)

// database is what the last look at its tables found.
type database struct {
	changes  int64 // rows updated and deleted until then
	lookedAt time.Time
	since    time.Time // when a table was first overdue
	text     string
	never    bool // autovacuum is off for that table
}

const tablesSQL = `SELECT c.oid::regclass::text, pg_stat_get_dead_tuples(c.oid), greatest(pg_stat_get_live_tuples(c.oid), c.reltuples)::float8,
	coalesce((SELECT option_value FROM pg_options_to_table(reloptions) WHERE option_name = 'autovacuum_vacuum_threshold'), current_setting('autovacuum_vacuum_threshold'))::float8,
	coalesce((SELECT option_value FROM pg_options_to_table(reloptions) WHERE option_name = 'autovacuum_vacuum_scale_factor'), current_setting('autovacuum_vacuum_scale_factor'))::float8,
	current_setting('autovacuum')::bool AND coalesce((SELECT option_value FROM pg_options_to_table(reloptions) WHERE option_name = 'autovacuum_enabled')::bool, true)
	FROM pg_class c WHERE relkind IN ('r', 'm') AND relpersistence <> 't' AND pg_stat_get_dead_tuples(c.oid) >= $1 ORDER BY 2 DESC LIMIT 20`

// checkVacuum returns the text of the alarm. It opens at most one database, and only one in which
// enough rows have changed, or which has an overdue table.
func (w *Watch) checkVacuum(ctx context.Context, conn *pgx.Conn, names []string, changes []int64) (text string) {
	known, next := map[string]*database{}, -1
	for i, name := range names {
		d := w.databases[name]
		if d == nil {
			d = &database{}
		}
		known[name] = d
		due := changes[i]-d.changes >= minDead/10 || changes[i] < d.changes || d.text != ""
		if due && time.Since(d.lookedAt) >= interval-time.Second && (next < 0 || d.lookedAt.Before(known[names[next]].lookedAt)) {
			next = i
		}
	}
	w.databases = known
	if next >= 0 {
		d := known[names[next]]
		d.lookedAt = time.Now()
		if w.look(ctx, conn, names[next], d) == nil { // otherwise it is tried again
			d.changes = changes[next]
		}
	}
	for _, name := range names {
		if d := known[name]; d.text != "" && (d.never || time.Since(d.since) >= vacuumPatience) {
			return d.text
		}
	}
	return ""
}

func (w *Watch) look(ctx context.Context, like *pgx.Conn, name string, d *database) error {
	ctx, cancel := context.WithTimeout(ctx, vacuumTimeout)
	defer cancel()
	conn, err := w.Connect(ctx, like, name)
	if err != nil {
		return err
	}
	defer func() { _ = conn.Close(ctx) }()
	rows, _ := conn.Query(ctx, tablesSQL, minDead)
	tables, err := pgx.CollectRows(rows, pgx.RowToStructByPos[struct {
		Name               string
		Dead               int64
		Live, Base, Factor float64
		Automatic          bool
	}])
	if err != nil {
		return err
	}
	was := d.text
	d.text, d.never = "", false
	for _, t := range tables {
		if !postgres.VacuumOverdue(float64(t.Dead), t.Live, t.Base, t.Factor) || d.text != "" && (d.never || t.Automatic) {
			continue
		}
		d.text, d.never = fmt.Sprintf("table %s in database %s has %d dead and %.0f live rows", t.Name, pgx.Identifier{name}.Sanitize(), t.Dead, t.Live), !t.Automatic
		if d.never {
			d.text += ", and autovacuum is off for it"
		}
	}
	if was == "" {
		d.since = time.Now()
	}
	return nil
}
