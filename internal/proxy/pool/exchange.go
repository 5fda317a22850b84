package pool

import (
	"cmp"
	"encoding/hex"
	"net"
	"time"

	"github.com/jackc/pgx/v5/pgproto3"
)

// exchange collects the answers to the pool's own statements.
type exchange struct {
	last    byte // the kind of message that ends a result
	resets  bool // a notification may be the previous client's
	results []result
	next    int
	done    chan struct{}
}

type result struct {
	rows [][]string
	err  error
}

// expect makes the backend's next messages go to x, until that has n results.
func (b *backend) expect(x *exchange, n int) *exchange {
	x.results, x.done = make([]result, n), make(chan struct{})
	delete(b.prepared, "") // the pool's statements replace the unnamed one
	b.exchange.Store(x)
	return x
}

// collect consumes a message that belongs to no client's transaction. x may be nil.
func (b *backend) collect(x *exchange) error {
	kind, body, err := b.receive(maxMessage)
	switch {
	case err != nil:
		return err
	case kind == 'S':
		b.noteStatus(body)
	case kind == 'A' && (x == nil || !x.resets):
		b.notify(frame(kind, body))
	case kind == 'E' && (x == nil || x.last != 'Z' || isFatal(body)): // see sendAhead
		e := decodeError(body)
		b.fatal.Store(e)
		return e
	case x == nil:
	case kind == 'E':
		x.results[x.next].err = decodeError(body)
	case kind == 'D':
		var row pgproto3.DataRow
		if row.Decode(body) != nil {
			return errMalformed
		}
		values := make([]string, len(row.Values))
		for i, v := range row.Values {
			values[i] = string(v)
		}
		x.results[x.next].rows = append(x.results[x.next].rows, values)
	case kind == x.last:
		x.next++
		if x.next == len(x.results) {
			b.exchange.Store(nil)
			close(x.done)
		}
	}
	return nil
}

// notify passes a notification to the backend's owner.
func (b *backend) notify(message []byte) {
	p := b.group.pool
	p.mu.Lock()
	c := b.owner
	p.mu.Unlock()
	if c != nil {
		c.tell(message)
	}
}

// roundTrip sends a request that Postgres answers with n ReadyForQuery messages. After an error that
// is not an *sqlError, the backend is dead.
func (b *backend) roundTrip(request []byte, n int) []result {
	x := b.expect(&exchange{last: 'Z'}, n)
	hung := time.AfterFunc(LoginTimeout, b.close)
	defer hung.Stop()
	if _, err := b.Write(request); err != nil {
		b.close()
	}
	select {
	case <-x.done:
	case <-b.closed:
		for i := x.next; i < n; i++ {
			x.results[i].err = net.ErrClosed
		}
	}
	return x.results
}

// query runs statements that change nothing, in one round trip. It runs those again that the
// session's statement_timeout cancels, without one.
func (b *backend) query(statements ...string) []result {
	var request []byte
	for _, sql := range statements {
		request = append(request, encode(&pgproto3.Query{String: sql})...)
	}
	results := b.roundTrip(request, len(statements))
	for i, sql := range statements {
		for try := 0; try < 5 && hasCode(results[i].err, queryCanceled); try++ { // the timeout still applies to SHOW and SET
			results[i] = b.queryWithoutTimeout(sql)
		}
	}
	return results
}

// queryWithoutTimeout puts the session's own timeout into a row that lists that setting.
func (b *backend) queryWithoutTimeout(sql string) result {
	both := b.roundTrip(encode(&pgproto3.Query{String: "SHOW statement_timeout"}, &pgproto3.Query{String: "SET LOCAL statement_timeout = 0; " + sql}), 2)
	if err := cmp.Or(both[0].err, both[1].err); err != nil {
		return result{err: err}
	}
	for _, row := range both[1].rows {
		if len(row) > 1 && unhex(row[0]) == "statement_timeout" {
			row[1] = hex.EncodeToString([]byte(both[0].rows[0][0]))
		}
	}
	return both[1]
}

// hexOf returns SQL that gives text in the database's encoding, whatever client_encoding is.
func hexOf(text string) string {
	return "pg_catalog.encode(pg_catalog.convert_to(" + text + ", pg_catalog.getdatabaseencoding()), 'hex')"
}

func unhex(text string) string {
	b, _ := hex.DecodeString(text)
	return string(b)
}
