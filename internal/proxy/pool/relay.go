package pool

import (
	"bytes"
	"context"
	"io"
	"net"
	"time"

	"github.com/jackc/pgx/v5/pgproto3"
)

// relay copies messages in both directions, until the session ends.
func (c *client) relay(pooler wire) error {
	c.pool.work.Go(func() { c.relayRequests(pooler) })
	for {
		err := c.relayAnswers(pooler)
		if err != nil && (c.ctx.Err() != nil || c.terminated.Load()) {
			return err
		} else if err != nil {
			return ownError(connectionFailure, "the session ended because PgBouncer has stopped or closed it; connect again")
		}
	}
}

// relayAnswers copies a slot's messages until it releases the client.
func (c *client) relayAnswers(from wire) error {
	for marker, released := "", false; !released; {
		kind, size, err := from.next()
		c.writing.Lock()
		if err == nil {
			released, err = c.relayAnswer(from, kind, size, &marker)
		}
		if err != nil {
			_ = c.out.Flush()
		}
		if c.writing.Unlock(); err != nil {
			return err
		}
	}
	return nil
}

// relayAnswer undoes what a slot does to get a message past PgBouncer. The caller holds writing.
func (c *client) relayAnswer(from wire, kind byte, size int, marker *string) (released bool, err error) {
	var message []byte
	fatal := false
	switch kind {
	case 'E':
		if c.ctx.Err() != nil { // PgBouncer's, which would hide the reason
			return false, context.Cause(c.ctx)
		}
		body, _ := from.peek(size) // forward notices a failure
		fatal = isFatal(body)
	case 'S':
		if message, err = from.take(size); err != nil {
			return false, err
		}
		name, rest := cString(message[headerSize:])
		if value, _ := cString(rest); bytes.HasPrefix(name, []byte(statusPrefix)) {
			_, _ = c.out.Write(encode(&pgproto3.ParameterStatus{Name: string(name[len(statusPrefix):]), Value: string(value)}))
		}
		*marker, size = string(name), 0
	case 'Z':
		if message, err = from.take(size); err != nil {
			return false, err
		}
		switch released = bytes.Equal(message, readyIdle); {
		case released:
			c.flow.resume()
		case *marker == statusIdle:
			message = readyIdle
		case *marker == statusSkipped:
			message = nil
		}
		_, _ = c.out.Write(message)
		*marker, size = "", 0
	}
	if err = from.forward(c.out, size); err != nil || fatal {
		c.mute = true
		return false, io.EOF
	}
	return released, nil
}

// isFatal reports whether the start of an ErrorResponse ends the session.
func isFatal(body []byte) bool {
	return bytes.HasPrefix(body, []byte("SFATAL\x00")) || bytes.Contains(body, []byte("\x00VFATAL\x00"))
}

func (c *client) relayRequests(pooler wire) {
	defer c.end(nil)
	for {
		kind, size, err := c.next()
		if err != nil {
			return
		}
		if kind == 'X' {
			c.terminated.Store(true)
		}
		switch {
		case c.mayPrepareAside(kind, size):
			err = c.relayPreparation(pooler)
		case c.flow.send(kind, pooler.out.Flush):
			if kind == 'Q' || kind == 'S' || kind == 'H' || kind == 'F' {
				c.queued.CompareAndSwap(0, time.Now().UnixNano())
			}
			err = c.forward(pooler.out, size)
		default:
			_ = pooler.out.Flush()
			_, err = c.in.Discard(size)
		}
		if err != nil {
			return
		}
	}
}

// mayPrepareAside reports whether the next message is a named Parse of an idle client that could have to queue.
func (c *client) mayPrepareAside(kind byte, size int) bool {
	if kind != 'P' || !c.flow.idle() {
		return false
	}
	if body, _ := c.peek(size); len(body) == 0 || body[0] == 0 {
		return false
	}
	s, _ := c.waiting()
	c.pool.mu.Lock()
	defer c.pool.mu.Unlock()
	return s == nil && c.group.clients > c.pool.o.Size
}

// relayPreparation passes on a Parse, and the Describe and the Sync that may follow it.
func (c *client) relayPreparation(pooler wire) error {
	var batch []byte
	complete := false
	for _, want := range []byte("PDS") {
		kind, size, err := c.next()
		if err != nil {
			return err
		} else if kind != want {
			continue
		}
		message, err := c.take(size)
		if err != nil {
			return err
		}
		c.flow.send(kind, pooler.out.Flush)
		batch, complete = append(batch, message...), kind == 'S'
	}
	if complete {
		if c.queued.Store(time.Now().UnixNano()); c.group.takeSpare(c.ctx) {
			defer func() { <-c.group.spare }()
			return c.prepareAside(batch)
		}
	}
	_, _ = pooler.out.Write(batch)
	return c.forward(pooler.out, 0)
}

// takeSpare waits for the spare slot, unless one of PgBouncer's is free.
func (g *group) takeSpare(ctx context.Context) bool {
	for {
		select {
		case g.spare <- struct{}{}:
			return true
		case <-ctx.Done():
			return false
		case <-time.After(briefWait):
			if g.busy.Load() < int64(g.pool.o.Size) {
				return false
			}
		}
	}
}

// prepareAside runs a batch that executes nothing in a slot that PgBouncer does not know. A program
// such as pgbench blocks in PQprepare while its other connections hold all of PgBouncer's slots.
func (c *client) prepareAside(batch []byte) error {
	near, far := net.Pipe()
	defer near.Close() //nolint:errcheck // a pipe
	stop := context.AfterFunc(c.ctx, func() { _ = near.Close() })
	defer stop()
	s := c.pool.newSlot(far)
	s.client, s.spare = c, true
	c.pool.work.Go(func() {
		defer s.close()
		for s.request() == nil {
		}
	})
	c.pool.work.Go(func() { _, _ = near.Write(batch) })
	err := c.relayAnswers(newWire(near))
	if err != nil {
		c.end(ownError(connectionFailure, "the server connection was lost; connect again"))
	}
	return err
}
