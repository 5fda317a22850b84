// Package state defines an import's phases and stores its state in the cluster.
package state

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"regexp"
	"strings"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/holdfast-db/holdfast/internal/node/pgimport/conninfo"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/catalog"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/connect"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/pgsql"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/report"
	"github.com/holdfast-db/holdfast/internal/postgres/wal"
)

// Phase is the stored position of an import. Scripts rely on these names.
type Phase string

// The phases. Each can be resumed from its beginning by any primary.
const (
	PhaseNone      Phase = "none"
	PhaseCopying   Phase = "copying"
	PhaseStreaming Phase = "streaming"
	PhaseCopied    Phase = "copied"  // an offline import that waits for its cutover
	PhaseCutover   Phase = "cutover" // the source may be closed, and the target is not open
	PhaseCleanup   Phase = "cleanup" // the target is open
	PhaseDone      Phase = "done"
	PhaseAborting  Phase = "aborting"
	PhaseAborted   Phase = "aborted"
	PhaseFailed    Phase = "failed" // aborted by the agent
)

// Active reports whether the agent has work to do.
func (p Phase) Active() bool {
	return p != PhaseNone && p != PhaseDone && p != PhaseAborted && p != PhaseFailed
}

// Opened reports whether the cutover has happened.
func (p Phase) Opened() bool { return p == PhaseCleanup || p == PhaseDone }

// SourceMayBeClosed reports whether a cutover has begun, or is done.
func (p Phase) SourceMayBeClosed() bool { return p == PhaseCutover || p.Opened() }

// FormatVersion is the version of state, Request and Status.
const FormatVersion = 1

// Spec is what the user asked for.
type Spec struct {
	Source   conninfo.Info `json:"source"`
	Database string        `json:"database"` // in this cluster
	Offline  bool          `json:"offline,omitempty"`
	Jobs     int           `json:"jobs"`

	ExcludeSchemas []string `json:"exclude_schemas,omitempty"`
}

// State is stored in the cluster's postgres database, so it shares the WAL history of the imported rows.
type State struct {
	Version int       `json:"version"`
	ID      string    `json:"id"`
	Cluster string    `json:"cluster"` // a restored copy under another name must not touch the source
	Phase   Phase     `json:"phase"`
	Started time.Time `json:"started"`
	Spec
	// Sealed has the password and the TLS files of Source. Releases before 1.0 left them in Source.
	Sealed *Sealed `json:"sealed,omitempty"`

	Identity    string `json:"identity"` // of the source database
	SourceBytes int64  `json:"source_bytes"`
	// ClosedLimit is the connection limit of the closed source: 1 if there is no other way back in.
	ClosedLimit int `json:"closed_limit,omitempty"`

	Failures  int    `json:"failures,omitempty"` // copies that failed or lost their slot
	Restarted string `json:"restarted,omitempty"`
	Failure   string `json:"failure,omitempty"` // why the agent gave up

	Roles       []string `json:"roles,omitempty"`        // created by this import
	KeptRoles   []string `json:"kept_roles,omitempty"`   // those that an abort could not drop
	Logins      []string `json:"logins,omitempty"`       // the source's roles that may log in with a password
	PlacedOID   uint32   `json:"placed_oid,omitempty"`   // the copy, once it has its final name
	ReplacedOID uint32   `json:"replaced_oid,omitempty"` // the empty database that had that name

	// KeptSalts has, by role, the salts of the cluster's own passwords at the start. See roles.JudgePasswords.
	KeptSalts map[string]string `json:"kept_salts,omitempty"`

	Subscribed  bool `json:"subscribed,omitempty"`
	Unpublished bool `json:"unpublished,omitempty"` // the cutover has dropped the publication

	Baseline catalog.Baseline `json:"baseline,omitempty"`
	Notes    []string         `json:"notes,omitempty"`
	Mismatch []string         `json:"mismatch,omitempty"` // tables that failed the last comparison

	Fence        *Fence    `json:"fence,omitempty"` // stored before the source is closed
	Opened       time.Time `json:"opened,omitzero"`
	CronJobs     []int64   `json:"cron_jobs,omitempty"`      // to activate once the target is open
	IdleCronJobs []int64   `json:"idle_cron_jobs,omitempty"` // only to point at the target
	Forced       bool      `json:"forced,omitempty"`         // finish even if the source cannot be cleaned
	Leftovers    []string  `json:"leftovers,omitempty"`      // statements for the user to run on the source
}

