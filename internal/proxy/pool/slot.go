package pool

import (
	"bytes"
	"context"
	"errors"
	"maps"
	"net"
	"sync"
	"time"

	"github.com/jackc/pgx/v5/pgproto3"
)

// PgBouncer would track some ParameterStatus messages itself, so a slot renames them all. To keep
// its client, a slot reports an open transaction after statusIdle. The client's relay undoes both.
const (
	statusPrefix = "pg:"
	statusIdle   = "idle"
)

// maxScanned is the size up to which a simple query is read whole, to look for hints.
const maxScanned = 1 << 20

var (
	readyIdle = encode(&pgproto3.ReadyForQuery{TxStatus: 'I'})
	readyKept = encode(&pgproto3.ParameterStatus{Name: statusIdle}, &pgproto3.ReadyForQuery{TxStatus: 'T'})
)

// slot is one of PgBouncer's server connections. It outlives its backends, so PgBouncer never sees a
// login fail or the primary change.
type slot struct {
	wire
	pool *Pool

	mu      sync.Mutex
	client  *client // to whom PgBouncer has given the slot; nil if that session has ended
	backend *backend
	busy    bool // from a transaction's first message until the client is released
	pinned  bool // the client holds state that cannot move
	ledger  ledger
	untold  []byte // messages for the client, ahead of the backend's next
}

// ServeSlot serves one of PgBouncer's server connections, whose startup packet has been read.
func (p *Pool) ServeSlot(conn net.Conn) {
	s := &slot{wire: newWire(conn), pool: p}
	p.addSlot(s)
	defer p.removeSlot(s)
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
	if s.busy {
		s.client.leave()
		s.backend.close()
	} else if s.backend != nil {
		s.backend.logout(0)
	}
	s.backend, s.busy = nil, false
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
	case kind == 'P' || kind == 'Q' && size <= maxScanned:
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
	b, ahead, err := s.record(kind, body, whole)
	if err != nil {
		return err
	}
	_, _ = b.out.Write(ahead)
	_, _ = b.out.Write(whole)
	if err = s.forward(b.out, size); isData(kind) {
		s.client.flow.dataArrived()
	}
	return err
}

// assign answers the SET with which PgBouncer announces another client.
func (s *slot) assign(tag string) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.busy {
		return errors.New("PgBouncer changed clients within a transaction")
	}
	s.client = s.pool.clientByTag(tag)
	return s.send(&pgproto3.ParameterStatus{Name: "application_name", Value: tag}, &pgproto3.CommandComplete{CommandTag: []byte("SET")}, &pgproto3.ReadyForQuery{TxStatus: 'I'})
}

// record returns the backend for a message, and what must be sent ahead of it.
func (s *slot) record(kind byte, body, whole []byte) (b *backend, ahead []byte, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.client == nil {
		return nil, nil, net.ErrClosed
	}
	if !s.busy {
		if err := s.begin(); err != nil {
			s.client.end(err)
			return nil, nil, err
		}
	}
	if s.client.queued.Store(0); !isData(kind) {
		s.client.flow.requestArrived()
	}
	s.ledger.dirty = s.ledger.dirty || kind == 'Q' && whole == nil
	return s.backend, s.ledger.request(kind, body, whole), nil
}

// begin gets a backend that has the client's state and nobody else's. The caller holds mu.
func (s *slot) begin() (err error) {
	c := s.client
	for fresh := false; ; fresh = true {
		if b := s.backend; b != nil {
			if b.group == c.group && b.generation >= c.generation && !s.pool.draining.Load() && b.quiet() {
				fresh = fresh && b.owner == nil
				if err = s.handOver(); err == nil {
					break
				}
			}
			s.backend = nil
			b.logout(0)
			if _, refused := errors.AsType[*sqlError](err); refused && fresh { // Postgres no longer allows one of its settings
				return err
			}
		}
		c.queued.CompareAndSwap(0, time.Now().UnixNano())
		if s.backend, err = c.group.connect(c.ctx); err != nil {
			return err
		}
	}
	if !c.enter(s) {
		return net.ErrClosed
	}
	b := s.backend
	c.group.starvedAt.Store(0)
	s.busy, s.ledger = true, ledger{statements: c.statements, prepared: b.prepared}
	s.pool.work.Go(func() { s.answer(b) })
	return nil
}

// handOver replaces the previous client's state. The caller holds mu.
func (s *slot) handOver() error {
	b, c := s.backend, s.client
	c.mu.Lock() // another slot may have written the client's state
	restore := c.restore
	c.mu.Unlock()
	if b.owner == c && c.backend == b {
		return nil
	}
	reset, apply := "", restore
	if delete(b.prepared, ""); b.owner != nil && !s.pool.o.Shared {
		reset = "DISCARD ALL"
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
	s.tellStatus()
	return nil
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
		if err == nil && (first || kind == '1' || kind == 'C' || kind == 'G' || kind == 'S' || kind == 'Z') {
			pass, released, err = s.observe(b, kind, size)
		}
		if released {
			return
		}
		if !pass {
			size = 0
		}
		if err != nil || b.forward(s.out, size) != nil {
			_ = s.out.Flush()
			_ = s.Close()
			b.close() // request may be writing to it
			return
		}
	}
}

// observe records a message of the backend. Unless that is to be passed on, it has been consumed.
func (s *slot) observe(b *backend, kind byte, size int) (pass, released bool, err error) {
	body, err := b.peek(size)
	if err != nil {
		return false, false, err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.backend != b {
		return false, false, net.ErrClosed
	}
	switch pass = true; kind {
	case '1':
		pass = s.ledger.parsed()
	case 'C':
		tag, _ := cString(body)
		s.ledger.completed(tag, s.pinned)
	case 'G':
		s.ledger.copying = true
	case 'S':
		pass = false
	case 'Z':
		pass = !bytes.Equal(body, []byte{'I'})
		released = s.ledger.ready() && !pass
	}
	if !pass {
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
	if !s.ledger.dirty {
		return !s.pinned, nil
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
	for _, body := range b.notifications {
		s.untold = append(s.untold, frame('A', body)...)
	}
	b.notifications = nil
	if _, refused := errors.AsType[*sqlError](err); refused { // by its statement_timeout, for example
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
	s.busy = false
	s.client.leave()
	if s.pool.draining.Load() {
		s.backend = nil
		b.logout(0)
	} else {
		select {
		case b.group.spare <- b:
			s.backend = nil
		default:
		}
	}
	_, _ = s.out.Write(readyIdle)
	_ = s.out.Flush()
}

// takeIdle removes the slot's backend, if it is idle and wanted.
func (s *slot) takeIdle(wanted func(*backend) bool) *backend {
	if !s.mu.TryLock() {
		return nil
	}
	defer s.mu.Unlock()
	b := s.backend
	if b == nil || s.busy || !wanted(b) {
		return nil
	}
	s.backend = nil
	return b
}

// scrub resets an idle backend whose last client has gone, which may have left a lock that no hint showed.
func (s *slot) scrub() {
	if !s.mu.TryLock() {
		return
	}
	b := s.backend
	if b == nil || s.busy || b.owner == nil || b.owner.ctx.Err() == nil {
		s.mu.Unlock()
		return
	}
	s.pool.work.Go(func() {
		defer s.mu.Unlock()
		b.owner = nil
		clear(b.prepared)
		if _, err := b.query("DISCARD ALL"); err != nil {
			s.backend = nil
			b.close()
		}
	})
}

// cancel holds mu, so that the request cannot reach another client's statement.
func (s *slot) cancel(ctx context.Context, c *client) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.busy && s.client == c {
		s.backend.cancel(ctx)
	}
}
