package pool

import (
	"bytes"
	"io"
	"slices"
)

// A Query or a Parse that is too long to hold is scanned as it passes. Postgres acts only on a whole
// message, so the ledger learns what the scan has found before the last byte is sent.

const (
	// maxHeldParse is the size up to which a Parse stays in memory. A longer one has a spool.
	maxHeldParse = 1 << 20
	// maxParameterTypes is the size of the longest list of types in a Parse.
	maxParameterTypes = 2 + 4*65535
)

// streamQuery passes on a long Query, of which head is the start.
func (c *client) streamQuery(head []byte, size int) error {
	if first, _ := nextWord(head); !is(first, "deallocate") { // only that needs a message ahead of it
		head = nil
	}
	if _, err := c.record('Q', head, nil); err != nil {
		return err
	}
	text := &scanner{code: c.ledger.catalog}
	if err := c.forwardAllButLast(size, text); err != nil {
		return err
	}
	found := text.end()
	c.mu.Lock()
	c.ledger.queryEnded(found)
	c.mu.Unlock()
	return c.forward(c.requests, 1)
}

// streamParse passes on a long Parse, of which head is the start.
func (c *client) streamParse(head []byte, size int) error {
	name, _, named := bytes.Cut(head, []byte{0})
	if !named {
		return ownError(protocolViolation, "the name of a prepared statement is too long")
	}
	name = slices.Clone(head[:len(name)+1])
	behind, err := c.record('P', name, nil)
	if err != nil {
		return err
	}
	text, file := &scanner{code: c.ledger.catalog}, c.newSpool(string(name[:len(name)-1]))
	parts := &parseSplitter{skip: len(name), text: io.MultiWriter(text, file)}
	if err := c.forwardAllButLast(size, parts); err != nil {
		return err
	}
	if !parts.textEnded || len(parts.types) > maxParameterTypes {
		return ownError(protocolViolation, "invalid Parse message")
	}
	if file.err != nil {
		c.pool.o.Log.Warn("cannot save a long statement, so it cannot move to another server connection; set --state to a writable directory", "error", file.err)
	}
	found := text.end()
	c.mu.Lock()
	c.ledger.parseEnded(frame('P', slices.Concat(name, []byte{0}, parts.types)), file, found)
	c.mu.Unlock()
	if err := c.forward(c.requests, 1); err != nil {
		return err
	}
	_, _ = c.requests.Write(behind)
	return c.forward(c.requests, 0)
}

// forwardAllButLast passes on a message without its last byte, and copies its whole body to tap.
func (c *client) forwardAllButLast(size int, tap io.Writer) error {
	if err := c.forward(c.requests, headerSize); err != nil {
		return err
	}
	for left := size - headerSize; left > 0; {
		if _, err := c.in.Peek(1); err != nil {
			return err
		}
		piece, _ := c.in.Peek(min(left, c.in.Buffered()))
		_, _ = tap.Write(piece)
		if err := c.forward(c.requests, min(len(piece), left-1)); err != nil {
			return err
		}
		left -= len(piece)
	}
	return nil
}

// parseSplitter takes the body of a Parse in pieces, and separates the text from the parameter types.
type parseSplitter struct {
	skip      int // what is left of the name
	text      io.Writer
	textEnded bool
	types     []byte // stops growing once it is too long
}

func (p *parseSplitter) Write(piece []byte) (int, error) {
	skipped := min(p.skip, len(piece))
	p.skip -= skipped
	rest := piece[skipped:]
	if !p.textEnded {
		var text []byte
		text, rest, p.textEnded = bytes.Cut(rest, []byte{0})
		_, _ = p.text.Write(text)
	}
	if len(p.types) <= maxParameterTypes {
		p.types = append(p.types, rest...)
	}
	return len(piece), nil
}

// queryEnded records the hints of a streamed Query, which is the last request.
func (l *ledger) queryEnded(h hints) {
	if l.skipping {
		return
	}
	h.deallocates = "" // request has seen to that
	l.note(h)
	if h.dropsAll && len(l.owed) > 0 {
		l.owed[len(l.owed)-1].dropsAll, l.dropsAllOwed = true, true
	}
}

// parseEnded completes the statement of a streamed Parse, which is the last request.
func (l *ledger) parseEnded(parse []byte, text *spool, h hints) {
	if s := l.parsed; s != nil {
		s.parse, s.spool, s.hints, s.judgedBy = parse, text, h, l.catalog
	}
}

// needs reports whether the client has a spool's statement, or may have it after the answers that are owed.
func (l *ledger) needs(text *spool) bool {
	has := func(s *statement) bool { return s != nil && s.spool == text }
	restores := func(d *dropped) bool { return d != nil && has(d.statement) }
	return has(l.statements[text.name]) || restores(l.dropping) ||
		slices.ContainsFunc(l.owed, func(d debt) bool { return has(d.replaces) || restores(d.dropped) || restores(d.unnamed) })
}

// rejudge scans a statement's spool before a Bind, if the catalog has changed. The caller holds mu.
func (c *client) rejudge(bind []byte) {
	name, _ := statementOf('B', bind)
	s, code := c.ledger.statements[name], c.ledger.catalog
	if s == nil || s.spool == nil || s.judgedBy == code {
		return
	}
	c.mu.Unlock()
	text := &scanner{code: code}
	err := s.spool.copyTo(text)
	c.mu.Lock()
	s.judgedBy = code
	if err != nil {
		s.changes, s.taints, s.defines = true, true, true
		return
	}
	s.hints = text.end()
}

// sendWithText writes what the ledger puts ahead of a client's message, with text in the first Parse.
func (c *client) sendWithText(messages []byte, text *spool) error {
	kind, size, _ := header(messages)
	if kind == 'C' { // see ledger.vacate
		_, _ = c.requests.Write(messages[:size])
		return c.sendWithText(messages[size:], text)
	}
	if err := text.insertInto(c.requests, messages[:size]); err != nil {
		return ownError(connectionFailure, "read the saved text of a prepared statement: "+err.Error())
	}
	_, _ = c.requests.Write(messages[size:])
	return nil
}
