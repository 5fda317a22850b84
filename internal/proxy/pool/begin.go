package pool

import (
	"bytes"
	"slices"

	"github.com/jackc/pgx/v5/pgproto3"
)

// The pool answers a plain BEGIN itself, and sends it ahead of the client's next message. That saves a
// round trip. client.sendAhead has the reason why that message cannot run outside the transaction.

// maxBegin bounds the size of a Query that may be a plain BEGIN.
const maxBegin = 64

var (
	readyInTransaction = &pgproto3.ReadyForQuery{TxStatus: 'T'}
	beginAnswer        = encode(&pgproto3.CommandComplete{CommandTag: []byte("BEGIN")}, readyInTransaction)
	startAnswer        = encode(&pgproto3.CommandComplete{CommandTag: []byte("START TRANSACTION")}, readyInTransaction)

	// beginRequest leaves neither the unnamed statement nor the unnamed portal, like the Query that it stands for.
	beginRequest = encode(&pgproto3.Parse{Query: "BEGIN"}, &pgproto3.Bind{}, &pgproto3.Execute{},
		&pgproto3.Close{ObjectType: 'P'}, &pgproto3.Close{ObjectType: 'S'})
)

// closesInBegin counts the Close messages in beginRequest.
const closesInBegin = 2

// answerToBegin returns Postgres's answer to the body of a Query that only begins a transaction, without
// options or comments. For any other body it returns nil.
func answerToBegin(query []byte) []byte {
	const space = " \t\r\n"
	text, terminated := bytes.CutSuffix(query, []byte{0})
	if !terminated {
		return nil
	}
	text = bytes.TrimSuffix(bytes.Trim(text, space), []byte(";"))
	first, second := text, []byte(nil)
	if i := bytes.IndexAny(text, space); i >= 0 {
		first, second = text[:i], bytes.Trim(text[i:], space)
	}
	switch {
	case is(first, "begin") && (len(second) == 0 || is(second, "transaction", "work")):
		return beginAnswer
	case is(first, "start") && is(second, "transaction"):
		return startAnswer
	}
	return nil
}

// deferBegin reports whether it has consumed and answered the next message, which is a Query.
func (c *client) deferBegin(body []byte, size int) bool {
	pipelined := c.in.Buffered() > size // the client is not waiting for the answer
	if size > maxBegin || pipelined {
		return false
	}
	answer := answerToBegin(body)
	if answer == nil || !c.mayDefer.Swap(false) {
		return false
	}
	_, _ = c.in.Discard(size)
	c.beginDeferred = true
	c.tell(answer)
	return true
}

// tellReady sends messages that end with ReadyForQuery, or none, and decides about the client's next BEGIN.
// The caller has claimed b, which is nil at the login.
func (c *client) tellReady(messages []byte, b *backend) {
	// Without messages, the backend's goroutine may still have the last answer to send.
	mayDefer := messages != nil && !c.settings.timesBegin() && !c.login.initial.timesBegin()
	if b != nil {
		mayDefer = mayDefer && !b.pinned && !b.isSuspect() && !b.login.initial.timesBegin()
	}
	c.writing.Lock()
	defer c.writing.Unlock()
	c.mayDefer.Store(mayDefer) // under the lock, so that the answer to a BEGIN follows these messages
	c.write(messages)
}

// idleTimeouts depend on the moment at which a transaction begins.
var idleTimeouts = []string{"idle_in_transaction_session_timeout", "idle_session_timeout", "transaction_timeout"}

// timesBegin reports whether a timeout counts from a BEGIN, stops at one, or may well cancel one.
func (s settings) timesBegin() bool {
	isSet := func(name string) bool { return s[name] != "" && s[name] != "0" }
	return slices.ContainsFunc(idleTimeouts, isSet) || isSet("statement_timeout") && s.hasShortTimeout()
}
