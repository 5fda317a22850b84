package pool

import (
	"bufio"
	"cmp"
	"context"
	"crypto/rand"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5/pgproto3"
	"golang.org/x/time/rate"

	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// newRoleWait lets the verifier of a role that was just created arrive. Clients on other hosts do
// not get it, because it shows which roles exist.
const newRoleWait = 750 * time.Millisecond

// client is one application's session.
type client struct {
	wire
	pool    *Pool
	hasLeft func() bool // see Serve
	binding []byte      // see Serve
	params  map[string]string
	options string   // see optionsOf
	login   *profile // of its own login, or of one like it

	ctx    context.Context // its cause is the *sqlError to send, if there is one
	end    context.CancelCauseFunc
	queued atomic.Int64 // since when it waits for a backend, or 0

	// pool.mu guards these.
	group   *group
	key     []byte   // for cancel requests: a process ID and a secret
	backend *backend // the one that it owns
	lost    loss
	wake    chan struct{} // its backend or the drain has changed

	// Only its own goroutine uses these.
	requests    *bufio.Writer // to the active backend
	last        *backend      // ran its last transaction
	unconfirmed *exchange     // the reset and the BEGIN ahead of its transaction
	synced      bool          // its last request was a Sync

	// beginDeferred is set from the pool's answer to a BEGIN until the transaction has a backend. Only its own goroutine uses it.
	beginDeferred bool
	// mayDefer is set only between transactions, once the client's last answer is on its way. See tellReady.
	mayDefer atomic.Bool

	writing    sync.Mutex  // guards wire.out and mute once the client has logged in
	mute       bool        // it has a fatal error or part of a message, so no error can follow
	terminated atomic.Bool // it has sent Terminate

	// mu guards the rest during a transaction. Otherwise it goes with the claim on its backend.
	mu          sync.Mutex
	active      *backend // runs its transaction
	ledger      ledger
	spools      []*spool          // of the ledger's statements
	progress    chan struct{}     // the ledger has recorded an answer
	idle        bool              // the backend owes nothing, and has no open transaction
	sending     bool              // a message is on its way that the ledger does not wait for
	retell      bool              // the backend may have reported other settings than the client knows
	status      map[string]string // what it was told in ParameterStatus
	settings    settings          // what it has set; read-only
	inspections *rate.Limiter     // see finish
}

// Serve authenticates a client whose startup packet has been read, and relays it until either side ends.
// binding is the channel binding of conn's TLS, or nil. hasLeft reports whether the peer has closed conn, and reads nothing.
func (p *Pool) Serve(ctx context.Context, conn net.Conn, startup, binding []byte, hasLeft func() bool) {
	c := &client{wire: newWire(conn), pool: p, hasLeft: hasLeft, binding: binding, requests: bufio.NewWriterSize(nil, bufferSize),
		wake: make(chan struct{}, 1), progress: make(chan struct{}, 1), inspections: rate.NewLimiter(rate.Every(time.Second), 64)}
	c.ctx, c.end = context.WithCancelCause(ctx)
	interrupted := make(chan struct{})
	context.AfterFunc(c.ctx, func() {
		defer close(interrupted)
		_, _ = conn.SetReadDeadline(time.Now()), conn.SetWriteDeadline(time.Now().Add(goodbyeTimeout))
		c.mu.Lock()
		defer c.mu.Unlock()
		if c.active != nil { // the client's goroutine may be writing to it
			_ = c.active.SetWriteDeadline(time.Now())
		}
	})
	p.update(func() { p.clients[c] = struct{}{} })

	err := c.logIn(startup)
	for err == nil {
		err = c.request()
	}
	c.end(err)
	c.noteGivingUp()
	<-interrupted
	var leaving sync.WaitGroup
	leaving.Go(c.leave)
	c.sayGoodbye()
	leaving.Wait()
}

// goodbyeTimeout bounds the delivery of a session's last error.
const goodbyeTimeout = time.Second

// sayGoodbye sends the reason for the session's end, and closes the connection. It reads what the
// client still sends, because unread bytes would turn the close into a reset, which overtakes the error.
func (c *client) sayGoodbye() {
	defer c.Close() //nolint:errcheck // the session is over
	c.writing.Lock()
	e, hasReason := errors.AsType[*sqlError](context.Cause(c.ctx))
	if hasReason && !c.mute {
		_, _ = c.out.Write(encode(e.fatal()))
		_ = c.out.Flush()
	}
	c.mute = true
	c.writing.Unlock()
	if half, ok := c.Conn.(interface{ CloseWrite() error }); ok && hasReason && half.CloseWrite() == nil {
		_ = c.SetReadDeadline(time.Now().Add(goodbyeTimeout))
		_, _ = io.Copy(io.Discard, c.in)
	}
}

// noProcess is above every process ID on Linux.
const noProcess = 1 << 30

// logIn returns once the client has been told that it is ready.
func (c *client) logIn(startup []byte) (err error) {
	if c.params, err = c.negotiate(startup); err != nil {
		return err
	}
	name := login{clip(c.params["user"]), clip(cmp.Or(c.params["database"], c.params["user"]))}
	delete(c.params, "user")
	delete(c.params, "database")
	c.options = optionsOf(c.params)
	if err := c.authenticate(name); err != nil {
		return err
	}
	c.markWaiting()
	b, err := c.admit()
	if err != nil {
		return err
	}
	c.queued.Store(0)
	key := make([]byte, 8)
	_, _ = rand.Read(key)
	pid := noProcess | binary.BigEndian.Uint32(key)%noProcess
	if b != nil {
		pid, b.announced = b.key.ProcessID, true
		if c.login == nil || b.login.options == c.options && b.login.began.After(c.login.began) {
			c.login = b.login
		}
		b.idleSince = time.Now()
	}
	binary.BigEndian.PutUint32(key, pid)
	c.status = maps.Clone(c.login.status)
	c.ledger = ledger{statements: map[string]*statement{}, status: c.status}
	c.pool.update(func() { c.key, c.pool.byKey[string(key)] = key, c })
	if b != nil {
		c.pool.put(b)
	}
	welcome := append(encode(&pgproto3.AuthenticationOk{}), c.login.warnings...)
	for name, value := range c.login.status {
		welcome = append(welcome, encode(&pgproto3.ParameterStatus{Name: name, Value: value})...)
	}
	c.tellReady(slices.Concat(welcome, encode(&pgproto3.BackendKeyData{ProcessID: pid, SecretKey: key[4:]}), readyIdle), nil)
	return nil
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
	c.markWaiting()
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
	slow := time.AfterFunc(LoginTimeout, func() {
		p.o.Log.Warn("a pooled client sent no password in time", "role", name.role, "client", c.RemoteAddr())
		c.end(ownError(protocolViolation, "no password within "+LoginTimeout.String()))
	})
	defer slow.Stop()
	key, err := v.challenge(c.wire, c.binding)
	switch {
	case errors.Is(err, errMalformed):
		return ownError(protocolViolation, "invalid SCRAM exchange")
	case errors.Is(err, errIntercepted):
		p.failedLogins.Add(1)
		return ownError(notAuthorized, "SCRAM channel binding check failed: something between the client and the proxy ends TLS")
	case errors.Is(err, errWrongPassword):
		p.failedLogins.Add(1)
		if excluded != "" {
			p.refused(name, ownError(invalidPassword, excluded))
		}
		return &sqlError{ErrorResponse: pgproto3.ErrorResponse{Code: invalidPassword, Message: `password authentication failed for user "` + name.role + `"`,
			Hint: "If the password is right, see `holdfast status`. The pooled port admits no superuser or replication role, and only roles with a SCRAM password that the proxy's credential covers."}}
	case err == nil:
		p.join(c, groupKey{name, text}, v, key)
	}
	return err
}

func (c *client) markWaiting() { c.queued.CompareAndSwap(0, time.Now().UnixNano()) }

// endWait reports whether the client still wants the statement that it has a backend for.
func (c *client) endWait() bool {
	if waited := c.waiting(); waited > 0 {
		c.pool.waited.Add(int64(waited))
		if waited > briefWait && c.hasLeft() {
			c.end(nil)
		}
	}
	return c.ctx.Err() == nil
}

// waiting returns how long the client has waited for a backend, or 0.
func (c *client) waiting() time.Duration {
	if since := c.queued.Load(); since != 0 && c.ctx.Err() == nil {
		return max(time.Since(time.Unix(0, since)), 1)
	}
	return 0
}

// cancel reports whether the client has a transaction. It holds mu, so that the request cannot reach
// another client's statement.
func (c *client) cancel(ctx context.Context) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.active != nil {
		c.active.cancel(ctx)
	}
	return c.active != nil
}

// dequeue ends the session if it is still waiting. Its statement is then never run.
func (c *client) dequeue(why *sqlError) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.active != nil || c.queued.Load() == 0 {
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
		switch waited := c.waiting(); {
		case c.cancel(ctx), waited == 0:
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
