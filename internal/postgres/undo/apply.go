package undo

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/holdfast-db/holdfast/internal/postgres/pgsession"
	"github.com/holdfast-db/holdfast/internal/postgres/unprivileged"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

const (
	// lockTimeout is below PostgreSQL's default deadlock_timeout, so the undo gives way first.
	lockTimeout = "500ms"
	// retryFor is how long Apply goes on trying to get its locks.
	retryFor = 30 * time.Second
)

// errMoved means that the application has changed a row between the plan and the write.
var errMoved = errors.New("a row changed during the undo")

// Check compares the difference with the primary's rows, and locks nothing. If review is not nil, it gets the undo as SQL.
func (u *Undo) Check(ctx context.Context, review io.Writer) (Plan, error) {
	u.sources.Progress("looking for conflicts")
	tx, err := u.live.writer.BeginTx(ctx, pgx.TxOptions{IsoLevel: pgx.RepeatableRead})
	if err != nil {
		return Plan{}, fmt.Errorf("begin a transaction: %w", err)
	}
	defer tx.Rollback(ctx) //nolint:errcheck // it has only temporary tables
	plan, err := u.makePlan(ctx, tx, false)
	if err != nil || review == nil {
		return plan, err
	}
	return plan, u.writeReview(ctx, tx, plan, review)
}

func (u *Undo) makePlan(ctx context.Context, tx pgx.Tx, locks bool) (Plan, error) {
	for _, m := range u.merges {
		statements := []string{m.planSQL(), m.nextSQL()}
		if locks {
			statements = slices.Insert(statements, 0, m.lockSQL())
		}
		if _, err := tx.Exec(ctx, strings.Join(statements, ";\n")); err != nil {
			return Plan{}, fmt.Errorf("compare %s with its present rows: %w", m.table.Name, err)
		}
	}
	if err := u.markConflicts(ctx, tx, locks); err != nil {
		return Plan{}, err
	}
	plan := u.plan
	plan.Tables, plan.Blocks = append([]TableChange{}, u.recreated...), slices.Clone(u.blocks)
	for _, m := range u.merges {
		conflicts, err := m.count(ctx, tx)
		if err == nil {
			m.reinserts, err = m.needsReinserts(ctx, tx)
		}
		if err != nil {
			return Plan{}, fmt.Errorf("count the rows of %s: %w", m.table.Name, err)
		}
		if m.change.Changes() || m.change.Conflicts > 0 {
			plan.Tables, plan.Conflicts = append(plan.Tables, m.change), append(plan.Conflicts, conflicts...)
		}
		if m.change.Changes() && (m.reinserts || m.needsTableLock()) {
			plan.Blocks = append(plan.Blocks, m.table.Name)
		}
	}
	for _, r := range u.repairs {
		change := TableChange{Table: r.table.Name, Refill: r.rows}
		for _, c := range r.columns {
			change.DroppedColumns = append(change.DroppedColumns, c.Name)
		}
		if change.Changes() {
			plan.Tables = append(plan.Tables, change)
		}
	}
	slices.SortStableFunc(plan.Tables, func(a, b TableChange) int { return cmp.Compare(a.Table, b.Table) })
	slices.Sort(plan.Blocks)
	plan.Blocks = slices.Compact(plan.Blocks)
	plan.Complete = plan.ConflictCount() == 0 && len(plan.NotUndone)+len(plan.LeftOut) == 0
	return plan, nil
}

// needsTableLock is true for triggers, which must be disabled, and for deferrable constraints, whose
// check would miss a row that is not committed yet.
func (m *merge) needsTableLock() bool {
	return len(m.details.Triggers) > 0 || slices.ContainsFunc(m.details.Uniques, func(u unique) bool { return u.Deferrable })
}

// Apply checks again under locks, and commits the undo in one transaction. It does not wait long for
// a lock, and starts over instead. With a Refusal, the plan says why, and nothing has changed.
func (u *Undo) Apply(ctx context.Context) (Plan, error) {
	for deadline := time.Now().Add(retryFor); ; wait.Sleep(ctx, 200*time.Millisecond) {
		u.sources.Progress("applying the undo")
		plan, err := u.attempt(ctx)
		const lockNotAvailable, deadlock, serialization = "55P03", "40P01", "40001"
		isTransient := errors.Is(err, errMoved) || slices.Contains([]string{lockNotAvailable, deadlock, serialization}, pgsession.SQLState(err))
		failed, _ := errors.AsType[*pgconn.PgError](err)
		switch {
		case isTransient && time.Now().Before(deadline):
		case isTransient:
			return plan, refuse("nothing was changed, because other sessions kept their locks for %s (%v): end those sessions, and run the command again", retryFor, err)
		case failed != nil && strings.HasPrefix(failed.Code, "23"): // an integrity constraint
			return plan, refuse("nothing was changed, because a constraint would break: %s. %s", failed.Message, failed.Detail)
		default:
			return plan, err
		}
	}
}

