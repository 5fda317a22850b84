package pool

import (
	"bytes"
	"context"
	"errors"
	"io"
	"net"
	"strings"
	"time"

	"github.com/jackc/pgx/v5/pgproto3"

	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// The client's goroutine passes on requests, and the backend's goroutine passes on answers. Neither
// holds client.mu while it writes, because the peer may be waiting for the other.

var readyIdle = encode(&pgproto3.ReadyForQuery{TxStatus: 'I'})

// isData reports whether Postgres ignores such a message when it is idle.
func isData(kind byte) bool { return kind == 'd' || kind == 'c' || kind == 'f' || kind == 'H' }

// request passes on the client's next message.
func (c *client) request() error {
	kind, size, err := c.next()
	var whole, body []byte
	switch {
	case err != nil:
		return err
	case isData(kind):
		return c.requestData(kind, size)
	case kind == 'X':
		return c.terminate()
	case kind == 'P' && size <= maxHeldParse:
		if whole, err = c.take(size); err != nil {
			return err
		}
		body, size = whole[headerSize:], 0
	default:
		if body, err = c.peek(size); err != nil {
			return err
		}
	}
	switch {
	case kind == 'P' && whole == nil:
		return c.streamParse(body, size)
	case kind == 'Q' && size > bufferSize:
		return c.streamQuery(body, size)
	case kind == 'Q' && c.deferBegin(body, size):
		return nil
	}
	behind, err := c.record(kind, body, whole)
	if err != nil {
		return err
	}
	_, _ = c.requests.Write(whole)
	_, _ = c.requests.Write(behind)
	return c.forward(c.requests, size)
}

// record notes a request in the ledger, and writes what must go ahead of it. It returns what must follow a Parse.
func (c *client) record(kind byte, body, whole []byte) (behind []byte, err error) {
	if err := c.awaitReset(kind); err != nil {
		return nil, err
	}
	c.mu.Lock()
	if c.active == nil {
		c.mu.Unlock()
		if err := c.begin(whole != nil && !c.beginDeferred && c.preparesOnly(body)); err != nil {
			return nil, err
		}
		c.mu.Lock()
		c.synced = kind == 'S'
	}
	c.sending = true
	for c.ledger.undecided(kind, body) {
		if err := c.awaitProgress(encode(&pgproto3.Flush{})); err != nil {
			return nil, err
		}
	}
	if kind == 'B' && len(c.spools) > 0 {
		c.rejudge(body)
	}
	c.idle, c.sending = false, false // the backend now owes an answer
	ahead := c.ledger.request(kind, body, whole)
	behind, text := c.ledger.behind, c.ledger.spooled
	c.ledger.behind, c.ledger.spooled = nil, nil
	if text != nil {
		c.mu.Unlock()
		if err := c.sendWithText(ahead, text); err != nil {
			return nil, err
		}
		c.mu.Lock()
		ahead = nil
	}
	for ; c.ledger.verifying; ahead = c.ledger.verified() {
		if err := c.awaitProgress(ahead); err != nil {
			return nil, err
		}
	}
	c.mu.Unlock()
	_, _ = c.requests.Write(ahead)
	return behind, nil
}

// awaitProgress sends what is buffered, and waits until the ledger has recorded an answer. The caller
// holds mu, and still does unless there is an error.
func (c *client) awaitProgress(send []byte) error {
	c.mu.Unlock()
	_, _ = c.requests.Write(send)
	_ = c.requests.Flush()
	select {
	case <-c.progress:
		c.mu.Lock()
		return nil
	case <-c.ctx.Done():
		return context.Cause(c.ctx)
	}
}

// awaitReset holds what follows the first Sync until the reset and a deferred BEGIN have succeeded: see sendAhead.
func (c *client) awaitReset(kind byte) error {
	if c.unconfirmed != nil && c.synced {
		_ = c.requests.Flush()
		select {
		case <-c.unconfirmed.done:
			c.unconfirmed = nil
		case <-c.ctx.Done():
			return context.Cause(c.ctx)
		}
	}
	c.synced = kind == 'S'
	return nil
}

// preparesOnly reports whether a Parse is named, and is followed by a Sync with at most a Describe between.
func (c *client) preparesOnly(parse []byte) bool {
	if len(parse) == 0 || parse[0] == 0 {
		return false
	}
	rest, _ := c.in.Peek(c.in.Buffered())
	if kind, size, err := header(rest); err == nil && kind == 'D' && size < len(rest) {
		rest = rest[size:]
	}
	return bytes.Equal(rest, encode(&pgproto3.Sync{}))
}

// requestData passes on COPY data or a Flush. The backend stays until they are out, even if the COPY has failed.
func (c *client) requestData(kind byte, size int) error {
	c.mu.Lock()
	b := c.active
	if b != nil {
		c.sending = true
		c.ledger.request(kind, nil, nil)
	}
	c.mu.Unlock()
	if b == nil {
		_, err := c.in.Discard(size)
		return err
	}
	if err := c.forward(c.requests, size); err != nil || c.requests.Buffered() > 0 {
		return err
	}
	c.mu.Lock()
	c.sending = false
	ended := c.endTransaction()
	c.mu.Unlock()
	if ended {
		c.finish(b, nil)
	}
	return nil
}

// terminate lets Postgres finish what the client has sent before its Terminate.
func (c *client) terminate() error {
	c.mu.Lock()
	b := c.active
	c.idle, c.sending = false, true
	c.mu.Unlock()
	if b != nil && c.awaitReset('X') == nil {
		_, _ = c.requests.Write(encode(&pgproto3.Terminate{}))
		_ = c.requests.Flush()
		c.terminated.Store(true)
		select {
		case <-b.closed:
		case <-c.ctx.Done():
		}
	}
	return io.EOF
}

// begin gives the next transaction a backend that has the client's state and nobody else's.
func (c *client) begin(preparesOnly bool) error {
	p := c.pool
	for {
		b, err := c.acquire(preparesOnly)
		if err != nil {
			return err
		}
		if !c.endWait() {
			p.put(b)
			return context.Cause(c.ctx)
		}
		c.requests.Reset(b.Conn)
		c.unconfirmed = nil
		moved := b.holder != c || c.last != b
		c.last = b
		if moved {
			err = b.prepareFor(c, false)
		} else if c.beginDeferred {
			c.sendAhead(b, nil)
		}
		if err == nil && c.enter(b, moved) {
			return nil
		}
		b.close()
		<-b.closed
		p.put(b)
		if e, refused := errors.AsType[*sqlError](err); refused && e.Code != queryCanceled { // Postgres no longer allows one of its settings
			p.refused(c.group.login, e)
			return e
		}
	}
}

// enter directs the backend's answers to the client, unless either has ended.
func (c *client) enter(b *backend, moved bool) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	b.user.Store(c)
	if b.dead.Load() || c.ctx.Err() != nil {
		return false
	}
	now := c.group.watch.current.Load()
	if b.scanned == nil {
		b.scanned = now
	}
	c.active, c.idle, c.retell = b, false, c.retell || moved || c.beginDeferred
	c.ledger.begin(b.prepared, now, b.pinned)
	if c.beginDeferred {
		c.ledger.forget("") // as any Query does
	}
	c.beginDeferred = false
	c.mayDefer.Store(false)
	c.queued.Store(0)
	return true
}

