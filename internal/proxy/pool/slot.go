package pool

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"maps"
	"net"
	"strings"
	"sync"
	"time"

	"github.com/jackc/pgx/v5/pgproto3"
)

// PgBouncer would track some ParameterStatus messages itself, so a slot renames them all. To keep
// its client, a slot reports an open transaction after statusIdle. The client's relay undoes both.
// PgBouncer counts ReadyForQuery messages, so it gets one after statusSkipped for each Query that
// Postgres has skipped. The relay drops that.
const (
	statusPrefix  = "pg:"
	statusIdle    = "idle"
	statusSkipped = "skipped"
)

var (
	readyIdle    = encode(&pgproto3.ReadyForQuery{TxStatus: 'I'})
	readyKept    = encode(&pgproto3.ParameterStatus{Name: statusIdle}, &pgproto3.ReadyForQuery{TxStatus: 'T'})
	readySkipped = encode(&pgproto3.ParameterStatus{Name: statusSkipped}, &pgproto3.ReadyForQuery{TxStatus: 'T'})
)

// slot is one of PgBouncer's server connections. It outlives its backends, so PgBouncer never sees a
// login fail or the primary change.
type slot struct {
	wire
	pool     *Pool
	spare    bool          // see prepareAside
	progress chan struct{} // the ledger has recorded an answer
	// requests buffers what goes to the backend. A flush may return after another slot has that.
	requests *bufio.Writer

	mu      sync.Mutex
	client  *client  // to whom PgBouncer has given the slot; nil if that session has ended
	backend *backend // from a transaction's first message until the client is released
	pinned  bool     // the client holds state that cannot move
	ledger  ledger
	untold  []byte // messages for the client, ahead of the backend's next
}

func (p *Pool) newSlot(conn net.Conn) *slot {
	return &slot{wire: newWire(conn), pool: p, progress: make(chan struct{}, 1), requests: bufio.NewWriterSize(nil, bufferSize)}
}

// ServeSlot serves one of PgBouncer's server connections, whose startup packet has been read.
func (p *Pool) ServeSlot(conn net.Conn) {
	s := p.newSlot(conn)
	defer s.close()
	err := s.send(&pgproto3.AuthenticationOk{}, &pgproto3.ParameterStatus{Name: "application_name", Value: "none"},
		&pgproto3.BackendKeyData{SecretKey: make([]byte, 4)}, &pgproto3.ReadyForQuery{TxStatus: 'I'})
	for err == nil {
		err = s.request()
	}
}

func (s *slot) close() {
	_ = s.Close()
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.backend != nil {
		s.client.leave()
		s.backend.close()
		s.backend.group.slotFreed()
	} else if s.client != nil && !s.spare { // a backend goes with the slot, so PgBouncer's lifetimes and shutdown apply to backends
		if b := s.pool.take(s.client.group, nil); b != nil {
			b.logout(0)
		}
	}
	s.backend = nil
}

// request passes on one message from PgBouncer.
func (s *slot) request() error {
	kind, size, err := s.next()
	var whole, body []byte
	switch {
	case err != nil:
		return err
	case kind == 'X':
		return net.ErrClosed
	case kind == 'P' || kind == 'Q':
		if whole, err = s.take(size); err != nil {
			return err
		}
		body, size = whole[headerSize:], 0
	case kind != 'd':
		if body, err = s.peek(size); err != nil {
			return err
		}
	}
	if tag, ok := bytes.CutPrefix(body, s.pool.handover); ok && kind == 'Q' {
		return s.assign(s.pool.secret + string(bytes.TrimRight(tag, "';\x00")))
	}
	ahead, behind, err := s.record(kind, body, whole)
	if err != nil {
		return err
	}
	_, _ = s.requests.Write(ahead)
	_, _ = s.requests.Write(whole)
	_, _ = s.requests.Write(behind) // only after a whole message
	if err = s.forward(s.requests, size); isData(kind) {
		s.client.flow.dataArrived()
	}
	return err
}

// assign answers the SET with which PgBouncer announces another client.
func (s *slot) assign(tag string) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.backend != nil {
		return errors.New("PgBouncer changed clients within a transaction")
	}
	s.client = s.pool.clientByTag(tag)
	return s.send(&pgproto3.ParameterStatus{Name: "application_name", Value: tag}, &pgproto3.CommandComplete{CommandTag: []byte("SET")}, &pgproto3.ReadyForQuery{TxStatus: 'I'})
}

