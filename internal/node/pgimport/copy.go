//go:build linux

package pgimport

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/postgres/wal"
)

// copy makes the first copy from nothing. A snapshot cannot be resumed, so it removes what an
// earlier attempt left.
func (a *attempt) copy(ctx context.Context) error {
	s := a.session
	st := s.store.state()
	s.setStep("removing an earlier copy")
	if err := dropCopy(ctx, s); err != nil {
		return err
	}
	var p pair
	defer func() { p.close() }()
	var err error
	if p.source, err = s.source.connect(ctx); err != nil {
		return err
	}
	if err := releaseSource(ctx, p.source, st); err != nil {
		return err
	}
	s.setStep("creating the database and the roles")
	if err := createDatabase(ctx, p.source, s.host.local(), st.name()); isPermanent(err) {
		return &giveUp{err.Error()}
	} else if err != nil {
		return err
	}
	// The copy runs under its final name, on which extensions and functions may depend.
	if err := placeDatabase(ctx, s); err != nil {
		return err
	}
	if p.target, err = s.host.connect(ctx, st.Database, nil); err != nil {
		return err
	}
	t := &transfer{Spec: st.Spec, pair: p, source: s.source, target: s.host.local(), dir: s.host.scratchDir(), publication: st.name(), setStep: s.setStep,
		prepare: func(ctx context.Context) error { return a.preparer.prepare(ctx, p) }}
	if err := a.fill(ctx, t); err != nil {
		return t.afterFailure(ctx, err)
	}
	return nil
}

func createDatabase(ctx context.Context, source *pgx.Conn, target server, name string) error {
	d, err := record[database](ctx, source, databaseSQL)
	if err != nil {
		return err
	}
	admin, err := target.connect(ctx, "postgres", nil)
	if err != nil {
		return err
	}
	defer closeConn(admin)
	if err := execAll(ctx, admin, d.createSQL(name, target.major)); err != nil {
		return fmt.Errorf("create the database: %w", err)
	}
	return nil
}

// publish lists the tables, because FOR ALL TABLES needs a superuser and would include keyless ones.
func publish(ctx context.Context, c *pgx.Conn, name string) error {
	tables, err := listTables(ctx, c, name)
	if err != nil {
		return err
	}
	routes, err := routeTables(ctx, c, tables)
	if err != nil {
		return err
	}
	statements := []string{"CREATE PUBLICATION " + ident(name)}
	for batch := range slices.Chunk(tableNames(routes[replicated]), 100) { // few locks at a time
		statements = append(statements, "ALTER PUBLICATION "+ident(name)+" ADD TABLE ONLY "+strings.Join(batch, ", ONLY "))
	}
	return execAll(ctx, c, statements...)
}

// snapshot shows exactly the transactions that commit before lsn. It lasts while conn stays idle.
type snapshot struct {
	conn *pgx.Conn
	name string
	lsn  wal.LSN
}

// createSlot waits for the source's running transactions.
func (s *source) createSlot(ctx context.Context, nameAndOptions string) (snap snapshot, err error) {
	if snap.conn, err = s.connectReplication(ctx); err != nil {
		return snap, err
	}
	results, err := snap.conn.PgConn().Exec(ctx, "CREATE_REPLICATION_SLOT "+nameAndOptions+" LOGICAL pgoutput EXPORT_SNAPSHOT").ReadAll()
	if err == nil {
		row := results[0].Rows[0]
		snap.name = string(row[2])
		snap.lsn, err = wal.ParseLSN(string(row[1]))
	}
	if err != nil {
		closeConn(snap.conn)
		return snap, fmt.Errorf("create a replication slot: %w", err)
	}
	return snap, nil
}

// fill runs the transfer, and ends the phase.
func (a *attempt) fill(ctx context.Context, t *transfer) (err error) {
	s := a.session
	st := s.store.state()
	if t.in, err = s.host.programs(ctx); err != nil {
		return err
	}
	defer os.RemoveAll(t.dir) //nolint:errcheck // the next attempt or agent tries again
	if err := makeScratchDir(t.in, t.dir); err != nil {
		return fmt.Errorf("create a directory for the dump: %w", err)
	}
	if err := t.readSourceSchema(ctx); err != nil {
		return err
	}
	var snap snapshot
	if !st.Offline {
		s.setStep("creating the publication")
		if err := publish(ctx, t.pair.source, st.name()); err != nil {
			return fmt.Errorf("create the publication: %w", err)
		}
		s.setStep("creating the slot, which waits for the source's open transactions")
		if snap, err = s.source.createSlot(ctx, ident(st.name())); err != nil {
			return err
		}
	}
	s.recovered()
	defer a.monitor.watch(ctx, nil)()
	o, err := t.run(ctx, snap)
	if err != nil {
		return err
	}
	s.setStep("gathering statistics")
	failed, err := analyze(ctx, t.pair.target, t.target, t.Spec)
	if err != nil {
		return err
	}
	if err := s.store.setDurable(ctx, snap.lsn); err != nil {
		return err
	}
	r := Report{Notes: o.notes}
	r.note("ANALYZE failed for these tables; run it after the cutover", failed)
	return s.store.update(ctx, func(st *state) {
		st.Phase, st.Baseline, st.Notes = st.waitingPhase(), o.baseline, union(st.Notes, r.Notes)
	})
}

// afterFailure decides whether another attempt could succeed.
func (t *transfer) afterFailure(ctx context.Context, err error) error {
	if ctx.Err() != nil || errors.Is(err, errStore) || execAll(ctx, t.pair.source, "SELECT") != nil || execAll(ctx, t.pair.target, "SELECT") != nil {
		return err // a server went away, which does not count as a failure
	}
	now, readErr := readSchema(ctx, t.pair.source, t.publication)
	switch {
	case readErr == nil && maps.Equal(now, t.before) && isPermanent(err):
		o := t.explain(ctx, err)
		return &giveUp{o.Problem + ". Fix: " + o.Fix}
	case t.began:
		return &startOver{err.Error()}
	}
	return err // nothing was read yet, so the source is not burdened
}
