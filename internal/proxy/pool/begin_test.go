package pool

import (
	"bufio"
	"bytes"
	"context"
	"crypto/tls"
	"io"
	"net"
	"regexp"
	"slices"
	"testing"
	"testing/synctest"

	"github.com/jackc/pgx/v5/pgproto3"
)

// FuzzPlainBegin compares the parser with a grammar.
func FuzzPlainBegin(f *testing.F) {
	for _, sql := range []string{"BEGIN", "begin;", " Begin\n Work ; ", "BEGIN TRANSACTION", "start transaction;", "START", "START WORK", "BEGINWORK", "BEGIN;;",
		"BEGIN; DELETE FROM t", "BEGIN READ ONLY", "BEGIN TRANSACTION ISOLATION LEVEL SERIALIZABLE", "BEGIN -- x", "BEGIN\x00", "BEGIN\v", "BEGIN WOR\u212a", ";", ""} {
		f.Add([]byte(sql + "\x00"))
	}
	f.Add([]byte("BEGIN"))
	const space = `[ \t\r\n]`
	grammar := func(words string) *regexp.Regexp {
		return regexp.MustCompile(`^` + space + `*` + words + space + `*;?` + space + `*\x00$`)
	}
	begin, start := grammar(`begin(`+space+`+(work|transaction))?`), grammar(`start`+space+`+transaction`)
	f.Fuzz(func(t *testing.T, query []byte) {
		lower := bytes.Clone(query)
		for i, c := range lower {
			if c >= 'A' && c <= 'Z' {
				lower[i] |= 0x20
			}
		}
		var want []byte
		if begin.Match(lower) {
			want = beginAnswer
		} else if start.Match(lower) {
			want = startAnswer
		}
		if got := answerToBegin(query); !bytes.Equal(got, want) {
			t.Errorf("%q: got %q, want %q", query, got, want)
		}
	})
}

// pipedSession serves a client that owns a backend, and returns the far ends of both connections.
func pipedSession(t *testing.T) (c *client, application, server net.Conn) {
	application, clientEnd := net.Pipe()
	server, backendEnd := net.Pipe()
	p := New(Options{Outages: func() int { return 0 }})
	g := &group{pool: p}
	g.watch.current.Store(&catalog{})
	c = &client{wire: newWire(clientEnd), pool: p, group: g, login: &profile{}, ledger: *newLedger(), requests: bufio.NewWriter(nil)}
	c.ctx, c.end = context.WithCancelCause(t.Context())
	b := &backend{wire: newWire(backendEnd), group: g, login: c.login, owner: c, holder: c, prepared: map[string]bool{}, closed: make(chan struct{}),
		server: Server{Conn: tls.Client(backendEnd, &tls.Config{}), Release: func() {}}}
	c.backend, c.last = b, b
	c.mayDefer.Store(true)
	go b.read()
	go func() {
		for c.request() == nil {
			continue
		}
	}()
	t.Cleanup(func() { _, _ = application.Close(), server.Close() })
	return c, application, server
}

// After an error, Postgres skips messages only until a Sync. Nothing may follow that before the BEGIN has succeeded.
func TestFailedBeginLetsNoStatementPass(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, application, server := pipedSession(t)
		_, _ = application.Write(encode(&pgproto3.Query{String: "BEGIN"}))
		if _, err := io.ReadFull(application, make([]byte, len(beginAnswer))); err != nil {
			t.Fatal(err)
		}
		received := make(chan []byte)
		go func() { all, _ := io.ReadAll(server); received <- all }()
		skipped := encode(&pgproto3.Query{String: "DELETE FROM a"}, &pgproto3.Sync{})
		_, _ = application.Write(append(slices.Clone(skipped), encode(&pgproto3.Query{String: "DELETE FROM b"})...))
		synctest.Wait()
		_, _ = server.Write(encode(&pgproto3.ParseComplete{}, &pgproto3.ErrorResponse{Severity: "ERROR", Code: queryCanceled}))
		if got, want := <-received, slices.Concat(beginRequest, skipped); !bytes.Equal(got, want) {
			t.Errorf("the server got %q, want %q", got, want)
		}
		synctest.Wait()
		if err := context.Cause(c.ctx); !hasCode(err, queryCanceled) {
			t.Errorf("the session's end: %v", err)
		}
	})
}
