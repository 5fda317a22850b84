// Package follow keeps the copy current with logical replication, and measures its lag.
package follow

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/holdfast-db/holdfast/internal/node/pgimport/conninfo"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/catalog"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/connect"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/pgsql"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/relay"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/session"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/state"
	"github.com/holdfast-db/holdfast/internal/postgres/pgsession"
	"github.com/holdfast-db/holdfast/internal/postgres/wal"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// Start starts the relay and the subscription. Its goroutines join background and run until ctx ends.
// They call end if the slot or the state's connection is lost. An offline import has no relay, and only watches that connection.
func Start(ctx context.Context, s *session.Session, background *sync.WaitGroup, end context.CancelCauseFunc) (rel *relay.Relay, _ error) {
	if !s.Store.State().Offline {
		l, err := listen(ctx, s)
		if err != nil {
			return nil, fmt.Errorf("listen for the subscription: %w", err)
		}
		rel = relay.New(relay.Options{Backoff: connect.Backoff, Trusts: s.Member.IsBackend, Durable: s.Store.DurableLSN(),
			Explain: func(err error) error { return explainFailure(s, err) },
			Dial: func(ctx context.Context, encoding string) (*pgconn.PgConn, error) {
				c, err := dialSlot(ctx, s, encoding)
				if _, lost := errors.AsType[*state.RestartError](err); lost {
					end(err)
				}
				return c, err
			}})
		background.Go(func() { rel.Serve(ctx, l) })
		s.SetStep("subscribing")
		if err := subscribe(ctx, s); err != nil {
			return nil, errors.Join(context.Cause(ctx), fmt.Errorf("subscribe: %w", err))
		}
	}
	background.Go(func() { end(confirm(ctx, s, rel)) })
	return rel, nil
}

const confirmInterval = 500 * time.Millisecond

// confirm lets the source discard a change only once the standbys have it. rel may be nil.
func confirm(ctx context.Context, s *session.Session, rel *relay.Relay) error {
	for wait.Sleep(ctx, confirmInterval) {
		var applied wal.LSN
		if rel != nil {
			applied = rel.Status().Applied
		}
		if applied <= s.Store.DurableLSN() { // nothing new, or no relay
			if err := s.Store.Ping(ctx); err != nil {
				return err
			}
			continue
		}
		if err := s.Store.SetDurable(ctx, applied); err != nil {
			return err
		}
		rel.Confirm(applied)
	}
	return nil
}

// relayPort only names the socket. No server can use it, because it is privileged.
const relayPort = "1"

func listen(ctx context.Context, s *session.Session) (*net.UnixListener, error) {
	in, err := s.Member.Programs(ctx)
	if err != nil {
		return nil, err
	}
	run, err := os.OpenRoot(s.Member.RunDir)
	if err != nil {
		return nil, err
	}
	defer run.Close() //nolint:errcheck // a directory
	const name = ".s.PGSQL." + relayPort
	_ = run.Remove(name)
	l, err := net.ListenUnix("unix", &net.UnixAddr{Name: filepath.Join(s.Member.RunDir, name)})
	if err != nil {
		return nil, err
	}
	if err := in.Chown(run, name); err != nil {
		return nil, errors.Join(err, l.Close())
	}
	return l, nil
}

// subscribe points the subscription at this member's relay, and creates it if it is missing.
func subscribe(ctx context.Context, s *session.Session) error {
	st := s.Store.State()
	c, err := s.Member.Connect(ctx, st.Database, nil)
	if pgsession.SQLState(err) == "3D000" {
		return &state.RestartError{Reason: "the copy was dropped"}
	} else if err != nil {
		return err
	}
	defer pgsql.Close(c)
	name := pgsql.Ident(st.Name())
	address := conninfo.Format(map[string]string{"host": s.Member.RunDir, "port": relayPort, "user": connect.Superuser, "dbname": "source"})
	current, err := pgsql.Value[string](ctx, c, "SELECT subconninfo FROM pg_subscription WHERE subname = $1", st.Name())
	switch missing := errors.Is(err, pgx.ErrNoRows); {
	case missing && st.Subscribed: // its position is gone, and the slot would repeat transactions
		return &state.RestartError{Reason: "the subscription was dropped"}
	case missing:
		err = createSubscription(ctx, c, name, address)
	case err == nil && current != address:
		err = pgsql.ExecWithoutTriggers(ctx, c, "ALTER SUBSCRIPTION "+name+" CONNECTION "+pgsql.Literal(address))
	}
	if err == nil && !st.Subscribed {
		err = s.Store.Update(ctx, func(st *state.State) { st.Subscribed = true })
	}
	if err != nil {
		return err
	}
	return pgsql.ExecWithoutTriggers(ctx, c, "ALTER SUBSCRIPTION "+name+" ENABLE")
}

