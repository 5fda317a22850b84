//go:build linux

package pgimport

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/node/pgimport/conninfo"
	"github.com/holdfast-db/holdfast/internal/postgres/localpg"
	"github.com/holdfast-db/holdfast/internal/postgres/wal"
)

// copy makes the first copy from nothing. A snapshot cannot be resumed, so it removes what an
// earlier attempt left.
func (s *session) copy(ctx context.Context) error {
	st := s.store.state()
	s.setStep("removing an earlier copy")
	if err := s.withdraw(ctx); err != nil {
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
	if p.target, err = s.createDatabase(ctx, p.source); err != nil {
		return err
	}
	if err := s.syncRoles(ctx, p); err != nil {
		return err
	}
	if !st.Offline {
		s.setStep("creating the publication")
		if err := publish(ctx, p.source, st.name()); err != nil {
			return fmt.Errorf("create the publication: %w", err)
		}
	}
	s.recovered()
	defer s.watchSource(ctx, nil)()
	err = s.transfer(ctx, p)
	if err != nil && ctx.Err() == nil && !errors.Is(err, errStore) && execAll(ctx, p.source, "SELECT") == nil {
		return &startOver{err.Error()} // it counts as a failure only if neither server went away
	}
	return err
}

func (s *session) createDatabase(ctx context.Context, source *pgx.Conn) (*pgx.Conn, error) {
	d, err := record[database](ctx, source, databaseSQL)
	if err != nil {
		return nil, err
	}
	admin, err := s.host.connect(ctx, "postgres", nil)
	if err != nil {
		return nil, err
	}
	defer closeConn(admin)
	major, err := value[int](ctx, admin, "SELECT "+majorSQL)
	if err != nil {
		return nil, err
	}
	name := s.store.state().name()
	if err := execAll(ctx, admin, d.createSQL(name, major)); err != nil {
		return nil, fmt.Errorf("create the database: %w", err)
	}
	return s.host.connect(ctx, name, nil)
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

// transfer dumps and restores the database, and ends the phase.
func (s *session) transfer(ctx context.Context, p pair) error {
	st := s.store.state()
	in, err := s.host.programs(ctx)
	if err != nil {
		return err
	}
	dir := s.host.scratchDir()
	defer os.RemoveAll(dir) //nolint:errcheck // the next attempt or agent tries again
	if err := makeScratchDir(in, dir); err != nil {
		return fmt.Errorf("create a directory for the dump: %w", err)
	}
	before, err := readSchema(ctx, p.source, st.name())
	if err != nil {
		return err
	}
	start, err := s.dump(ctx, in, dir)
	if err != nil {
		return err
	}
	after, err := readSchema(ctx, p.source, st.name())
	if err != nil {
		return err
	}
	if err := s.syncRoles(ctx, p); err != nil { // the dump may name new ones
		return err
	}
	if err := s.restore(ctx, in, dir); err != nil {
		return err
	}
	if err := execAll(ctx, p.target, "DROP PUBLICATION IF EXISTS "+ident(st.name())); err != nil {
		return err
	}
	restored, err := readSchema(ctx, p.target, st.name())
	if err != nil {
		return err
	}
	if err := s.store.setDurable(ctx, start); err != nil {
		return err
	}
	return s.store.update(ctx, func(st *state) { st.Phase, st.Baseline = st.waitingPhase(), newBaseline(before, after, restored) })
}

func makeScratchDir(in localpg.Install, dir string) error {
	parent, err := os.OpenRoot(filepath.Dir(dir))
	if err != nil {
		return err
	}
	defer parent.Close() //nolint:errcheck // a directory
	name := filepath.Base(dir)
	return errors.Join(parent.RemoveAll(name), parent.Mkdir(name, 0o700), in.Chown(parent, name))
}

// dump returns the position from which the slot continues.
func (s *session) dump(ctx context.Context, in localpg.Install, dir string) (wal.LSN, error) {
	st := s.store.state()
	params := maps.Clone(s.source.params)
	maps.Copy(params, map[string]string{"connect_timeout": "10", "keepalives_idle": "10", "keepalives_interval": "5", "keepalives_count": "4",
		"options": params["options"] + " -c lc_monetary=C -c default_transaction_read_only=off"})
	args := []string{"--dbname", conninfo.Format(params), "--no-password", "--format=directory", "--file=dump", "--jobs", strconv.Itoa(st.Jobs),
		"--compress=1", "--no-sync", "--no-subscriptions", "--quote-all-identifiers"}
	var snap snapshot
	if !st.Offline {
		s.setStep("creating the slot, which waits for the source's open transactions")
		var err error
		if snap, err = s.source.createSlot(ctx, ident(st.name())); err != nil {
			return 0, err
		}
		defer closeConn(snap.conn)
		args = append(args, "--snapshot", snap.name)
	}
	s.setStep("dumping")
	cmd := in.Command(ctx, dir, "pg_dump", args...)
	cmd.Env = append(cmd.Env, "PGPASSWORD="+s.source.password)
	_, err := localpg.Output(cmd)
	return snap.lsn, err
}

func (s *session) restore(ctx context.Context, in localpg.Install, dir string) error {
	st := s.store.state()
	params := s.host.targetParams(st.name())
	// The commit that ends the phase waits for the standbys.
	params["options"] = "-c synchronous_commit=off -c lc_monetary=C -c default_transaction_read_only=off -c statement_timeout=0 -c lock_timeout=0"
	common := []string{"--dbname", conninfo.Format(params), "--no-password", "--jobs", strconv.Itoa(st.Jobs)}
	s.setStep("restoring")
	if _, err := localpg.Output(in.Command(ctx, dir, "pg_restore", append(common, "--exit-on-error", "--no-tablespaces", "dump")...)); err != nil {
		return err
	}
	s.setStep("gathering statistics")
	_, err := localpg.Output(in.Command(ctx, dir, "vacuumdb", append(common, "--analyze-only", "--quiet")...))
	return err
}
