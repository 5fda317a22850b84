package pool

import (
	"bytes"
	"maps"
	"slices"
	"testing"

	"github.com/jackc/pgx/v5/pgproto3"
)

// model answers messages as Postgres's main loop does. A statement's text is its outcome: "bad" does not
// parse, "fails" fails when it runs, and any other is the command tag.
type model struct {
	statements map[string]string
	portal     string
	skipping   bool
	answers    [][]byte
}

func (m *model) say(kind byte, text string) { m.answers = append(m.answers, frame(kind, []byte(text))) }

func (m *model) refuse(code string) {
	m.answers = append(m.answers, encode(&pgproto3.ErrorResponse{Severity: "ERROR", Code: code}))
	m.skipping = true
}

func (m *model) run(sql string) {
	if sql == "bad" || sql == "fails" || sql == "" {
		m.refuse("22012")
		return
	}
	if sql == "DEALLOCATE ALL" {
		maps.DeleteFunc(m.statements, func(name, _ string) bool { return name != "" })
	}
	m.say('C', sql+"\x00")
}

func (m *model) receive(messages []byte) {
	for len(messages) > 0 {
		kind, size, _ := header(messages)
		if body := messages[headerSize:size]; !m.skipping || kind == 'S' {
			m.handle(kind, body)
		}
		messages = messages[size:]
	}
}

func (m *model) handle(kind byte, body []byte) {
	name, _ := statementOf(kind, body)
	sql, exists := m.statements[name]
	first, rest := cString(body)
	second, _ := cString(rest)
	switch {
	case kind == 'Q':
		delete(m.statements, "")
		m.run(string(first))
		fallthrough
	case kind == 'S':
		m.skipping, m.portal = false, ""
		m.say('Z', "I")
	case kind == 'P' && string(second) == "bad", kind == 'P' && exists && name != "":
		if name == "" {
			delete(m.statements, "")
		}
		m.refuse("42P05")
	case kind == 'P':
		m.statements[name] = string(second)
		m.say('1', "")
	case (kind == 'B' || kind == 'D') && !exists:
		m.refuse(unknownStatement)
	case kind == 'B':
		m.portal = sql
		m.say('2', "")
	case kind == 'D':
		m.say('t', "\x00\x00")
		m.answers = append(m.answers, encode(&pgproto3.RowDescription{}))
	case kind == 'E':
		m.run(m.portal)
	case kind == 'C':
		delete(m.statements, name)
		m.say('3', "")
	}
}

// relayed is a client's session through the pool, without the I/O.
type relayed struct {
	client  *client
	backend *backend
	server  *model
	heard   [][]byte
}

// deliver passes on one of the server's answers, if there is one.
func (r *relayed) deliver() bool {
	if len(r.server.answers) == 0 {
		return false
	}
	message := r.server.answers[0]
	r.server.answers = r.server.answers[1:]
	if told, pass, _ := r.client.observe(r.backend, message[0], message[headerSize:]); pass {
		r.heard = append(r.heard, message)
	} else if told != nil {
		r.heard = append(r.heard, told)
	}
	return true
}

// send does what client.record does. Between transactions, move gives the client an empty backend.
func (r *relayed) send(t *testing.T, message []byte, move bool) {
	c, kind, body := r.client, message[0], message[headerSize:]
	if c.active == nil {
		if len(r.server.answers) > 0 || r.server.skipping {
			t.Fatal("the backend was released before it had finished")
		}
		if move {
			r.backend, r.server = &backend{prepared: map[string]bool{}}, &model{statements: map[string]string{}}
		}
		c.active = r.backend
		c.ledger.begin(r.backend.prepared, &catalog{}, false)
	}
	c.idle, c.sending = false, true // a request that waits keeps the backend
	await := func() {
		if !r.deliver() {
			t.Fatal("the client waits for an answer that is not coming")
		}
	}
	for c.ledger.undecided(kind, body) {
		await()
	}
	r.server.receive(c.ledger.request(kind, body, message))
	for c.ledger.verifying {
		r.server.receive(c.ledger.verified())
		if c.ledger.verifying {
			await()
		}
	}
	r.server.receive(append(slices.Clone(message), c.ledger.behind...))
	c.ledger.behind, c.idle, c.sending = nil, false, false
}

func drawMessage(draw byte) []byte {
	name, sql := []string{"", "a", "b"}[draw/8%3], []string{"SELECT 1", "SELECT 2", "bad", "fails", "DEALLOCATE ALL"}[draw/24%5]
	return encode([]pgproto3.Message{&pgproto3.Parse{Name: name, Query: sql}, &pgproto3.Bind{PreparedStatement: name}, &pgproto3.Execute{}, &pgproto3.Sync{},
		&pgproto3.Describe{ObjectType: 'S', Name: name}, &pgproto3.Close{ObjectType: 'S', Name: name}, &pgproto3.Query{String: sql}, &pgproto3.Sync{}}[draw%8])
}

// FuzzProtocolState pipelines any messages, with any delay of the answers and any changes of backend.
// The client must hear what it would from a server of its own, and must release its backend at the end.
func FuzzProtocolState(f *testing.F) {
	f.Add([]byte{8, 0, 3, 255, 9, 1, 2, 0, 3, 0})
	f.Add([]byte{8, 0, 3, 255, 48, 1, 13, 0, 32, 0, 3, 0, 9, 0, 2, 0})
	f.Add([]byte{8, 0, 3, 0, 102, 0, 32, 0, 3, 255, 9, 1, 2, 0})
	f.Fuzz(func(t *testing.T, draws []byte) {
		direct := &model{statements: map[string]string{}}
		r := &relayed{client: &client{ledger: *newLedger()}, backend: &backend{prepared: map[string]bool{}}, server: &model{statements: map[string]string{}}}
		for pair := range slices.Chunk(append(draws[:len(draws)&^1:len(draws)&^1], 3, 0), 2) {
			message := drawMessage(pair[0])
			direct.receive(message)
			r.send(t, message, pair[1]&1 == 1)
			for range pair[1] >> 4 {
				r.deliver()
			}
		}
		for r.deliver() {
		}
		if r.client.active != nil {
			t.Errorf("the backend was not released: %+v", r.client.ledger)
		}
		if !slices.EqualFunc(r.heard, direct.answers, bytes.Equal) {
			t.Errorf("pooled: %q\ndirect: %q", r.heard, direct.answers)
		}
	})
}