func createSubscription(ctx context.Context, c *pgx.Conn, name, address string) error {
	major, err := pgsql.Value[int](ctx, c, "SELECT "+pgsql.MajorSQL)
	if err != nil {
		return err
	}
	// The relay withholds confirmation until a later commit is synchronous, so these need not wait.
	options := "create_slot = false, copy_data = false, synchronous_commit = off, enabled = false"
	if major >= 14 {
		options += ", streaming = off" // the relay needs whole transactions in commit order
	}
	if major >= 16 {
		options += ", run_as_owner = true" // row-level security must not apply
	}
	return pgsql.ExecWithoutTriggers(ctx, c, "CREATE SUBSCRIPTION "+name+" CONNECTION "+pgsql.Literal(address)+" PUBLICATION "+name+" WITH ("+options+")")
}

type slot struct {
	Confirmed string
	Lost      bool
	ActivePID int
}

// dialSlot connects for the subscription, if the slot still has every change that the target lacks.
func dialSlot(ctx context.Context, s *session.Session, encoding string) (*pgconn.PgConn, error) {
	c, err := s.Source.ConnectReplication(ctx)
	if err != nil {
		return nil, err
	}
	err = checkSlot(ctx, s, c)
	if err == nil && encoding != "" {
		err = pgsql.Exec(ctx, c, "SET client_encoding = "+pgsql.Literal(encoding))
	}
	if err != nil {
		pgsql.Close(c)
		return nil, err
	}
	return c.PgConn(), nil
}

func checkSlot(ctx context.Context, s *session.Session, c *pgx.Conn) error {
	for {
		sl, err := pgsql.Record[slot](ctx, c, `SELECT confirmed_flush_lsn AS confirmed, active_pid AS activepid,
			restart_lsn IS NULL OR to_json(s) ->> 'wal_status' = 'lost' AS lost FROM pg_replication_slots s WHERE slot_name = $1`, s.Store.State().Name())
		switch {
		case errors.Is(err, pgx.ErrNoRows):
			return &state.RestartError{Reason: "the source no longer has the replication slot, perhaps after a failover"}
		case err != nil:
			return err
		case sl.Lost:
			return &state.RestartError{Reason: "the source has removed WAL that the slot needed; raise its max_slot_wal_keep_size"}
		case sl.ActivePID != 0: // a connection of an earlier primary or worker
			if err := pgsql.Exec(ctx, c, "SELECT pg_terminate_backend("+strconv.Itoa(sl.ActivePID)+")"); err != nil {
				return err
			}
			wait.Sleep(ctx, 200*time.Millisecond)
			continue
		}
		confirmed, err := wal.ParseLSN(sl.Confirmed)
		if durable := s.Store.DurableLSN(); err == nil && !relay.Resumable(confirmed, durable) {
			err = &state.RestartError{Reason: fmt.Sprintf("the slot is at %s, but this cluster holds changes only up to %s", confirmed, durable)}
		}
		return err
	}
}

// ApplyError is the reason for which the apply worker exited.
type ApplyError struct{ Text string }

func (e *ApplyError) Error() string { return e.Text }

// explainFailure looks up a worker's error in the server log, the only place where Postgres reports it.
func explainFailure(s *session.Session, err error) error {
	if worker, ok := errors.AsType[*relay.WorkerError](err); ok {
		text := lastError(readTail(s.Member.ServerLog), worker.PID)
		if text == "" {
			text = fmt.Sprintf("%v: see %s on %s", worker, s.Member.ServerLog, s.Member.Self)
		}
		err = &ApplyError{text}
	}
	s.Log.Warn("import replication stopped", "error", err)
	return err
}

func readTail(path string) string {
	const size = 256 << 10
	f, err := os.Open(path)
	if err != nil {
		return ""
	}
	defer f.Close()
	_, _ = f.Seek(-size, io.SeekEnd) // a smaller file is read whole
	tail, _ := io.ReadAll(io.LimitReader(f, 2*size))
	return string(tail)
}

// lastError needs the PID in log_line_prefix. It leaves out the details, which quote rows.
func lastError(log string, pid int) (text string) {
	line := regexp.MustCompile(`\b` + strconv.Itoa(pid) + `\b.*?\b(?:ERROR|FATAL):  (.*)`)
	for l := range strings.Lines(log) {
		if m := line.FindStringSubmatch(l); m != nil {
			text = m[1]
		}
	}
	return text
}

// CatchUpTimeout bounds the wait for replication while the source takes writes.
const CatchUpTimeout = time.Minute

