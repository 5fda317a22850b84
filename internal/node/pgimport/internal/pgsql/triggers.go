package pgsql

import (
	"context"
	"slices"

	"github.com/jackc/pgx/v5"
)

// This file keeps the user's code from running on the target before the cutover.

// alwaysEnabledSQL lists what fires although session_replication_role is replica: event triggers, and
// the triggers and rules of table $1. Each row has the statements that disable and enable one.
const alwaysEnabledSQL = `SELECT format(template, 'DISABLE') AS off, ` +
	`format(template, CASE mode WHEN 'A' THEN 'ENABLE ALWAYS' ELSE 'ENABLE REPLICA' END) AS on FROM (
	SELECT 'ALTER EVENT TRIGGER ' || replace(quote_ident(evtname), '%', '%%') || ' %s', evtenabled, 1 FROM pg_event_trigger
	UNION ALL SELECT 'ALTER TABLE ONLY ' || replace($1, '%', '%%') || ' %s TRIGGER ' || replace(quote_ident(tgname), '%', '%%'), tgenabled, 2
		FROM pg_trigger WHERE tgrelid = to_regclass(nullif($1, ''))
	UNION ALL SELECT 'ALTER TABLE ONLY ' || replace($1, '%', '%%') || ' %s RULE ' || replace(quote_ident(rulename), '%', '%%'), ev_enabled, 2
		FROM pg_rewrite WHERE ev_class = to_regclass(nullif($1, ''))
) o (template, mode, rank) WHERE mode IN ('A', 'R') ORDER BY rank`

// WithoutTriggers runs work in a transaction in which no event trigger fires, nor anything on the named
// table. No other session sees them disabled.
func WithoutTriggers(ctx context.Context, target *pgx.Conn, table string, work func() error) error {
	return pgx.BeginFunc(ctx, target, func(pgx.Tx) error {
		switches, err := Records[struct{ Off, On string }](ctx, target, alwaysEnabledSQL, table)
		if err != nil {
			return err
		}
		var off, on []string
		for _, s := range switches {
			off, on = append(off, s.Off), append(on, s.On)
		}
		if err := Exec(ctx, target, off...); err != nil {
			return err
		}
		if err := work(); err != nil {
			return err
		}
		slices.Reverse(on) // event triggers last, or they would see the ALTER TABLE
		return Exec(ctx, target, on...)
	})
}

// ExecWithoutTriggers runs each statement in a transaction of its own.
func ExecWithoutTriggers(ctx context.Context, target *pgx.Conn, statements ...string) error {
	for _, sql := range statements {
		if err := WithoutTriggers(ctx, target, "", func() error { return Exec(ctx, target, sql) }); err != nil {
			return err
		}
	}
	return nil
}
