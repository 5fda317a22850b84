//go:build linux

package pgimport

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/holdfast-db/holdfast/internal/node/pgimport/conninfo"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/relay"
	"github.com/holdfast-db/holdfast/internal/postgres/wal"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// startFollowing starts the relay and the subscription. Its goroutines join background and run until ctx ends.
// They call end if the slot or the state's connection is lost. An offline import has no relay, and only watches that connection.
func startFollowing(ctx context.Context, s *session, background *sync.WaitGroup, end context.CancelCauseFunc) (rel *relay.Relay, _ error) {
	if !s.store.state().Offline {
		l, err := listen(ctx, s)
		if err != nil {
			return nil, fmt.Errorf("listen for the subscription: %w", err)
		}
		rel = relay.New(relay.Options{Backoff: backoff, Explain: func(err error) error { return explainFailure(s, err) }, Trusts: s.host.isBackend, Durable: s.store.durableLSN(),
			Dial: func(ctx context.Context, encoding string) (*pgconn.PgConn, error) {
				c, err := dialSlot(ctx, s, encoding)
				if _, lost := errors.AsType[*startOver](err); lost {
					end(err)
				}
				return c, err
			}})
		background.Go(func() { rel.Serve(ctx, l) })
		s.setStep("subscribing")
		if err := subscribe(ctx, s); err != nil {
			return nil, errors.Join(context.Cause(ctx), fmt.Errorf("subscribe: %w", err))
		}
	}
	background.Go(func() { end(confirm(ctx, s, rel)) })
	return rel, nil
}

const confirmInterval = 500 * time.Millisecond

// confirm lets the source discard a change only once the standbys have it. rel may be nil.
func confirm(ctx context.Context, s *session, rel *relay.Relay) (err error) {
	for err == nil && wait.Sleep(ctx, confirmInterval) {
		if rel == nil {
			err = s.store.ping(ctx)
		} else if applied := rel.Status().Applied; applied <= s.store.durableLSN() {
			err = s.store.ping(ctx)
		} else if err = s.store.setDurable(ctx, applied); err == nil {
			rel.Confirm(applied)
		}
	}
	return err
}

// relayPort only names the socket. No server can use it, because it is privileged.
const relayPort = "1"

func listen(ctx context.Context, s *session) (*net.UnixListener, error) {
	in, err := s.host.programs(ctx)
	if err != nil {
		return nil, err
	}
	run, err := os.OpenRoot(s.host.RunDir)
	if err != nil {
		return nil, err
	}
	defer run.Close() //nolint:errcheck // a directory
	const name = ".s.PGSQL." + relayPort
	_ = run.Remove(name)
	l, err := net.ListenUnix("unix", &net.UnixAddr{Name: filepath.Join(s.host.RunDir, name)})
	if err != nil {
		return nil, err
	}
	if err := in.Chown(run, name); err != nil {
		return nil, errors.Join(err, l.Close())
	}
	return l, nil
}

// subscribe points the subscription at this member's relay, and creates it if it is missing.
func subscribe(ctx context.Context, s *session) error {
	st := s.store.state()
	c, err := s.host.connect(ctx, st.Database, nil)
	if sqlState(err) == "3D000" {
		return &startOver{"the copy was dropped"}
	} else if err != nil {
		return err
	}
	defer closeConn(c)
	name := ident(st.name())
	address := conninfo.Format(map[string]string{"host": s.host.RunDir, "port": relayPort, "user": superuser, "dbname": "source"})
	current, err := value[string](ctx, c, "SELECT subconninfo FROM pg_subscription WHERE subname = $1", st.name())
	switch missing := errors.Is(err, pgx.ErrNoRows); {
	case missing && st.Subscribed: // its position is gone, and the slot would repeat transactions
		return &startOver{"the subscription was dropped"}
	case missing:
		err = createSubscription(ctx, c, name, address)
	case err == nil && current != address:
		err = execQuietly(ctx, c, "ALTER SUBSCRIPTION "+name+" CONNECTION "+literal(address))
	}
	if err == nil && !st.Subscribed {
		err = s.store.update(ctx, func(st *state) { st.Subscribed = true })
	}
	if err != nil {
		return err
	}
	return execQuietly(ctx, c, "ALTER SUBSCRIPTION "+name+" ENABLE")
}

