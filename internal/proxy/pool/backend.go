package pool

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5/pgproto3"

	"github.com/holdfast-db/holdfast/internal/sys/mutation"
)

const (
	// LoginTimeout is Postgres's default authentication_timeout. It also bounds the pool's own queries.
	LoginTimeout = time.Minute
	// retryLogin is the pause after a failed attempt, unless the route changes first.
	retryLogin = 25 * time.Millisecond
	// confirmRejection is how long pg_hba.conf must reject a login before the client is told. A primary
	// that steps down rejects everybody, a moment before its agent says so.
	confirmRejection = 600 * time.Millisecond
	// cancelTimeout bounds the delivery of a cancel request.
	cancelTimeout = 5 * time.Second
)

// backend is a session in Postgres. One goroutine reads from it for as long as it is open.
type backend struct {
	wire
	server  Server
	group   *group
	login   *profile
	key     pgproto3.BackendKeyData
	outages int  // see Options; at its login
	extra   bool // it is beyond the limits, and is closed when its claim ends

	user     atomic.Pointer[client]   // whose transaction it runs
	exchange atomic.Pointer[exchange] // the pool's own statements, which it answers first
	fatal    atomic.Pointer[sqlError] // what Postgres said last
	leaving  atomic.Bool              // the pool has logged out
	dead     atomic.Bool
	closed   chan struct{} // after dead is set

	claimed   bool    // guarded by pool.mu
	wasPinned bool    // pinned, when its last claim ended; guarded by pool.mu
	owner     *client // changes under pool.mu, during a claim

	// Whoever has claimed the backend has the rest. pool.mu guards it while nobody has.
	status       map[string]string // what Postgres has reported in ParameterStatus
	prepared     map[string]bool   // see ledger
	holder       *client           // whose state it has; nil if nobody's
	idleSince    time.Time
	scanned      *catalog // by which the statements since the last inspection were judged; nil if there were none
	announced    bool     // the owner got its process ID at login
	pinned       bool     // the owner has state in it that cannot move
	holdsLock    bool     // that includes an advisory lock
	indelible    bool     // a reset would not clean it
	inspected    bool     // the holder may have left more than DISCARD ALL resets
	shortTimeout bool     // the holder has set a short statement_timeout
	cleanup      string   // SQL that resets some of that
}

// serves reports whether b can be given c's session.
func (b *backend) serves(c *client) bool {
	if b.group != c.group || c.login == nil {
		return false
	}
	sameOptions := b.login.options == c.options || b.login.options == "" && c.login.portable
	return sameOptions && (b.login.defaults == c.login.defaults || b.login.began.After(c.login.began))
}

// optionsOf returns a key for startup parameters, which is empty if there are none.
func optionsOf(params map[string]string) string {
	if len(params) == 0 {
		return ""
	}
	return fmt.Sprintf("%q", params)
}

