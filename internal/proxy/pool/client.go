package pool

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5/pgproto3"

	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// newRoleWait lets the verifier of a role that was just created arrive. Clients on other hosts do
// not get it, because it shows which roles exist.
const newRoleWait = 750 * time.Millisecond

// client is one application's session.
type client struct {
	wire
	pool  *Pool
	group *group
	tag   string  // its application_name in PgBouncer, which tells a slot whom it serves
	key   [8]byte // for cancel requests: a process ID and a secret

	ctx    context.Context // its cause is the *sqlError to send, if there is one
	end    context.CancelCauseFunc
	queued atomic.Int64 // since when it waits for an answer that no backend works on, or 0

	flow       flow
	writing    sync.Mutex  // guards wire.out and mute once the client has logged in
	mute       bool        // it has a fatal error or part of a message, so no error can follow
	terminated atomic.Bool // it has sent Terminate

	mu   sync.Mutex
	slot *slot // runs its transaction

	// The session's state. Only the slot uses it.
	backend    *backend // the last one that had it
	generation int64
	database   string // see backend
	startup    settings
	initial    settings          // see backend; read-only
	settings   settings          // all that it has set; read-only
	custom     []string          // the custom settings that it has
	restore    string            // its settings, as SQL
	status     map[string]string // what it was told in ParameterStatus
	statements map[string]*statement
}

// Serve authenticates a client whose startup packet has been read, and relays it until either side ends.
func (p *Pool) Serve(ctx context.Context, conn net.Conn, startup []byte) {
	defer conn.Close() //nolint:errcheck // the session is over
	c := &client{wire: newWire(conn), pool: p, tag: p.secret + rand.Text(), statements: map[string]*statement{}}
	_, _ = rand.Read(c.key[:])
	c.key[0] &= 0x7f // drivers read a signed number
	c.ctx, c.end = context.WithCancelCause(ctx)
	defer c.end(nil)
	c.flow.changed.L = &c.flow.mu
	context.AfterFunc(c.ctx, func() {
		c.flow.end()
		_ = conn.SetDeadline(time.Now().Add(time.Second))
	})
	p.add(c)
	defer p.remove(c)

	pooler, err := c.login(startup)
	if err == nil {
		err = c.relay(pooler)
		c.noteGivingUp()
	}
	c.end(err)
	c.writing.Lock()
	defer c.writing.Unlock()
	if e, ok := errors.AsType[*sqlError](context.Cause(c.ctx)); ok && !c.mute {
		_ = c.out.Flush()
		_ = c.send(e.fatal())
	}
}

// login returns the client's connection to PgBouncer, once the client has been told that it is ready.
func (c *client) login(startup []byte) (pooler wire, err error) {
	params, err := c.negotiate(startup)
	if err != nil {
		return pooler, err
	}
	name, application := login{clip(params["user"]), clip(cmp.Or(params["database"], params["user"]))}, params["application_name"]
	for _, own := range []string{"user", "database", "application_name"} {
		delete(params, own)
	}
	if strings.ContainsFunc(application, func(r rune) bool { return r < ' ' || r > '~' }) { // each major version cleans it differently
		params["application_name"], application = application, ""
	}
	if err := c.authenticate(name); err != nil {
		return pooler, err
	}
	c.queued.Store(time.Now().UnixNano())
	a, err := c.group.admit(c.ctx, params)
	if err == nil {
		pooler, err = c.joinPooler()
	}
	if err != nil {
		return pooler, err
	}
	c.queued.Store(0)
	c.generation, c.database, c.startup, c.status = a.generation, a.database, maps.Clone(a.settings), maps.Clone(a.status)
	if application != "" {
		c.status["application_name"] = clip(application)
		c.startup["application_name"] = c.status["application_name"]
	}
	if c.pool.o.Shared { // without a reset, these must replace the previous client's
		for _, name := range []string{"application_name", "client_encoding", "DateStyle", "IntervalStyle", "TimeZone", "standard_conforming_strings"} {
			c.startup[strings.ToLower(name)] = c.status[name]
		}
	}
	c.initial = a.initial
	c.setSettings(maps.Clone(c.startup))
	c.keepInitial(a.fixed)
	_, _ = c.Write(append(encode(&pgproto3.AuthenticationOk{}), a.warnings...))
	var welcome []pgproto3.Message
	for name, value := range c.status {
		welcome = append(welcome, &pgproto3.ParameterStatus{Name: name, Value: value})
	}
	_ = c.send(append(welcome, &pgproto3.BackendKeyData{ProcessID: binary.BigEndian.Uint32(c.key[:]), SecretKey: c.key[4:]}, &pgproto3.ReadyForQuery{TxStatus: 'I'})...) // relay notices a failure
	return pooler, nil
}

// clip shortens a name in a startup packet, as Postgres does.
func clip(name string) string { return name[:min(len(name), 63)] }

