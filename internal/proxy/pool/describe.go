package pool

import (
	"bytes"
	"fmt"
	"slices"

	"github.com/jackc/pgx/v5/pgproto3"
)

// Postgres fixes a prepared statement's parameter types and columns, and drivers decode by them. A
// Parse on another backend would derive both anew, so the ledger records them and holds it to them.

// resultTypeChanged is Postgres's error. Drivers recognise it by its routine, and prepare again.
var resultTypeChanged = encode(&pgproto3.ErrorResponse{Severity: "ERROR", SeverityUnlocalized: "ERROR", Code: notSupported,
	Message: "cached plan must not change result type", File: "plancache.c", Routine: "RevalidateCachedQuery"})

// describe returns a Describe whose answers the client does not see.
func (l *ledger) describe(name string, s *statement) []byte {
	l.owed = append(l.owed, debt{kind: 't', name: name, about: s, injected: true})
	return encode(&pgproto3.Describe{ObjectType: 'S', Name: name})
}

// description records a ParameterDescription, a RowDescription or a NoData, and reports whether it is the client's.
func (l *ledger) description(kind byte, body []byte) bool {
	if kind == 't' && len(l.owed) > 0 && l.owed[0].kind == 't' {
		l.describing, l.owed = &l.owed[0], l.owed[1:]
	}
	d := l.describing
	if d == nil { // a portal's or a simple query's
		return l.answered('T')
	}
	if kind != 't' {
		l.describing = nil
	}
	switch s := d.about; {
	case s == nil:
	case kind == 't':
		if !s.described {
			s.fixParameters(body)
		}
	case !s.described:
		s.described, s.columns = true, columnsOf(body)
	case d.injected && s.columns != columnsOf(body):
		l.changed = d
	}
	return !d.injected
}

// fixParameters writes the types that Postgres has inferred into the Parse.
func (s *statement) fixParameters(description []byte) {
	name, rest := cString(s.parse[headerSize:])
	sql, _ := cString(rest)
	s.parse = frame('P', slices.Concat(name, []byte{0}, sql, []byte{0}, description)) // both list the types alike
}

// spelling says whether a text has characters whose meaning depends on a setting.
type spelling struct{ nonASCII, backslash bool }

func (s *spelling) note(text []byte) {
	s.nonASCII = s.nonASCII || slices.ContainsFunc(text, func(c byte) bool { return c >= 0x80 })
	s.backslash = s.backslash || bytes.IndexByte(text, '\\') >= 0
}

// reading returns the current values of the settings that decide what a statement's text means, or ""
// if none does. A Parse under other values would give another statement.
func (l *ledger) reading(s *statement) (values string) {
	var text spelling
	if s.spool != nil {
		text = s.spool.spelling
	}
	text.note(s.sql())
	if text.nonASCII {
		values = l.status["client_encoding"]
	}
	if text.backslash {
		values += " " + l.status["standard_conforming_strings"]
	}
	return values
}

// columnsOf returns the names and types in a RowDescription, or "" for a NoData.
func columnsOf(body []byte) string {
	var row pgproto3.RowDescription
	if row.Decode(body) != nil {
		return ""
	}
	columns := []byte("columns")
	for _, f := range row.Fields {
		columns = fmt.Appendf(columns, " %q %d %d", f.Name, f.DataTypeOID, f.TypeModifier)
	}
	return string(columns)
}

// verified ends verifying once the columns have arrived or never will. If they have changed, it returns
// a Close. Postgres then refuses the client's message, and aborts the transaction without running it.
func (l *ledger) verified() (ahead []byte) {
	owes := func(match func(debt) bool) bool { return slices.ContainsFunc(l.owed, match) }
	skipped := l.failed && !owes(isReady)
	if !skipped && (l.describing != nil || owes(func(d debt) bool { return d.kind == 't' && d.injected })) {
		return nil
	}
	d := l.changed
	l.verifying, l.changed = false, nil
	if d == nil {
		return nil
	}
	delete(l.prepared, d.name)
	l.owed, l.refusing = slices.Insert(l.owed, 0, debt{kind: '3', injected: true}), true
	return encode(&pgproto3.Close{ObjectType: 'S', Name: d.name})
}

// failure records an ErrorResponse, and reports whether the client gets resultTypeChanged in its place.
func (l *ledger) failure(body []byte) (replace bool) {
	replace = l.refusing && decodeError(body).Code == unknownStatement
	l.failed, l.refusing = true, false
	if len(l.owed) > 0 && l.owed[0].unnamed != nil { // a Parse drops the unnamed statement before it fails
		l.owed[0].unnamed = &dropped{}
	}
	l.skipQueries()
	return replace
}
