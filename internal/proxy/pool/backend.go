package pool

import (
	"cmp"
	"context"
	"crypto/rand"
	"crypto/tls"
	"encoding/hex"
	"errors"
	"io"
	"maps"
	"net"
	"sync"
	"syscall"
	"time"

	"github.com/jackc/pgx/v5/pgproto3"
	"golang.org/x/sys/unix"
)

const (
	// exchangeTimeout bounds a login, and each of the pool's own queries.
	exchangeTimeout = 10 * time.Second
	// retryLogin is the pause after a failed attempt, unless the route changes first.
	retryLogin = 25 * time.Millisecond
	// confirmRejection is how long pg_hba.conf must reject a login before the client is told. A primary
	// that steps down rejects everybody, a moment before its agent says so.
	confirmRejection = 600 * time.Millisecond
)

// Server is a connection to the primary, on which TLS has started.
type Server struct {
	Conn *tls.Conn // closed by the proxy if the primary is deposed
	// Release is called once, when the pool has closed Conn.
	Release func()
	// Pin says whether the connection stays with one client. A drain does not wait for such a one.
	Pin func(bool)
}

// backend is a session in Postgres. Only the slot that has it uses its fields.
type backend struct {
	wire
	server     Server
	group      *group
	generation int64 // the group's, before the login
	key        pgproto3.BackendKeyData
	status     map[string]string // what Postgres has reported in ParameterStatus
	initial    settings          // the lasting settings at its login
	defaults   string            // see describeLogin
	warnings   []byte            // the NoticeResponse messages of its login
	fixed      settings          // those of them that do not follow the configuration

	owner    *client         // whose state it has; nil if nobody's
	restored string          // the settings that it has, as SQL
	prepared map[string]bool // which of the owner's statements it has

	database string  // its OID, unless the role cannot read that
	residue  residue // what the owner has left
	cleanup  string  // SQL that resets what DISCARD ALL does not
	kept     bool    // it is idle, but pinned to its owner

	notifications [][]byte // arrived during the pool's own query
	counted       bool     // it has logged in
	closing       sync.Once
}

// login opens a backend, and waits while there is no primary. Postgres's refusal is an *sqlError.
func (g *group) login(ctx context.Context, params map[string]string) (*backend, error) {
	var rejected time.Time
	for {
		b, changed, err := g.tryLogin(ctx, params)
		switch e, refused := errors.AsType[*sqlError](err); {
		case err == nil:
			g.pool.admitted(g.name)
			return b, nil
		case !refused || e.Code == cannotConnectNow || e.Code == adminShutdown:
			rejected = time.Time{}
		case e.Code != notAuthorized || !e.beforePassword:
			return nil, e
		case rejected.IsZero():
			rejected = time.Now()
		case time.Since(rejected) > confirmRejection:
			return nil, e
		}
		delay := retryLogin
		if errors.Is(err, ErrNoPrimary) {
			delay = time.Second // changed ends it
		} else if !rejected.IsZero() {
			delay = max(delay, time.Since(rejected)) // a new primary may be about to open
		}
		select {
		case <-ctx.Done():
			return nil, context.Cause(ctx)
		case <-changed:
		case <-time.After(delay):
		}
	}
}

func (g *group) tryLogin(ctx context.Context, params map[string]string) (_ *backend, changed <-chan struct{}, err error) {
	generation := g.generation.Load()
	server, changed, err := g.pool.o.Dial()
	if err != nil {
		return nil, changed, err
	}
	b := &backend{wire: newWire(server.Conn), server: server, group: g, generation: generation, status: map[string]string{}, prepared: map[string]bool{}}
	stop := context.AfterFunc(ctx, b.close)
	defer func() {
		if !stop() {
			err = context.Cause(ctx)
		}
		if err != nil {
			b.close()
			return
		}
		b.counted = true
		g.backends.Add(1)
	}()
	startup := map[string]string{"user": g.name.role, "database": g.name.database}
	maps.Copy(startup, params)
	_ = b.SetDeadline(time.Now().Add(exchangeTimeout))
	err = b.send(&pgproto3.StartupMessage{ProtocolVersion: pgproto3.ProtocolVersion30, Parameters: startup})
	for asked, nonce := false, rand.Text(); err == nil; {
		var kind byte
		var body []byte
		switch kind, body, err = b.receive(maxMessage); kind {
		case 'R':
			var reply pgproto3.Message
			if reply, err = g.verifier.answer(body, g.key, nonce); reply != nil {
				asked, err = true, b.send(reply)
			}
		case 'S':
			b.noteStatus(body)
		case 'N':
			b.warnings = append(b.warnings, frame(kind, body)...)
		case 'K':
			err = b.key.Decode(body)
		case 'E':
			e := decodeError(body)
			e.beforePassword, err = !asked, e
		case 'Z':
			if err = b.identify(); err == nil {
				err = b.readDefaults()
			}
			if err == nil {
				err = b.describeLogin()
			}
			return b, changed, err
		}
	}
	return nil, changed, err
}