func (u *Undo) attempt(ctx context.Context) (plan Plan, err error) {
	tx, err := u.live.writer.Begin(ctx)
	if err != nil {
		return plan, fmt.Errorf("begin a transaction: %w", err)
	}
	defer tx.Rollback(ctx) //nolint:errcheck // after a failure, the server rolls back anyway
	if err := u.lockTables(ctx, tx); err != nil {
		return plan, err
	}
	if plan, err = u.makePlan(ctx, tx, true); err != nil {
		return plan, err
	}
	if err := plan.Obstacle(u.request); err != nil || !plan.Changes() {
		return plan, err
	}
	parts := slices.Clone(u.parts)
	for _, m := range u.merges {
		if err := u.write(ctx, tx, m); err != nil {
			return plan, fmt.Errorf("change the rows of %s: %w", m.table.Name, err)
		}
		if m.change.Conflicts == 0 && !m.narrowed || m.key == nil && m.change.Changes() {
			parts = append(parts, rowsPart(m.table.OID))
		} else { // with a key, the rest can follow later
			parts = append(parts, someRowsPart(m.table.OID))
		}
	}
	for _, s := range u.steps {
		if err := u.run(ctx, tx, s); err != nil {
			return plan, fmt.Errorf("bring back what was dropped: %w", err)
		}
	}
	var xid uint64
	if _, err := tx.Exec(ctx, strings.Join(markerSQL(u.xids, parts), ";\n")); err != nil {
		return plan, fmt.Errorf("record the undo: %w", err)
	}
	if err := tx.QueryRow(ctx, "SELECT pg_catalog.txid_current()").Scan(&xid); err != nil {
		return plan, fmt.Errorf("read the undo's transaction ID: %w", err)
	}
	if err := tx.Commit(context.WithoutCancel(ctx)); err != nil { // the server may be waiting for a standby
		return plan, fmt.Errorf("%w: %v", ErrUnknownOutcome, err)
	}
	plan.UndoXID = uint32(xid)
	return plan, nil
}

// ErrUnknownOutcome means that the commit was sent.
var ErrUnknownOutcome = errors.New("the undo may or may not have committed, and it is safe to run the command again")

// lockTables also makes sure that the tables are still those of the plan.
func (u *Undo) lockTables(ctx context.Context, tx pgx.Tx) error {
	if _, err := tx.Exec(ctx, "SET LOCAL lock_timeout = '"+lockTimeout+"'"); err != nil {
		return fmt.Errorf("limit the wait for locks: %w", err)
	}
	for _, m := range u.merges {
		mode := "ROW EXCLUSIVE"
		if m.needsTableLock() || m.reinserts {
			mode = "EXCLUSIVE"
		}
		if _, err := tx.Exec(ctx, "LOCK TABLE "+m.table.only()+" IN "+mode+" MODE"); err != nil {
			return fmt.Errorf("lock %s: %w", m.table.Name, err)
		}
		now, err := readDetails(ctx, u.live.admin, m.table.OID)
		if err != nil {
			return err
		}
		var oid uint32
		if err := tx.QueryRow(ctx, "SELECT $1::pg_catalog.text::pg_catalog.regclass::pg_catalog.oid", m.table.Name).Scan(&oid); err != nil {
			return fmt.Errorf("look up %s: %w", m.table.Name, err)
		}
		if oid != m.table.OID || fmt.Sprint(now) != fmt.Sprint(m.details) {
			return refuse("nothing was changed, because %s was altered meanwhile: run the command again", m.table.Name)
		}
	}
	return nil
}

func (u *Undo) write(ctx context.Context, tx pgx.Tx, m *merge) error {
	if !m.change.Changes() {
		return nil
	}
	alterTriggers := func(action func(trigger) string) error {
		for _, t := range m.details.Triggers {
			table := u.live.catalog[t.Table]
			if err := u.run(ctx, tx, table.step("ALTER TABLE ONLY "+table.Name+" "+action(t)+" TRIGGER "+t.Name)); err != nil {
				return err
			}
		}
		return nil
	}
	if m.reinserts { // a waiting UPDATE would find its row deleted
		if _, err := tx.Exec(ctx, "LOCK TABLE "+m.table.only()+" IN EXCLUSIVE MODE"); err != nil {
			return err
		}
	}
	if err := alterTriggers(func(trigger) string { return "DISABLE" }); err != nil {
		return err
	}
	for _, s := range m.statements() {
		tag, err := tx.Exec(ctx, s.sql)
		if err != nil {
			return err
		}
		if tag.RowsAffected() != s.rows {
			return errMoved
		}
	}
	return alterTriggers(func(t trigger) string { return "ENABLE " + t.Mode })
}

const reviewHead = `-- The undo of %s, for review. It leaves out the rows that are in conflict.
-- Apply it with holdfast undo, which checks the rows and constraints again under locks.
-- This script does not, so it ends with ROLLBACK.

BEGIN;
SET LOCAL session_replication_role = replica;
SET LOCAL DateStyle = ISO;
SET LOCAL IntervalStyle = postgres;

`

func (u *Undo) writeReview(ctx context.Context, tx pgx.Tx, plan Plan, w io.Writer) error {
	fmt.Fprintf(w, reviewHead, plan.Subject()) // the last write returns the error
	var steps []step
	for _, m := range u.merges {
		steps = append(steps, step{review: m.reviewSQL()})
	}
	for _, s := range append(steps, u.steps...) {
		var err error
		switch {
		case s.review != "":
			var line string
			rows, _ := tx.Query(ctx, s.review) // ForEachRow returns the error
			_, err = pgx.ForEachRow(rows, []any{&line}, func() error {
				_, err := fmt.Fprintln(w, line)
				return err
			})
		case s.target != "":
			fmt.Fprintf(w, "COPY %s FROM STDIN;\n", s.target)
			_, err = u.copies[before].reader.PgConn().CopyTo(ctx, w, "COPY ("+s.sql+") TO STDOUT")
			fmt.Fprintln(w, `\.`)
		case !strings.Contains(s.sql, " TO "+unprivileged.Role):
			fmt.Fprintln(w, strings.TrimRight(s.sql, ";\n")+";")
		}
		if err != nil {
			return fmt.Errorf("write the SQL: %w", err)
		}
	}
	_, err := fmt.Fprintln(w, "\nROLLBACK;")
	return err
}
