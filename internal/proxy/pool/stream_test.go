package pool

import (
	"bufio"
	"bytes"
	"log/slog"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5/pgproto3"
)

// FuzzScanInPieces puts a statement behind padding of any length, so that the scanner cuts it anywhere.
func FuzzScanInPieces(f *testing.F) {
	for _, sql := range []string{`SET "app"."x" = 1`, "SELECT set_config('app.x', NULL, true), setseed (1)", "RESET app.x; DEALLOCATE ALL", "a = 1; SET b.c = 2", "s.reseed()"} {
		for shift := range len(sql) {
			f.Add("UPDATE ", sql, uint16(3*lookahead-shift-7), uint16(0))
		}
	}
	code := &catalog{stateful: map[string]bool{"reseed": true}}
	f.Fuzz(func(t *testing.T, start, sql string, padding, piece uint16) {
		if len(start)+len(sql) > longWord {
			t.Skip("a longer word may be cut")
		}
		text := []byte(start + strings.Repeat(" ", int(padding)) + sql + strings.Repeat(" ", 5*lookahead) + sql)
		s := &scanner{code: code}
		for part := range slices.Chunk(text, int(piece)+1) {
			_, _ = s.Write(part)
		}
		if got, want := s.end(), scan(text, code); !reflect.DeepEqual(got, want) {
			t.Errorf("in pieces: %+v\nwhole: %+v", got, want)
		}
	})
}

func TestScannerHoldsOnePiece(t *testing.T) {
	for _, filler := range []string{"x", " ", `"`, "a.b,", "set"} {
		s, piece := &scanner{code: &catalog{}}, bytes.Repeat([]byte(filler), 2000)
		for range 200 {
			_, _ = s.Write(piece)
		}
		_, _ = s.Write([]byte("; SET app.x = 1"))
		if h := s.end(); !h.sets || !slices.Contains(h.names, "app.x") || cap(s.pending) > 4*bufferSize {
			t.Errorf("after %q: %d bytes, %+v", filler, cap(s.pending), h)
		}
	}
}

// streamed returns a client within a transaction that has read input, and what it has sent to its backend.
func streamed(t *testing.T, dir string, input []byte) (*client, *bytes.Buffer) {
	sent := &bytes.Buffer{}
	c := &client{wire: newWire(script{r: bytes.NewReader(input)}), requests: bufio.NewWriter(sent), ledger: *newLedger(), active: &backend{},
		pool: &Pool{o: Options{SpoolDir: dir, Log: slog.New(slog.DiscardHandler)}}}
	t.Cleanup(func() {
		for _, s := range c.spools {
			s.close()
		}
	})
	return c, sent
}

// FuzzStreamedParse: Postgres gets the same Parse at first, and when the statement is prepared again.
func FuzzStreamedParse(f *testing.F) {
	f.Add([]byte("\x00SELECT 1\x00\x00\x00"), uint16(0))
	f.Add([]byte("name\x00SELECT $1\x00\x00\x01\x00\x00\x00\x17"), uint16(bufferSize-22))
	f.Fuzz(func(t *testing.T, body []byte, padding uint16) {
		at := bytes.IndexByte(body, 0) + 1
		message := frame('P', slices.Concat(body[:at], bytes.Repeat([]byte{' '}, int(padding)), body[at:]))
		c, sent := streamed(t, t.TempDir(), message)
		head, _ := c.peek(len(message))
		if c.streamParse(head, len(message)) != nil {
			if bytes.Count(body, []byte{0}) > 1 && at < bufferSize/2 || sent.Len() >= len(message) {
				t.Fatalf("refused after %d bytes", sent.Len())
			}
			return
		}
		if !bytes.HasPrefix(sent.Bytes(), message) {
			t.Fatalf("sent %q", sent)
		}
		sent.Reset()
		clear(c.ledger.prepared)
		if err := c.sendWithText(c.ledger.ensure(string(body[:at-1])), c.ledger.spooled); err != nil || c.requests.Flush() != nil || !bytes.Equal(sent.Bytes(), message) {
			t.Errorf("sent %q again, %v", sent, err)
		}
	})
}

func TestSpoolsEndWithTheirStatements(t *testing.T) {
	long := encode(&pgproto3.Parse{Query: strings.Repeat(" ", maxHeldParse)})
	c, _ := streamed(t, t.TempDir(), bytes.Repeat(long, 5))
	for range 5 {
		if err := c.request(); err != nil || len(c.spools) > 2 { // an error before this Parse would restore the one before
			t.Fatalf("%d spools, %v", len(c.spools), err)
		}
		c.ledger.answered('1')
	}
	c.ledger.send(&pgproto3.Query{})
	c.idle = c.ledger.ready()
	if !c.endTransaction() || len(c.spools) > 0 {
		t.Errorf("%d spools are left", len(c.spools))
	}
}

func TestStatementWithoutItsSpoolIsRefusedElsewhere(t *testing.T) {
	long := encode(&pgproto3.Parse{Query: "SELECT setseed(0)" + strings.Repeat(" ", maxHeldParse)})
	c, sent := streamed(t, "/does/not/exist", long)
	if err := c.request(); err != nil || !bytes.Equal(sent.Bytes(), long) {
		t.Fatalf("sent %d bytes, %v", sent.Len(), err)
	}
	l := &c.ledger
	l.send(&pgproto3.Bind{})
	if l.refusing || !l.tainted {
		t.Errorf("on its own backend: refusing %v, tainted %v", l.refusing, l.tainted)
	}
	clear(l.prepared)
	if ahead := l.send(&pgproto3.Bind{}); ahead != nil || !l.refusing {
		t.Errorf("on another backend: sent %q", ahead)
	}
}

func BenchmarkScanner(b *testing.B) {
	s, piece := &scanner{code: &catalog{}}, bytes.Repeat([]byte("(1234, 'some text', 5.6, true), "), bufferSize/32)
	b.SetBytes(int64(len(piece)))
	for b.Loop() {
		_, _ = s.Write(piece)
	}
}