// record returns what must be sent ahead of a message, and behind it.
func (s *slot) record(kind byte, body, whole []byte) (ahead, behind []byte, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	c := s.client
	if c == nil {
		return nil, nil, net.ErrClosed
	}
	if s.backend == nil {
		if err := s.begin(); err != nil {
			c.end(err)
			return nil, nil, err
		}
	}
	c.queued.Store(0)
	for s.ledger.undecided(kind, body) { // the message counts as on its way, so the backend stays
		s.mu.Unlock()
		_ = s.requests.Flush()
		select {
		case <-s.progress:
		case <-c.ctx.Done():
		}
		if s.mu.Lock(); c.ctx.Err() != nil {
			return nil, nil, net.ErrClosed
		}
	}
	if !isData(kind) {
		c.flow.requestArrived()
	}
	ahead = s.ledger.request(kind, body, whole)
	behind, s.ledger.behind = s.ledger.behind, nil
	for first := true; s.ledger.verifying; first = false {
		s.mu.Unlock()
		if first {
			_, _ = s.requests.Write(ahead)
			_ = s.requests.Flush()
		} else {
			select {
			case <-s.progress:
			case <-c.ctx.Done():
			}
		}
		if s.mu.Lock(); c.ctx.Err() != nil {
			return nil, nil, net.ErrClosed
		}
		ahead = s.ledger.verified()
	}
	return ahead, behind, nil
}

// begin gets a backend that has the client's state and nobody else's. The caller holds mu.
func (s *slot) begin() error {
	c := s.client
	c.queued.CompareAndSwap(0, time.Now().UnixNano())
	for s.backend == nil {
		b, fresh, err := c.group.connect(c)
		if err != nil {
			return err
		}
		if b.database != c.database && b.database != "" && c.database != "" {
			b.logout(0)
			c.group.noteLoss()
			return ownError(adminShutdown, "terminating connection because its database was dropped or renamed")
		}
		if err = s.handOver(b); err != nil {
			b.logout(0)
			if _, refused := errors.AsType[*sqlError](err); refused && fresh { // Postgres no longer allows one of its settings
				s.pool.refused(c.group.name, err)
				return err
			}
			continue
		}
		if !c.enter(s) {
			s.pool.idle.put(b)
			return net.ErrClosed
		}
		s.backend = b
	}
	b := s.backend
	s.requests.Reset(b.Conn)
	s.tellStatus()
	s.tellNotifications()
	c.group.busy.Add(1)
	c.group.starvedAt.Store(0)
	s.pinned, s.ledger = b.kept, ledger{statements: c.statements, prepared: b.prepared, status: c.status}
	b.kept, b.residue = false, unknown
	s.pool.work.Go(func() { s.answer(b) })
	return nil
}

// handOver replaces the previous client's state. The caller holds mu.
func (s *slot) handOver(b *backend) error {
	c := s.client
	c.mu.Lock() // another slot may have written the client's state
	c.keepInitial(b.fixed)
	restore := c.restore
	c.mu.Unlock()
	if b.owner == c && c.backend == b {
		return nil
	}
	reset, apply := "", restore
	if delete(b.prepared, ""); b.owner != nil && !s.pool.o.Shared {
		reset, apply = "DISCARD ALL", b.resetSQL()+restore
		s.pool.resets.Add(1)
	} else if len(b.prepared) > 0 {
		reset = "DEALLOCATE ALL"
	}
	if s.pool.o.Shared && b.restored == restore {
		apply = ""
	}
	if _, err := b.query(reset, apply); err != nil {
		return err
	}
	clear(b.prepared)
	b.owner, b.restored, b.notifications, c.backend = c, restore, nil, b
	return nil
}

// tellNotifications sends the client those that arrived during the pool's own queries. The caller holds mu.
func (s *slot) tellNotifications() {
	for _, body := range s.backend.notifications {
		s.untold = append(s.untold, frame('A', body)...)
	}
	s.backend.notifications = nil
}

// tellStatus sends the client each reported setting that it knows otherwise. The caller holds mu.
func (s *slot) tellStatus() {
	for name, value := range s.backend.status {
		if s.client.status[name] != value {
			s.client.status[name] = value
			s.untold = append(s.untold, encode(&pgproto3.ParameterStatus{Name: statusPrefix + name, Value: value})...)
		}
	}
}

// answer passes on the backend's messages until the client is released.
func (s *slot) answer(b *backend) {
	for first := true; ; first = false {
		kind, size, err := b.next()
		pass, released := true, false
		if err == nil && (first || strings.IndexByte("13CEGISTZnst", kind) >= 0) {
			pass, released, err = s.observe(b, kind, size)
		}
		if released {
			return
		}
		if !pass {
			size = 0
		}
		if err != nil || b.forward(s.out, size) != nil {
			b.group.noteLoss()
			_ = s.out.Flush()
			_ = s.Close()
			b.close() // request may be writing to it
			return
		}
	}
}