// answer passes on one of the backend's messages.
func (c *client) answer(b *backend, kind byte, size int) error {
	if kind == 'N' {
		if body, _ := b.peek(size); isUnconfirmedCommit(body) { // a plain error would read as a rollback
			e := ownError(outcomeUnknown, "the commit was cancelled while it waited for a standby, so its outcome is unknown: it is visible now, but a failover may lose it; connect again")
			b.fatal.Store(e)
			return e
		}
	}
	var instead []byte
	if strings.IndexByte("123CEGISTZnst", kind) >= 0 {
		var body []byte
		var err error
		if size > bufferSize && kind != 'E' {
			if instead, err = b.take(size); err != nil {
				return err
			}
			body, size = instead[headerSize:], 0
		} else if body, err = b.peek(size); err != nil {
			return err
		}
		told, pass, ended := c.observe(b, kind, body)
		if !pass {
			_, _ = b.in.Discard(size)
			instead, size = told, 0
		}
		if ended {
			c.finish(b, instead)
			return nil
		}
	}
	c.writing.Lock()
	defer c.writing.Unlock()
	if c.mute {
		return net.ErrClosed
	}
	fatal := false
	if kind == 'E' && size > 0 {
		body, _ := b.peek(size)
		fatal = isFatal(body)
	}
	_, _ = c.out.Write(instead)
	err := b.forward(c.out, size)
	c.mute = err != nil || fatal
	if fatal {
		_ = c.out.Flush()
		return io.EOF
	}
	return err
}