// Sealed is a conninfo.Info that is encrypted under a key outside the data directory.
type Sealed struct {
	Key  string `json:"key"` // its ID
	Data []byte `json:"data"`
}

// Name is that of the slot, publication, subscription, sessions and temporary database.
func (s State) Name() string { return "holdfast_import_" + s.ID }

func (s State) ReplacedName() string { return s.Name() + "_replaced" }

// WaitingPhase is the phase between the copy and the cutover.
func (s State) WaitingPhase() Phase {
	if s.Offline {
		return PhaseCopied
	}
	return PhaseStreaming
}

// Finish enters a final phase and forgets the credentials.
func (s *State) Finish(phase Phase) {
	s.Phase, s.Source.Password, s.Source.Files, s.Sealed, s.Baseline = phase, "", nil, nil, nil
}

// MarkOpen enters the phase cleanup, and records the pg_cron jobs that the cleanup must point at the target.
func (s *State) MarkOpen(activeJobs, idleJobs []int64) {
	s.Phase, s.CronJobs, s.IdleCronJobs, s.Opened = PhaseCleanup, activeJobs, idleJobs, time.Now().UTC().Truncate(time.Second)
	if missing := s.Baseline.Missing(); len(missing) > 0 {
		s.Notes = pgsql.Union(s.Notes, []string{catalog.MissingNote(missing)})
	}
	s.Baseline = nil
}

// AfterAbort returns the state after an abort. It never leads to dropping a database that was opened.
func (s State) AfterAbort(force bool) (State, error) {
	switch {
	case s.Phase == PhaseCleanup && force:
		s.Forced = true
	case s.Phase.Opened():
		return s, report.Refuse("the cutover is done and database %s may have new writes, so nothing was changed; "+
			"`holdfast import status` shows how to go back", s.Database)
	case s.Phase.Active():
		s.Phase, s.Forced, s.Failure = PhaseAborting, s.Forced || force, ""
	case s.Phase == PhaseFailed:
		s.Phase, s.Failure = PhaseAborted, ""
	}
	return s, nil
}

// maxFailures keeps an import that cannot succeed from dumping the source again and again.
const maxFailures = 3

// Restart returns to the phase copying, or aborts after maxFailures attempts.
func (s *State) Restart(reason string) {
	if s.Phase.SourceMayBeClosed() { // the source must be reopened first, or is no longer needed
		return
	}
	s.Phase, s.Restarted, s.Baseline, s.Mismatch, s.Subscribed = PhaseCopying, reason, nil, nil, false
	s.Failures++
	if s.Failures >= maxFailures {
		s.Phase, s.Failure = PhaseAborting, fmt.Sprintf("gave up after %d attempts: %s", s.Failures, reason)
	}
}

// RestartError is an error after which the copy must be made again.
type RestartError struct{ Reason string }

func (e *RestartError) Error() string { return e.Reason }

// PermanentError is an error that another attempt would repeat. It ends the import.
type PermanentError struct{ Reason string }

func (e *PermanentError) Error() string { return e.Reason }

// Fence holds the source database's settings from before it was closed.
type Fence struct {
	ConnectionLimit int    `json:"connection_limit"`
	ReadOnly        string `json:"read_only,omitempty"` // default_transaction_read_only, if the database sets it
}

func (f Fence) ReopenStatements(database string) []string {
	alter := "ALTER DATABASE " + pgsql.Ident(database)
	readOnly := alter + " RESET default_transaction_read_only"
	if f.ReadOnly != "" {
		readOnly = alter + " SET default_transaction_read_only = " + pgsql.Literal(f.ReadOnly)
	}
	return []string{fmt.Sprintf("%s CONNECTION LIMIT %d", alter, f.ConnectionLimit), readOnly}
}

// IsImportName matches what State.Name returns.
var IsImportName = regexp.MustCompile(`^holdfast_import_[a-z2-7]{8}$`).MatchString

func decodeState(document []byte) (s State, err error) {
	err = json.Unmarshal(document, &s)
	if err == nil && s.Version != FormatVersion {
		err = fmt.Errorf("it has format %d: upgrade holdfast on this node", s.Version)
	}
	return s, err
}

