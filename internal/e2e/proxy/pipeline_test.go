package proxy

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5/pgproto3"

	"github.com/holdfast-db/holdfast/internal/testutil/clustertest"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

type messages = []pgproto3.FrontendMessage

// write is sent at once, and answered with this many ReadyForQuery messages.
type write struct {
	ready int
	sent  messages
	holds bool // it leaves a transaction open on the server
}

func parse(name, sql string) messages { return messages{&pgproto3.Parse{Name: name, Query: sql}} }
func simple(sql string) messages      { return messages{&pgproto3.Query{String: sql}} }
func execute(name string) messages {
	return messages{&pgproto3.Bind{PreparedStatement: name}, &pgproto3.Execute{}}
}
func batch(ready int, parts ...messages) write {
	return write{ready: ready, sent: slices.Concat(parts...)}
}

// converse returns the answers. Another client runs a query after each write that leaves it the backend.
func converse(t *testing.T, address string, writes ...write) (answers string) {
	own, other := mustShare(t, address, "")
	ctx, cancel := context.WithTimeout(t.Context(), clustertest.Timeout)
	defer cancel()
	defer own.Close(ctx)   //nolint:errcheck // a test's
	defer other.Close(ctx) //nolint:errcheck // a test's
	for _, w := range writes {
		for _, m := range w.sent {
			own.Frontend().Send(m)
		}
		if err := own.Frontend().Flush(); err != nil {
			t.Fatal(err)
		}
		for w.ready > 0 {
			m, err := own.ReceiveMessage(ctx)
			switch m := m.(type) {
			case nil:
				t.Fatalf("%s: %v", answers, err)
			case *pgproto3.ErrorResponse:
				answers += m.Code + " "
			case *pgproto3.CommandComplete:
				answers += string(m.CommandTag) + " "
			case *pgproto3.DataRow:
				answers += fmt.Sprintf("%q ", m.Values)
			case *pgproto3.ReadyForQuery:
				answers, w.ready = answers+fmt.Sprintf("%c; ", m.TxStatus), w.ready-1
			default:
				answers += strings.TrimPrefix(fmt.Sprintf("%T ", m), "*pgproto3.")
			}
		}
		if !w.holds {
			mustQuery(t, other, "SELECT 1")
		}
	}
	return answers
}

func TestPooledPipelines(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c, pooled, direct := startPoolOfOne(t)
	mustQuery(t, mustConnect(t, direct, ""), "CREATE TABLE copied (n int)")
	sync, bad, closeS := messages{&pgproto3.Sync{}}, parse("", "selec"), messages{&pgproto3.Close{ObjectType: 'S', Name: "s"}}
	copyIn := func(row string) messages {
		return slices.Concat(parse("", "COPY copied FROM STDIN"), execute(""), sync, messages{&pgproto3.CopyData{Data: []byte(row)}, &pgproto3.CopyDone{}}, sync)
	}
	prepare, use := batch(1, parse("s", "SELECT 'A'"), sync), batch(1, execute("s"), sync)
	for name, w := range map[string]write{
		"skipped use":         batch(3, bad, execute("s"), sync, execute("s"), sync, messages{&pgproto3.Describe{ObjectType: 'S', Name: "s"}}, sync),
		"skipped replacement": batch(2, bad, closeS, parse("s", "SELECT 'B'"), sync, execute("s"), sync),
		"skipped close":       batch(2, execute("s"), bad, closeS, sync, parse("s", "SELECT 'B'"), sync),
		"close":               batch(3, closeS, sync, execute("s"), sync, parse("s", "SELECT 'B'"), sync),
		"failed parse":        batch(3, closeS, parse("s", "selec"), sync, parse("s", "SELECT 'B'"), sync, execute("s"), sync),
		"skipped deallocate":  batch(2, parse("d", "DEALLOCATE s"), bad, execute("d"), sync, execute("s"), sync),
		"failed deallocate":   batch(4, simple("BEGIN; SELECT 1/0"), simple("DEALLOCATE s"), simple("ROLLBACK"), execute("s"), sync),
		"deallocate":          batch(2, simple("DEALLOCATE s"), parse("s", "SELECT 'B'"), sync),
		"no CommandComplete": batch(2, parse("", ""), execute(""), parse("", "VALUES (1), (2)"), messages{&pgproto3.Bind{}, &pgproto3.Execute{MaxRows: 1}},
			execute("s"), simple("SELECT 1/0"), sync),
		"copy":                      batch(3, copyIn("1\n"), copyIn("2\n"), execute("s"), sync),
		"failed copy":               batch(1, copyIn("x\n")),
		"query after Parse":         batch(1, bad, simple("SELECT 6"), sync),
		"deallocate all":            batch(2, simple("DEALLOCATE ALL"), parse("s", "SELECT 'B'"), sync),
		"deallocate all in a batch": batch(1, parse("", "DEALLOCATE ALL"), execute(""), parse("s", "SELECT 'B'"), sync),
		"query after Bind":          batch(2, execute("missing")[:1], simple("SELECT 6"), sync, execute("s"), sync),
		"query after Describe":      batch(1, messages{&pgproto3.Describe{ObjectType: 'P', Name: "missing"}}, simple("SELECT 6"), sync),
		"query after Execute":       batch(2, parse("", "SELECT 1/(random()*0)::int"), execute(""), simple("SELECT 6"), sync, execute("s"), sync),
	} {
		t.Run(name, func(t *testing.T) {
			if want, got := converse(t, direct, prepare, w, use), converse(t, pooled, prepare, w, use); got != want {
				t.Errorf("direct: %s\npooled: %s", want, got)
			}
		})
	}
	t.Run("skipped replacement of the unnamed statement", func(t *testing.T) {
		writes := []write{batch(1, parse("", "SELECT 'A'"), execute("missing"), parse("", "SELECT 'B'"), sync), batch(1, execute(""), sync)}
		if want, got := converse(t, direct, writes...), converse(t, pooled, writes...); got != want {
			t.Errorf("direct: %s\npooled: %s", want, got)
		}
	})
	for sql, set := range map[string]string{"SELECT ascii('é')": "client_encoding = latin1", `SELECT length('a\n')`: "standard_conforming_strings = off"} {
		t.Run(set, func(t *testing.T) {
			first, change := batch(1, parse("s", sql), sync), batch(1, simple("SET escape_string_warning = off; SET "+set))
			if got := converse(t, pooled, first, change, use); !strings.HasSuffix(got, "I; 0A000 I; ") {
				t.Errorf("the statement was not refused: %s", got)
			}
			writes := []write{first, use, change, batch(1, closeS, parse("s", sql), sync), use}
			if want, got := converse(t, direct, writes...), converse(t, pooled, writes...); got != want {
				t.Errorf("direct: %s\npooled: %s", want, got)
			}
		})
	}
	t.Run("database swap", func(t *testing.T) {
		n := c.Nodes[0]
		n.Exec("postgres", "CREATE DATABASE live", "CREATE DATABASE staged")
		old := mustConnect(t, pooled, "dbname=live")
		mustQuery(t, old, "SELECT 1")
		n.Exec("postgres", "SELECT pg_terminate_backend(pid, 30000) FROM pg_stat_activity WHERE datname = 'live'",
			"ALTER DATABASE live RENAME TO retired", "ALTER DATABASE staged RENAME TO live")
		expect(t, mustConnect(t, pooled, "dbname=live"), "SELECT 1", "1")
		if _, err := query(old, "SELECT 1"); sqlState(err) != "57P01" {
			t.Errorf("the old session got %v", err)
		}
	})
}