// observe records a message of the backend. Unless that is to be passed on, the client is told what is returned.
func (c *client) observe(b *backend, kind byte, body []byte) (told []byte, pass, ended bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.active != b { // the session has ended
		return nil, kind == 'E', false
	}
	defer wait.Signal(c.progress)
	l := &c.ledger
	switch kind {
	case '1', '2', '3':
		return nil, l.answered(kind), false
	case 't', 'T', 'n':
		return nil, l.description(kind, body), false
	case 'E':
		return resultTypeChanged, !l.failure(body), false
	case 'C':
		tag, _ := cString(body)
		l.completed(tag)
	case 'G':
		l.copyBegan()
	case 'I', 's': // EmptyQueryResponse and PortalSuspended
		l.answered('C')
	case 'S':
		name, value := b.noteStatus(body)
		known, ok := c.status[name]
		if ok && known == value && c.retell { // the reset has changed it back
			return nil, false, false
		}
		c.status[name], l.dirty = value, true
	case 'Z':
		if c.retell {
			told, c.retell = c.statusChanges(b), false
		}
		c.idle = l.ready() && bytes.Equal(body, []byte{'I'})
		if ended = c.endTransaction(); ended && told == nil {
			return readyIdle, false, true
		}
		return append(told, frame(kind, body)...), false, ended
	}
	return nil, true, false
}

// statusChanges returns a ParameterStatus for each setting that the client knows otherwise.
func (c *client) statusChanges(b *backend) (messages []byte) {
	for name, value := range b.status {
		if known, ok := c.status[name]; !ok || known != value {
			c.status[name] = value
			messages = append(messages, encode(&pgproto3.ParameterStatus{Name: name, Value: value})...)
		}
	}
	return messages
}

// endTransaction reports whether the backend has nothing more to do. If so, finish must follow. The caller holds mu.
func (c *client) endTransaction() bool {
	if c.active == nil || !c.idle || c.sending {
		return false
	}
	c.active.user.Store(nil)
	c.active = nil
	c.closeUnusedSpools()
	return true
}

// finish sends the last answer, which ends with ReadyForQuery or is nil, and makes the backend idle.
//
// A session that has changed is inspected first, so that it can outlast a failover. That is left to
// the sweep if it changes all the time, unless a RESET may have exposed the backend's own defaults.
func (c *client) finish(b *backend, last []byte) {
	p, l := c.pool, &c.ledger
	if l.ddl {
		c.group.watch.cache.noteDDL(l.defines, l.catalog)
	}
	b.idleSince = time.Now()
	if !l.dirty {
		l.sets, l.resets, l.names = false, nil, nil
	}
	changed := l.dirty || b.scanned != l.catalog
	if !changed || !c.inspections.Allow() && len(l.names) < maxNames/2 && c.login.baseline(b.login) == nil {
		c.tellReady(last, b)
		p.put(b)
		return
	}
	p.work.Go(func() { // the backend's goroutine must read the answers
		b.settle()
		if last != nil {
			ready := len(last) - len(readyIdle)
			last = append(append(last[:ready:ready], c.statusChanges(b)...), readyIdle...)
		} else {
			c.retell = true
		}
		c.tellReady(last, b)
		p.put(b)
	})
}

// tell sends the client whole messages.
func (c *client) tell(messages []byte) {
	c.writing.Lock()
	defer c.writing.Unlock()
	c.write(messages)
}

// write needs c.writing.
func (c *client) write(messages []byte) {
	if !c.mute {
		_, _ = c.out.Write(messages)
		_ = c.out.Flush() // the client's goroutine notices a failure
	}
}

// interrupt ends the session if its transaction ran on b, which has ended.
func (c *client) interrupt(b *backend) {
	c.mu.Lock()
	defer c.mu.Unlock()
	switch e := b.fatal.Load(); {
	case c.active != b:
	case c.terminated.Load():
		c.end(nil)
	case e != nil:
		c.end(e)
	default:
		c.end(ownError(connectionFailure, "the connection to the primary was lost, so the outcome of the open transaction is unknown; connect again"))
	}
}