// identify finds out which database has the name now.
func (b *backend) identify() error {
	rows, err := b.read("SELECT oid FROM pg_catalog.pg_database WHERE datname = pg_catalog.current_database()")
	if e, refused := errors.AsType[*sqlError](err); refused && e.SeverityUnlocalized == "ERROR" {
		return nil
	}
	if len(rows) == 1 {
		b.database = rows[0][0]
	}
	return err
}

func (b *backend) noteStatus(body []byte) {
	name, rest := cString(body)
	value, _ := cString(rest)
	b.status[string(name)] = string(value)
}

// query runs the pool's own statements on an idle backend, in one round trip, and returns their rows.
// After an error that is not an *sqlError, the backend is unusable.
func (b *backend) query(statements ...string) (rows [][]string, err error) {
	var request []byte
	pending := 0
	for _, sql := range statements {
		if sql != "" {
			request, pending = append(request, encode(&pgproto3.Query{String: sql})...), pending+1
		}
	}
	if pending == 0 {
		return nil, nil
	}
	delete(b.prepared, "") // a simple query drops the unnamed statement
	_ = b.SetDeadline(time.Now().Add(exchangeTimeout))
	if _, err := b.Write(request); err != nil {
		return nil, err
	}
	for pending > 0 {
		kind, body, readErr := b.receive(maxMessage)
		switch kind {
		case 0:
			return nil, cmp.Or(readErr, errMalformed)
		case 'D':
			var row pgproto3.DataRow
			if row.Decode(body) != nil || len(row.Values) == 0 {
				return nil, errMalformed
			}
			rows = append(rows, nil)
			for _, v := range row.Values {
				rows[len(rows)-1] = append(rows[len(rows)-1], string(v))
			}
		case 'A':
			b.notifications = append(b.notifications, body)
		case 'S':
			b.noteStatus(body)
		case 'E':
			err = cmp.Or(err, error(decodeError(body)))
		case 'Z':
			pending--
		}
	}
	return rows, cmp.Or(b.SetDeadline(time.Time{}), err)
}

// read is query for statements that change nothing. If the session's statement_timeout cancels
// them, it runs them without one. A row of inspectSQL still has the session's value.
func (b *backend) read(sql string) (rows [][]string, err error) {
	rows, err = b.query(sql)
	for range 5 { // the timeout still applies to SHOW and SET
		if e, ok := errors.AsType[*sqlError](err); !ok || e.Code != queryCanceled {
			break
		}
		if rows, err = b.query("SHOW statement_timeout", "SET LOCAL statement_timeout = 0; "+sql); err != nil {
			continue
		}
		name, timeout := hex.EncodeToString([]byte("statement_timeout")), rows[0][0]
		for _, row := range rows {
			if row[0] == name {
				row[len(row)-1] = hex.EncodeToString([]byte(timeout))
			}
		}
		rows = rows[1:]
	}
	return rows, err
}

// quiet reports whether an idle backend is still there. One that Postgres has ended has an error to read.
func (b *backend) quiet() bool {
	raw, err := b.server.Conn.NetConn().(syscall.Conn).SyscallConn()
	events := []unix.PollFd{{Events: unix.POLLIN | unix.POLLRDHUP}}
	if err == nil {
		err = raw.Control(func(fd uintptr) {
			events[0].Fd = int32(fd)
			_, _ = unix.Poll(events, 0)
		})
	}
	return err == nil && events[0].Revents == 0 && b.in.Buffered() == 0
}

// cancel passes on a client's cancel request. Postgres closes the connection once it has signalled the backend.
func (b *backend) cancel(ctx context.Context) {
	c, err := (&net.Dialer{Timeout: time.Second}).DialContext(ctx, "tcp", b.RemoteAddr().String())
	if err != nil {
		return
	}
	defer c.Close() //nolint:errcheck // there is no reply
	_ = c.SetDeadline(time.Now().Add(exchangeTimeout / 2))
	if _, err := c.Write(encode(&pgproto3.CancelRequest{ProcessID: b.key.ProcessID, SecretKey: b.key.SecretKey})); err == nil {
		_, _ = io.Copy(io.Discard, c)
	}
}

// close does not wait to send a TLS alert to a host that may be dead.
func (b *backend) close() {
	b.closing.Do(func() {
		_ = b.server.Conn.NetConn().Close()
		if b.counted {
			b.group.backends.Add(-1)
		}
		b.server.Release()
	})
}

// logout ends an idle backend, and waits for at most patience until Postgres no longer counts it.
func (b *backend) logout(patience time.Duration) {
	_ = b.SetDeadline(time.Now().Add(time.Second))
	if b.send(&pgproto3.Terminate{}) == nil && patience > 0 {
		_ = b.SetDeadline(time.Now().Add(patience))
		_, _ = io.Copy(io.Discard, b.server.Conn.NetConn()) // the socket closes when the process has exited
	}
	b.close()
}