// observe records a message of the backend. Unless that is to be passed on, it has been consumed.
func (s *slot) observe(b *backend, kind byte, size int) (pass, released bool, err error) {
	var body, message []byte
	if kind == 't' || kind == 'T' || kind == 'n' { // these are needed whole
		message, err = b.take(size)
	} else {
		body, err = b.peek(size)
	}
	if err != nil {
		return false, false, err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.backend != b {
		return false, false, net.ErrClosed
	}
	switch pass = true; kind {
	case '1', '3':
		pass = s.ledger.answered(kind)
	case 't', 'T', 'n':
		if pass = false; s.ledger.description(message) {
			s.untold = append(s.untold, message...)
		}
	case 'E':
		if pass = !s.ledger.failure(body); !pass {
			s.untold = append(s.untold, resultTypeChanged...)
		}
	case 'C':
		tag, _ := cString(body)
		s.ledger.completed(tag)
	case 'G':
		s.ledger.copyBegan()
	case 'I', 's': // EmptyQueryResponse and PortalSuspended
		s.ledger.answered('C')
	case 'S':
		pass = false
	case 'Z':
		s.untold, s.ledger.skipped = append(s.untold, bytes.Repeat(readySkipped, s.ledger.skipped)...), 0
		pass = !bytes.Equal(body, []byte{'I'})
		released = s.ledger.ready() && !pass
	}
	select {
	case s.progress <- struct{}{}:
	default:
	}
	if !pass && message == nil {
		message, err := b.take(size)
		if err != nil {
			return false, false, err
		}
		if kind == 'S' {
			b.noteStatus(message[headerSize:])
			s.tellStatus()
			s.ledger.dirty = true
		}
	}
	if released {
		released, err = s.finish()
	}
	_, _ = s.out.Write(s.untold)
	switch s.untold = nil; {
	case released:
		s.release()
	case kind == 'Z' && !pass:
		_, _ = s.out.Write(readyKept)
	}
	return pass, released, err
}

// finish reports whether the client can be released, now that the backend is idle. The caller holds mu.
func (s *slot) finish() (free bool, err error) {
	b, flow := s.backend, &s.client.flow
	stopped, data := flow.stop()
	if !stopped {
		return false, nil
	}
	if data {
		s.mu.Unlock()
		_ = s.out.Flush() // the error that ended the COPY
		flow.awaitData()
		if s.mu.Lock(); s.backend != b || s.client.ctx.Err() != nil {
			return false, net.ErrClosed
		}
	}
	if free, err = s.capture(); !free {
		flow.resume()
	}
	return free, err
}

// capture reads the session's state if it may have changed, and reports whether the client can do
// without this backend. The caller holds mu.
func (s *slot) capture() (free bool, err error) {
	b, c := s.backend, s.client
	if s.spare { // nothing was executed, and a backend that was pinned waits for its owner again
		b.kept = s.pinned
		return true, nil
	}
	if !s.ledger.dirty && !s.pinned {
		return true, nil
	}
	now, holds, err := b.inspect(append(s.ledger.names, c.custom...))
	lost := settings{}
	for name, value := range c.startup { // RESET must return to these, and not to the backend's
		if got, ok := now[name]; !ok || s.ledger.wasReset(name, got) {
			lost[name] = value
		}
	}
	if err == nil {
		_, err = b.query(lost.restoreSQL())
	}
	s.tellNotifications()
	if _, refused := errors.AsType[*sqlError](err); refused { // its role may lack a right
		return false, nil
	} else if err != nil {
		return false, err
	}
	maps.Copy(now, lost)
	c.setSettings(now)
	s.tellStatus()
	b.restored, s.ledger.dirty, s.ledger.sets, s.ledger.resets, s.ledger.names = c.restore, false, false, nil, nil
	if holds = (holds || s.ledger.tainted) && !s.pool.o.Shared; holds != s.pinned {
		s.pinned = holds
		b.server.Pin(holds)
	}
	return !holds, nil
}

// release lets PgBouncer give the slot to another client. The caller holds mu.
func (s *slot) release() {
	b := s.backend
	s.backend = nil
	b.group.slotFreed()
	s.client.leave()
	if s.pool.idle.put(b); s.pool.draining.Load() {
		s.pool.sweepNow()
	}
	_, _ = s.out.Write(readyIdle)
	_ = s.out.Flush()
}

// cancel holds mu, so that the request cannot reach another client's statement.
func (s *slot) cancel(ctx context.Context, c *client) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.backend != nil && s.client == c {
		s.backend.cancel(ctx)
	}
}
