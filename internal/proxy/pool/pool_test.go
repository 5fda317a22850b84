package pool

import (
	"bufio"
	"bytes"
	"fmt"
	"io"
	"net"
	"slices"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5/pgproto3"
)

// e2e/proxy has the tests with Postgres.

func TestScan(t *testing.T) {
	for sql, want := range map[string]hints{
		"SELECT temp FROM public.weather":               {},
		"UPDATE s.t SET a = 1;":                         {sets: true},
		"UPDATE t SET a = 1; SET app.x = 2":             {sets: true, names: []string{"app.x"}},
		`/* hi */ set session "App"."x" to 1.5`:         {sets: true, names: []string{"App.x"}},
		"BEGIN; SET LOCAL app.x = 1":                    {},
		"SELECT set_config('app.x', $1, true)":          {},
		"SELECT set_config('app.x', f(1, true), false)": {changes: true, names: []string{"app.x"}},
		"SELECT set_config('app.x', 'a, true)', false)": {changes: true, names: []string{"app.x"}},
		"SELECT pg_advisory_xact_lock(1)":               {},
		"SELECT PG_TRY_ADVISORY_LOCK_SHARED(1)":         {changes: true},
		"SELECT 1 INTO TEMP t":                          {changes: true},
		"SELECT set_config('app.' || 'x', 'a', false)":  {changes: true, taints: true, names: []string{"app."}},
		`SET U&"\0078" = 1`:                             {sets: true, changes: true, taints: true},
		"UPDATE pg_settings SET setting = '1'":          {sets: true, changes: true},
		"SELECT setseed (0.5)":                          {taints: true},
		"UPDATE t SET seed = 1":                         {sets: true},
		`SELECT public."Set_Tenant"(1)`:                 {changes: true, names: []string{"public.Set_Tenant"}},
		"SELECT reseed()":                               {changes: true, taints: true},
		"SELECT set_tenant_name FROM t":                 {},
		"SELECT query_to_xml($1, true, true, '')":       {changes: true},
		"SELECT app.pg_catalog.pg_advisory_lock(1)":     {changes: true, names: []string{"app.pg_catalog.pg_advisory_lock"}},
		"DEALLOCATE PREPARE A1":                         {deallocates: "a1"},
		`deallocate "A 1"`:                              {deallocates: "A 1"},
	} {
		if got := scan([]byte(sql), &catalog{stateful: map[string]bool{"set_tenant": false, "reseed": true}}); got.sets != want.sets || got.taints != want.taints || got.changes != want.changes || got.deallocates != want.deallocates || !slices.Equal(got.names, want.names) {
			t.Errorf("%s: %+v", sql, got)
		}
	}
}

func TestOnlyDDLThatNamesCodeChangesTheCatalog(t *testing.T) {
	for sql, want := range map[string]bool{
		"CREATE TEMP TABLE t (id serial PRIMARY KEY, at timestamptz DEFAULT now())":   false,
		"DO $$ BEGIN CREATE TEMP TABLE t (); ALTER TABLE t ADD a int; END $$":         false,
		"SELECT set_config('app.x', '1', true), set_tenant(1)":                        false,
		"CREATE TEMP TABLE t (a text DEFAULT pg_catalog.set_config('a.b', '', true))": true,
		"ALTER TABLE t ADD CHECK (public.Set_Tenant(1) <> '')":                        true,
		"CREATE POLICY own ON t USING (a = current_setting('app.x'))":                 true,
		`CREATE VIEW v AS SELECT U&"set\005ftenant"(1)`:                               true,
		"CREATE TRIGGER t AFTER INSERT ON t EXECUTE PROCEDURE f()":                    true,
		"DO $$ BEGIN EXECUTE (SELECT sql FROM t); END $$":                             true,
	} {
		if got := scan([]byte(sql), &catalog{stateful: map[string]bool{"set_tenant": false}}); got.defines != want {
			t.Errorf("%s: %v", sql, got.defines)
		}
	}
}

func newLedger() *ledger {
	return &ledger{statements: map[string]*statement{}, prepared: map[string]bool{}, catalog: &catalog{}}
}

func (l *ledger) send(messages ...pgproto3.Message) (ahead []byte) {
	for _, m := range messages {
		whole := encode(m)
		ahead = append(ahead, l.request(whole[0], whole[headerSize:], whole)...)
	}
	return ahead
}