// negotiate returns the startup parameters, and tells a newer client that the pool speaks protocol 3.0.
func (c *client) negotiate(startup []byte) (map[string]string, error) {
	params, err := parseStartup(startup)
	switch {
	case err != nil:
		return nil, ownError(protocolViolation, "invalid startup packet")
	case params["user"] == "":
		return nil, ownError(notAuthorized, "the startup packet names no user")
	case !slices.Contains([]string{"", "0", "off", "false", "no"}, params["replication"]):
		return nil, ownError(notSupported, "the pooled port does not serve replication; use the direct port")
	}
	var unknown []string
	for name := range params {
		if strings.HasPrefix(name, "_pq_.") {
			unknown = append(unknown, name)
			delete(params, name)
		}
	}
	if binary.BigEndian.Uint32(startup[4:]) != pgproto3.ProtocolVersion30 || len(unknown) > 0 {
		err = c.send(&pgproto3.NegotiateProtocolVersion{NewestMinorProtocol: pgproto3.ProtocolVersion30, UnrecognizedOptions: unknown})
	}
	return params, err
}

// authenticate checks the password, and puts the client into its group.
func (c *client) authenticate(name login) error {
	p := c.pool
	c.queued.Store(time.Now().UnixNano())
	select {
	case <-p.hasLogins:
	case <-c.ctx.Done():
		return context.Cause(c.ctx)
	}
	c.queued.Store(0)
	text, excluded := p.verifierOf(name.role)
	if from, ok := c.RemoteAddr().(*net.TCPAddr); text == "" && ok && from.IP.IsLoopback() {
		ctx, cancel := context.WithTimeout(c.ctx, newRoleWait)
		defer cancel()
		_ = wait.Until(ctx, newRoleWait/15, func() bool { text, excluded = p.verifierOf(name.role); return text != "" })
	}
	v, ok := parseVerifier(text)
	if !ok {
		v = mockVerifier(p.secret, name.role)
	}
	slow := time.AfterFunc(p.o.Wait, func() { c.end(ownError(protocolViolation, "no password within "+p.o.Wait.String())) })
	defer slow.Stop()
	key, err := v.challenge(c.wire)
	switch {
	case errors.Is(err, errMalformed):
		return ownError(protocolViolation, "invalid SCRAM exchange; the pooled port has no channel binding")
	case errors.Is(err, errWrongPassword):
		p.failedLogins.Add(1)
		if excluded != "" {
			p.refused(name, ownError(invalidPassword, excluded))
		}
		return &sqlError{ErrorResponse: pgproto3.ErrorResponse{Code: invalidPassword, Message: `password authentication failed for user "` + name.role + `"`,
			Hint: "If the password is right, see `holdfast status`. The pooled port admits no superuser or replication role, and only roles with a SCRAM password that the proxy's credential covers."}}
	case err == nil:
		p.join(c, name, v, key)
	}
	return err
}

// joinPooler logs in to PgBouncer, and waits while that restarts.
func (c *client) joinPooler() (wire, error) {
	for {
		conn, err := c.pool.o.DialPooler(c.ctx)
		if err == nil {
			context.AfterFunc(c.ctx, func() { _ = conn.Close() })
			pooler := newWire(conn)
			err = pooler.send(&pgproto3.StartupMessage{ProtocolVersion: pgproto3.ProtocolVersion30,
				Parameters: map[string]string{"user": "holdfast", "database": c.group.alias, "application_name": c.tag}})
			for err == nil {
				var kind byte
				if kind, _, err = pooler.receive(maxMessage); kind == 'Z' {
					return pooler, nil
				}
			}
			_ = conn.Close()
		}
		if !wait.Sleep(c.ctx, retryLogin) {
			return wire{}, context.Cause(c.ctx)
		}
	}
}

func (c *client) setSettings(s settings) {
	c.settings, c.restore, c.custom = s, s.restoreSQL(), nil
	for name := range s {
		if strings.Contains(name, ".") {
			c.custom = append(c.custom, name)
		}
	}
}

// enter gives the client's transaction to s. It fails if the session has ended.
func (c *client) enter(s *slot) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.ctx.Err() != nil {
		return false
	}
	if since := c.queued.Swap(0); since != 0 {
		c.pool.waited.Add(time.Now().UnixNano() - since)
	}
	c.slot = s
	return true
}

func (c *client) leave() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.slot = nil
}

// waiting returns the slot that works for the client, or else how long the client has waited for one.
func (c *client) waiting() (*slot, time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if since := c.queued.Load(); c.slot == nil && since != 0 && c.ctx.Err() == nil {
		return nil, max(time.Since(time.Unix(0, since)), 1)
	}
	return c.slot, 0
}

// dequeue ends the session if it is still waiting. Its statement is then never run.
func (c *client) dequeue(why *sqlError) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.slot != nil || c.queued.Load() == 0 {
		return false
	}
	c.end(why)
	return true
}

// cancelGrace gives a statement that is on its way to a backend the time to get there.
const cancelGrace = 250 * time.Millisecond

// Cancel serves a cancel request, which begins with its length and code.
func (p *Pool) Cancel(ctx context.Context, request []byte) {
	c := p.clientByKey(request[8:])
	for began := time.Now(); c != nil; {
		switch s, waited := c.waiting(); {
		case s != nil:
			s.cancel(ctx, c)
			return
		case waited == 0:
			return
		case time.Since(began) > cancelGrace && c.dequeue(ownError(queryCanceled, fmt.Sprintf(
			"canceling statement due to user request; it waited %s for a server connection and was not run", waited.Round(time.Millisecond)))):
			return
		}
		if !wait.Sleep(ctx, cancelGrace/25) {
			return
		}
	}
}