// Row security without a policy hides the document from pg_read_all_data.
const createStateSQL = `CREATE SCHEMA holdfast_import;
CREATE TABLE holdfast_import.state (document text NOT NULL, durable_lsn pg_lsn NOT NULL);
ALTER TABLE holdfast_import.state ENABLE ROW LEVEL SECURITY;
INSERT INTO holdfast_import.state VALUES ('{"version": 1, "phase": "none"}', '0/0')`

// Store is the only connection that writes the state. It never reconnects: a write that succeeds
// proves that Postgres has not crashed since the store was opened.
type Store struct {
	turn      chan struct{} // a lock that a context can give up on
	conn      *pgx.Conn
	exists    bool
	cancelled bool // a synchronous wait ended with a warning
	current   atomic.Pointer[State]
	durable   atomic.Uint64 // see relay.Flow.Durable
}

func OpenStore(ctx context.Context, h *connect.Member) (_ *Store, err error) {
	st := &Store{turn: make(chan struct{}, 1)}
	st.current.Store(&State{Version: FormatVersion, Phase: PhaseNone})
	st.conn, err = h.Connect(ctx, "postgres", func(_ *pgconn.PgConn, n *pgconn.Notice) {
		st.cancelled = st.cancelled || n.Routine == "SyncRepWaitForLSN"
	})
	if err != nil {
		return nil, err
	}
	if err := st.load(ctx); err != nil {
		pgsql.Close(st.conn)
		return nil, fmt.Errorf("read the import's state: %w", err)
	}
	return st, nil
}

// Close ends the connection. State and DurableLSN keep their last values.
func (st *Store) Close() { pgsql.Close(st.conn) }

// Read returns the state of the server that c is connected to, in the database postgres.
func Read(ctx context.Context, c *pgx.Conn) (State, error) {
	st := &Store{conn: c}
	st.current.Store(&State{Version: FormatVersion, Phase: PhaseNone})
	err := st.load(ctx)
	return st.State(), err
}

func (st *Store) load(ctx context.Context) error {
	trusted, err := pgsql.Column[bool](ctx, st.conn, `SELECT rolsuper FROM pg_namespace JOIN pg_roles r ON r.oid = nspowner WHERE nspname = 'holdfast_import'`)
	if err != nil || len(trusted) == 0 {
		return err
	}
	if !trusted[0] {
		return errors.New("schema holdfast_import in database postgres does not belong to a superuser: drop it")
	}
	var document, durable string
	if err := st.conn.QueryRow(ctx, "SELECT document, durable_lsn::text FROM holdfast_import.state").Scan(&document, &durable); err != nil {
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
	err := pgx.BeginFunc(ctx, st.conn, func(pgx.Tx) error { return work() })
	if err == nil && st.cancelled {
		err = errors.New("no standby confirmed the commit")
	}
	if err != nil {
		pgsql.Close(st.conn)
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
		if err := pgsql.Exec(ctx, st.conn, strings.Join(append([]string{"SET LOCAL quote_all_identifiers = off"}, statements...), ";\n")); err != nil {
			return err
		}
		_, err = st.conn.Exec(ctx, "UPDATE holdfast_import.state SET document = $1", string(document))
		return err
	}, func() {
		st.exists = true
		st.current.Store(&next)
	})
}

// SetDurable stores a source position. Its commit also makes all earlier commits durable.
func (st *Store) SetDurable(ctx context.Context, lsn wal.LSN) error {
	return st.commit(ctx, func() error {
		return pgsql.Exec(ctx, st.conn, "UPDATE holdfast_import.state SET durable_lsn = "+pgsql.Literal(lsn.String()))
	}, func() { st.durable.Store(uint64(lsn)) })
}

// Claim must precede any action on the state that was read. It waits for an earlier store's last
// commit, and proves that this server is the primary and that the state is durable.
func (st *Store) Claim(ctx context.Context) error {
	if !st.exists {
		return nil
	}
	return st.commit(ctx, func() error {
		if err := pgsql.Exec(ctx, st.conn, "UPDATE holdfast_import.state SET durable_lsn = durable_lsn"); err != nil {
			return err
		}
		return st.load(ctx)
	}, func() {})
}

// Ping notices a restart of Postgres without writing.
func (st *Store) Ping(ctx context.Context) error {
	return st.commit(ctx, func() error { return nil }, func() {})
}