// open returns a new, claimed backend, and waits while there is no primary. Postgres's refusal is an *sqlError.
func (g *group) open(ctx context.Context, params map[string]string, extra bool) (*backend, error) {
	var rejected time.Time
	for {
		b, changed, err := g.tryLogin(ctx, params, extra)
		switch e, refused := errors.AsType[*sqlError](err); {
		case err == nil:
			return b, nil
		case ctx.Err() != nil:
			return nil, context.Cause(ctx)
		case !refused || e.Code == cannotConnectNow || e.Code == adminShutdown:
			rejected = time.Time{}
		case e.Code != notAuthorized || !e.beforePassword, !rejected.IsZero() && time.Since(rejected) > confirmRejection:
			g.pool.update(func() { g.refuse(e, optionsOf(params)) })
			return nil, e
		case rejected.IsZero():
			rejected = time.Now()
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

// refuse records Postgres's refusal of a login. The caller holds pool.mu.
func (g *group) refuse(e *sqlError, options string) {
	p, now := g.pool, time.Now()
	if e.isServerFull() { // so that the pool closes some of its idle backends
		p.budget.others, p.budget.measured = p.budget.usable-len(p.backends), now
	}
	if e.Code != tooManyConnections {
		delete(g.admissions, options)
	}
}

var errDraining = errors.New("a drain has begun")

func (g *group) tryLogin(ctx context.Context, params map[string]string, extra bool) (_ *backend, changed <-chan struct{}, err error) {
	p := g.pool
	b := &backend{group: g, outages: p.o.Outages(), extra: extra, claimed: true, closed: make(chan struct{}),
		login: &profile{options: optionsOf(params), began: time.Now()}, status: map[string]string{}, prepared: map[string]bool{}}
	if b.server, changed, err = p.o.Dial(); err != nil {
		return nil, changed, err
	}
	b.wire = newWire(b.server.Conn)
	stop := context.AfterFunc(ctx, b.close)
	defer stop()
	if err = b.authenticate(params); err != nil {
		b.close()
		b.server.Release()
		return nil, changed, err
	}
	p.work.Go(b.read)
	usable, sessions, err := b.describeLogin(params)
	if err == nil {
		g.watch.load(b)
		p.update(func() { err = p.register(b, usable, sessions) })
	}
	if err != nil {
		b.logout(false)
		return nil, changed, err
	}
	return b, changed, nil
}

// register records a successful login, and what it has found out about the server. The caller holds mu.
func (p *Pool) register(b *backend, usable, sessions int) error {
	if p.drain != 0 {
		return errDraining
	}
	g, now := b.group, time.Now()
	p.backends = append(p.backends, b)
	// Logins that are under way may already count as sessions.
	p.budget.usable, p.budget.others, p.budget.measured = usable, sessions-max(len(p.backends), p.places), now
	b.idleSince, b.login.finished, g.refusedUntil = now, now, time.Time{}
	maps.DeleteFunc(g.admissions, func(options string, _ *profile) bool { return g.admission(options, now) == nil })
	g.admissions[b.login.options] = b.login
	p.known[g.login] = now
	maps.DeleteFunc(p.standing, func(other login, r refusal) bool { return other == g.login || r.full })
	return nil
}

// authenticate returns when Postgres is ready for a query.
func (b *backend) authenticate(params map[string]string) error {
	g := b.group
	startup := map[string]string{"user": g.role, "database": g.database}
	maps.Copy(startup, params)
	if mutation.PoolCommitsAsynchronously.Active() {
		startup["synchronous_commit"] = "off"
	}
	_ = b.SetDeadline(time.Now().Add(LoginTimeout))
	err := b.send(&pgproto3.StartupMessage{ProtocolVersion: pgproto3.ProtocolVersion30, Parameters: startup})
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
			b.login.warnings = append(b.login.warnings, frame(kind, body)...)
		case 'K':
			err = b.key.Decode(body)
		case 'E':
			e := decodeError(body)
			e.beforePassword, err = !asked, e
		case 'Z':
			b.login.status = maps.Clone(b.status)
			return b.SetDeadline(time.Time{})
		}
	}
	return err
}

func (b *backend) noteStatus(body []byte) (name, value string) {
	n, rest := cString(body)
	v, _ := cString(rest)
	b.status[string(n)] = string(v)
	return string(n), string(v)
}

// read hands each of the backend's messages to whoever waits for it, until the connection ends.
func (b *backend) read() {
	kind, size, err := b.next()
	for err == nil {
		if c, x := b.user.Load(), b.exchange.Load(); c != nil && x == nil {
			err = c.answer(b, kind, size)
		} else {
			err = b.collect(x)
		}
		if err == nil {
			kind, size, err = b.next()
		}
	}
	if errors.Is(err, io.EOF) && b.leaving.Load() { // TLS has ended, and the socket does when the process has exited
		_, _ = io.Copy(io.Discard, b.server.Conn.NetConn())
	}
	b.close()
	b.dead.Store(true)
	if c := b.user.Load(); c != nil {
		c.interrupt(b)
	}
	p := b.group.pool
	p.update(func() {
		if !b.leaving.Load() { // that precedes a failover, and the dropping or renaming of a database
			clear(b.group.admissions)
		}
		if !b.claimed {
			b.claimed = true
			p.remove(b)
		}
	})
	b.server.Release()
	close(b.closed)
}

// cancel passes on a client's cancel request. Postgres closes the connection once it has signalled the backend.
func (b *backend) cancel(ctx context.Context) {
	c, err := (&net.Dialer{Timeout: time.Second}).DialContext(ctx, "tcp", b.RemoteAddr().String())
	if err != nil {
		return
	}
	defer c.Close() //nolint:errcheck // there is no reply
	_ = c.SetDeadline(time.Now().Add(cancelTimeout))
	if _, err := c.Write(encode(&pgproto3.CancelRequest{ProcessID: b.key.ProcessID, SecretKey: b.key.SecretKey})); err == nil {
		_, _ = io.Copy(io.Discard, c)
	}
}

// close does not wait to send a TLS alert to a host that may be dead.
func (b *backend) close() { _ = b.server.Conn.NetConn().Close() }

// logout ends an idle backend. If patient, it waits a moment until Postgres no longer counts it.
func (b *backend) logout(patient bool) {
	b.leaving.Store(true)
	_ = b.SetDeadline(time.Now().Add(time.Second))
	if b.send(&pgproto3.Terminate{}) != nil || !patient {
		b.close()
	}
	<-b.closed
}
