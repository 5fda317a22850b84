package state

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/connect"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/pgsql"
	"github.com/holdfast-db/holdfast/internal/postgres/wal"
)

// Row security without a policy hides the password from pg_read_all_data.
const createStateSQL = `CREATE SCHEMA holdfast_import;
CREATE TABLE holdfast_import.state (document text NOT NULL, durable_lsn pg_lsn NOT NULL);
ALTER TABLE holdfast_import.state ENABLE ROW LEVEL SECURITY;
INSERT INTO holdfast_import.state VALUES ('{"version": 1, "phase": "none"}', '0/0')`

// Store is the only connection that writes the state. It never reconnects: a write that succeeds
// proves that Postgres has not crashed since the store was opened.
type Store struct {
	turn      chan struct{} // a lock that a context can give up on
	Conn      *pgx.Conn
	exists    bool
	cancelled bool // a synchronous wait ended with a warning
	current   atomic.Pointer[State]
	durable   atomic.Uint64 // see relay.Flow.Durable
}

func OpenStore(ctx context.Context, h *connect.Member) (_ *Store, err error) {
	st := &Store{turn: make(chan struct{}, 1)}
	st.current.Store(&State{Version: FormatVersion, Phase: PhaseNone})
	st.Conn, err = h.Connect(ctx, "postgres", func(_ *pgconn.PgConn, n *pgconn.Notice) {
		st.cancelled = st.cancelled || n.Routine == "SyncRepWaitForLSN"
	})
	if err != nil {
		return nil, err
	}
	if err := st.load(ctx); err != nil {
		pgsql.Close(st.Conn)
		return nil, fmt.Errorf("read the import's state: %w", err)
	}
	return st, nil
}

func (st *Store) load(ctx context.Context) error {
	trusted, err := pgsql.Column[bool](ctx, st.Conn, `SELECT rolsuper FROM pg_namespace JOIN pg_roles r ON r.oid = nspowner WHERE nspname = 'holdfast_import'`)
	if err != nil || len(trusted) == 0 {
		return err
	}
	if !trusted[0] {
		return errors.New("schema holdfast_import in database postgres does not belong to a superuser: drop it")
	}
	var document, durable string
	if err := st.Conn.QueryRow(ctx, "SELECT document, durable_lsn::text FROM holdfast_import.state").Scan(&document, &durable); err != nil {
		return err
	}
	s, err := decodeState([]byte(document))
	if err != nil {
		return err
	}
	lsn, err := wal.ParseLSN(durable)
	st.exists = true
	st.current.Store(&s)
	st.durable.Store(uint64(lsn))
	return err
}

func (st *Store) State() State { return *st.current.Load() }

func (st *Store) DurableLSN() wal.LSN { return wal.LSN(st.durable.Load()) }

// ErrStore marks a failed write. Its outcome is unknown, and the store is closed.
var ErrStore = errors.New("cannot save the import's state")

// commit runs work in a transaction and waits for the synchronous standbys.
func (st *Store) commit(ctx context.Context, work func() error, committed func()) error {
	select {
	case st.turn <- struct{}{}:
		defer func() { <-st.turn }()
	case <-ctx.Done():
		return ctx.Err()
	}
	err := pgx.BeginFunc(ctx, st.Conn, func(pgx.Tx) error { return work() })
	if err == nil && st.cancelled {
		err = errors.New("no standby confirmed the commit")
	}
	if err != nil {
		pgsql.Close(st.Conn)
		return fmt.Errorf("%w: %w", ErrStore, err)
	}
	committed()
	return nil
}

// Update changes the state and runs statements in the same transaction.
func (st *Store) Update(ctx context.Context, change func(*State), statements ...string) error {
	var next State
	return st.commit(ctx, func() error {
		next = st.State()
		change(&next)
		document, err := json.Marshal(next)
		if err != nil {
			return err
		}
		if !st.exists {
			statements = append(statements, createStateSQL)
		}
		// With quoting on, Postgres would store a search_path in another spelling than the source's.
		if err := pgsql.Exec(ctx, st.Conn, strings.Join(append([]string{"SET LOCAL quote_all_identifiers = off"}, statements...), ";\n")); err != nil {
			return err
		}
		_, err = st.Conn.Exec(ctx, "UPDATE holdfast_import.state SET document = $1", string(document))
		return err
	}, func() {
		st.exists = true
		st.current.Store(&next)
	})
}

// SetDurable stores a source position. Its commit also makes all earlier commits durable.
func (st *Store) SetDurable(ctx context.Context, lsn wal.LSN) error {
	return st.commit(ctx, func() error {
		return pgsql.Exec(ctx, st.Conn, "UPDATE holdfast_import.state SET durable_lsn = "+pgsql.Literal(lsn.String()))
	}, func() { st.durable.Store(uint64(lsn)) })
}

// Claim must precede any action on the state that was read. It waits for an earlier store's last
// commit, and proves that this server is the primary and that the state is durable.
func (st *Store) Claim(ctx context.Context) error {
	if !st.exists {
		return nil
	}
	return st.commit(ctx, func() error {
		if err := pgsql.Exec(ctx, st.Conn, "UPDATE holdfast_import.state SET durable_lsn = durable_lsn"); err != nil {
			return err
		}
		return st.load(ctx)
	}, func() {})
}

// Ping notices a restart of Postgres without writing.
func (st *Store) Ping(ctx context.Context) error {
	return st.commit(ctx, func() error { return nil }, func() {})
}