func TestLedgerPreparesAgain(t *testing.T) {
	l, parse := newLedger(), &pgproto3.Parse{Name: "a", Query: "SELECT 1"}
	l.send(parse, &pgproto3.Parse{Name: "failed"}, &pgproto3.Sync{})
	if !l.answered('1') || !l.ready() || l.statements["failed"] != nil {
		t.Fatalf("%+v", l)
	}
	clear(l.prepared) // another backend
	bind := &pgproto3.Bind{PreparedStatement: "a"}
	for _, skipped := range []bool{true, false} {
		if ahead := l.send(bind, bind, &pgproto3.Sync{}); !bytes.Equal(ahead, encode(parse)) || !skipped && l.answered('1') || !l.ready() {
			t.Fatalf("sent %q, %+v", ahead, l)
		}
	}
	if ahead := l.send(bind); ahead != nil {
		t.Errorf("sent %q", ahead)
	}
}

func TestLedgerKeepsTheClientUntilAllIsAnswered(t *testing.T) {
	l, execute, sync := newLedger(), &pgproto3.Execute{}, &pgproto3.Sync{}
	l.send(&pgproto3.Query{}, execute, sync, execute)
	for range 2 {
		if l.ready() {
			t.Error("released within a pipeline")
		}
	}
	l.send(sync)
	l.copying = true // so Postgres ignores that Sync
	l.send(&pgproto3.CopyData{}, &pgproto3.CopyDone{}, sync)
	if !l.ready() {
		t.Errorf("not released after a COPY: %+v", l)
	}
}

// script is a peer that has already said everything.
type script struct {
	net.Conn
	r io.Reader
}

func (s script) Read(b []byte) (int, error)  { return s.r.Read(b) }
func (s script) Write(b []byte) (int, error) { return len(b), nil }

// FuzzClientInput gives the same bytes to everything that reads what a client sends.
func FuzzClientInput(f *testing.F) {
	f.Add(encode(&pgproto3.StartupMessage{ProtocolVersion: pgproto3.ProtocolVersion30, Parameters: map[string]string{"user": "app"}}))
	f.Add(encode(&pgproto3.SASLInitialResponse{AuthMechanism: mechanism, Data: []byte("n,,n=,r=x")}, &pgproto3.SASLResponse{Data: []byte("c=biws,r=x,p=")}))
	f.Add(encode(&pgproto3.Parse{Name: "a", Query: "SELECT set_config($1, 'é', false)"}, &pgproto3.Bind{PreparedStatement: "a"}, &pgproto3.Describe{ObjectType: 'S'},
		&pgproto3.Query{String: "DEALLOCATE a"}, &pgproto3.Sync{}, &pgproto3.CopyDone{}))
	f.Fuzz(func(t *testing.T, input []byte) {
		_, _ = parseStartup(input)
		_, _ = parseVerifier(string(input))
		newCatalog([]definition{{name: string(input), arguments: string(input), body: string(input)}}).find(input)
		if _, err := mockVerifier("secret", "app").challenge(newWire(script{r: bytes.NewReader(input)}), []byte("binding")); err == nil {
			t.Error("logged in without a password")
		}
		if sql := constant(string(input)); strings.Count(sql, "'") != 2 || strings.Count(sql, `\`) != strings.Count(sql, `\x`) || strings.Contains(sql, "\x00") {
			t.Errorf("%q is not quoted", sql)
		}
		var copied bytes.Buffer
		out := bufio.NewWriter(&copied)
		if newWire(script{r: bytes.NewReader(input)}).forward(out, len(input)) != nil || !bytes.Equal(copied.Bytes(), input) {
			t.Error("forward changed the bytes")
		}
		for w, l := newWire(script{r: bytes.NewReader(input)}), newLedger(); ; {
			kind, body, err := w.receive(maxMessage)
			if err != nil {
				return
			}
			l.request(kind, body, frame(kind, body))
			l.copying = len(body)%2 == 0
			if len(body)%3 == 0 {
				l.answered('1')
				l.description("tTn"[len(body)/3%3], body)
				l.verified()
				l.ready()
			}
		}
	})
}

func TestLedgerHoldsNothingOfASkippedBatch(t *testing.T) {
	l := newLedger()
	l.send(&pgproto3.Parse{Query: "bad"})
	l.failure(nil)
	for range 1000 {
		l.send(&pgproto3.Parse{}, &pgproto3.Bind{}, &pgproto3.Execute{})
	}
	l.send(&pgproto3.Sync{})
	if owed := len(l.owed); owed > 2 || !l.ready() {
		t.Errorf("%d debts", owed)
	}
}

// BenchmarkPipeline sends one batch to a server that does not answer, as when it waits for a lock.
func BenchmarkPipeline(b *testing.B) {
	for _, rows := range []int{2000, 20000} {
		b.Run(fmt.Sprint("rows=", rows), func(b *testing.B) {
			bind := &pgproto3.Bind{PreparedStatement: "a"}
			body := encode(bind)[headerSize:]
			for b.Loop() {
				l := newLedger()
				l.send(&pgproto3.Parse{Name: "a"})
				for range rows {
					l.undecided('B', body)
					l.send(bind, &pgproto3.Execute{})
				}
			}
		})
	}
}