// CatchUp waits until the target has every transaction that the source has committed so far.
func CatchUp(ctx context.Context, source *pgx.Conn, rel *relay.Relay) error {
	// The commit flushes earlier asynchronous commits, and gives an idle source something to send.
	lsn, err := pgsql.QueryLSN(ctx, source, "pg_logical_emit_message(true, 'holdfast', ''::text)")
	if err != nil {
		return err
	}
	return rel.Await(ctx, lsn)
}

// Publish lists the tables, because FOR ALL TABLES needs a superuser and would include keyless ones.
func Publish(ctx context.Context, c *pgx.Conn, name string) error {
	tables, err := catalog.ListTables(ctx, c, name)
	if err != nil {
		return err
	}
	routes, err := catalog.RouteTables(ctx, c, tables)
	if err != nil {
		return err
	}
	statements := []string{"CREATE PUBLICATION " + pgsql.Ident(name)}
	for batch := range slices.Chunk(catalog.TableNames(routes[catalog.Replicated]), 100) { // few locks at a time
		statements = append(statements, "ALTER PUBLICATION "+pgsql.Ident(name)+" ADD TABLE ONLY "+strings.Join(batch, ", ONLY "))
	}
	return pgsql.Exec(ctx, c, statements...)
}

// SplitTables separates the tables that the subscription keeps current from all others.
func SplitTables(ctx context.Context, p connect.Pair, name string) (streamed, others []catalog.Table, err error) {
	tables, err := catalog.ListTables(ctx, p.Source, name)
	if err != nil {
		return nil, nil, err
	}
	subscribed, err := pgsql.Column[string](ctx, p.Target, `SELECT `+catalog.RelationNameSQL+` FROM `+
		catalog.UserRelationsSQL+` JOIN pg_subscription_rel ON srrelid = c.oid
		JOIN pg_subscription s ON s.oid = srsubid WHERE subname = $1 AND srsubstate = 'r'`, name)
	slices.Sort(subscribed)
	for _, t := range tables {
		if _, found := slices.BinarySearch(subscribed, t.Name); found && t.Published {
			streamed = append(streamed, t)
		} else {
			others = append(others, t)
		}
	}
	return streamed, others, err
}

// Unsubscribe drops the subscription without contacting the source.
func Unsubscribe(ctx context.Context, s *session.Session) error {
	admin, err := s.Member.Connect(ctx, "postgres", nil)
	if err != nil {
		return err
	}
	defer pgsql.Close(admin)
	name := s.Store.State().Name()
	databases, err := pgsql.Column[string](ctx, admin, "SELECT datname::text FROM pg_subscription JOIN pg_database d ON d.oid = subdbid WHERE subname = $1", name)
	if err != nil || len(databases) == 0 {
		return err
	}
	c, err := s.Member.Connect(ctx, databases[0], nil)
	if err != nil {
		return err
	}
	defer pgsql.Close(c)
	alter := "ALTER SUBSCRIPTION " + pgsql.Ident(name)
	return pgsql.ExecWithoutTriggers(ctx, c, alter+" DISABLE", alter+" SET (slot_name = NONE)", "DROP SUBSCRIPTION "+pgsql.Ident(name))
}

// DropSlotAndPublication drops the slot, and the publication if c is in its database.
func DropSlotAndPublication(ctx context.Context, c *pgx.Conn, st state.State) error {
	if err := EndOwnSessions(ctx, c, st.Name()); err != nil || st.Offline {
		return err
	}
	if err := pgsql.Exec(ctx, c, DropSlotSQL(st.Name()), DropPublicationSQL(st.Name())); err != nil {
		return fmt.Errorf("drop the slot and the publication: %w", err)
	}
	return nil
}

// EndOwnSessions ends what earlier attempts left running, so that none of their statements comes late.
func EndOwnSessions(ctx context.Context, c *pgx.Conn, name string) error {
	return wait.Retry(ctx, 30*time.Second, 20*time.Millisecond, func() error {
		left, err := pgsql.Column[bool](ctx, c, `SELECT pg_terminate_backend(pid) FROM pg_stat_activity
			WHERE usename = session_user AND application_name = $1 AND pid <> pg_backend_pid()`, name)
		if c.IsClosed() {
			return nil // the caller's next statement fails
		}
		if err == nil && len(left) > 0 {
			err = errors.New("earlier sessions of the import on the source do not end")
		}
		return err
	})
}

func DropSlotSQL(name string) string {
	return "SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots WHERE slot_name = " + pgsql.Literal(name)
}

func DropPublicationSQL(name string) string { return "DROP PUBLICATION IF EXISTS " + pgsql.Ident(name) }