func createSubscription(ctx context.Context, c *pgx.Conn, name, address string) error {
	major, err := value[int](ctx, c, "SELECT "+majorSQL)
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
	return execQuietly(ctx, c, "CREATE SUBSCRIPTION "+name+" CONNECTION "+literal(address)+" PUBLICATION "+name+" WITH ("+options+")")
}

type slot struct {
	Confirmed string
	Lost      bool
	ActivePID int
}

// dialSlot connects for the subscription, if the slot still has every change that the target lacks.
func dialSlot(ctx context.Context, s *session, encoding string) (*pgconn.PgConn, error) {
	c, err := s.source.connectReplication(ctx)
	if err != nil {
		return nil, err
	}
	err = checkSlot(ctx, s, c)
	if err == nil && encoding != "" {
		err = execAll(ctx, c, "SET client_encoding = "+literal(encoding))
	}
	if err != nil {
		closeConn(c)
		return nil, err
	}
	return c.PgConn(), nil
}

func checkSlot(ctx context.Context, s *session, c *pgx.Conn) error {
	for {
		sl, err := record[slot](ctx, c, `SELECT confirmed_flush_lsn AS confirmed, active_pid AS activepid,
			restart_lsn IS NULL OR to_json(s) ->> 'wal_status' = 'lost' AS lost FROM pg_replication_slots s WHERE slot_name = $1`, s.store.state().name())
		switch {
		case errors.Is(err, pgx.ErrNoRows):
			return &startOver{"the source no longer has the replication slot, perhaps after a failover"}
		case err != nil:
			return err
		case sl.Lost:
			return &startOver{"the source has removed WAL that the slot needed; raise its max_slot_wal_keep_size"}
		case sl.ActivePID != 0: // a connection of an earlier primary or worker
			if err := execAll(ctx, c, "SELECT pg_terminate_backend("+strconv.Itoa(sl.ActivePID)+")"); err != nil {
				return err
			}
			wait.Sleep(ctx, 200*time.Millisecond)
			continue
		}
		confirmed, err := wal.ParseLSN(sl.Confirmed)
		if durable := s.store.durableLSN(); err == nil && !relay.Resumable(confirmed, durable) {
			err = &startOver{fmt.Sprintf("the slot is at %s, but this cluster holds changes only up to %s", confirmed, durable)}
		}
		return err
	}
}

// applyError is the reason for which the apply worker exited.
type applyError struct{ text string }

func (e *applyError) Error() string { return e.text }

// explainFailure looks up a worker's error in the server log, the only place where Postgres reports it.
func explainFailure(s *session, err error) error {
	if worker, ok := errors.AsType[*relay.WorkerError](err); ok {
		text := lastError(readTail(s.host.ServerLog), worker.PID)
		if text == "" {
			text = fmt.Sprintf("%v: see %s on %s", worker, s.host.ServerLog, s.host.Self)
		}
		err = &applyError{text}
	}
	s.log.Warn("import replication stopped", "err", err)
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

// catchUpTimeout bounds the wait for replication while the source takes writes.
const catchUpTimeout = time.Minute

// catchUp waits until the target has every transaction that the source has committed so far.
func catchUp(ctx context.Context, source *pgx.Conn, rel *relay.Relay) error {
	// The commit flushes earlier asynchronous commits, and gives an idle source something to send.
	lsn, err := queryLSN(ctx, source, "pg_logical_emit_message(true, 'holdfast', ''::text)")
	if err != nil {
		return err
	}
	return rel.Await(ctx, lsn)
}
