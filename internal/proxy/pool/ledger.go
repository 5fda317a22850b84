package pool

import (
	"bytes"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5/pgproto3"
)

// statement is one that a client has prepared with Parse.
type statement struct {
	parse []byte // the whole message, but without the text if that is in spool
	spool *spool
	hints
	judgedBy  *catalog // see scan
	described bool     // parse names the type of each parameter, and columns is known
	columns   string   // see columnsOf
	reading   string   // see ledger.reading
}

func (s *statement) sql() []byte {
	_, rest := cString(s.parse[headerSize:])
	sql, _ := cString(rest)
	return sql
}

// ledger follows a client's messages. It knows when the backend owes no more answers, and
// prepares the client's statements on a backend that lacks them. It does no I/O.
type ledger struct {
	statements map[string]*statement // the client's
	prepared   map[string]bool       // the backend's; false for a placeholder
	status     map[string]string     // the client's
	catalog    *catalog
	pinned     bool

	owed         []debt // in the order of the answers
	unsynced     bool   // extended-query messages have no Sync yet
	syncs        int    // since the last Execute; Postgres ignores them during a COPY
	copying      bool
	failed       bool           // Postgres has sent an error, and skips everything until a Sync
	skipping     bool           // that Sync has not been sent
	changing     map[string]int // the statements that owed may create or drop: see undecided
	batches      int            // counts the messages that are answered with ReadyForQuery
	droppingAll  bool           // a statement that is about to run drops them all
	dropsAllOwed bool           // owed may have such a statement
	dropping     *dropped       // by the DEALLOCATE that is about to run

	describing *debt // its ParameterDescription has arrived, and its columns have not
	verifying  bool  // the client's message must wait for the columns of a statement that was prepared again
	changed    *debt // that statement has other columns now
	refusing   bool  // the next error is the answer to the use of that statement

	behind  []byte     // to be sent after the client's message
	spooled *spool     // the text of the first Parse that is to be sent ahead of it
	parsed  *statement // by the client's message, if that is a Parse which is not skipped

	// These describe the transaction.
	ddl     bool // a command tag may be that of DDL
	defines bool // see hints

	// These describe the statements since the last inspection.
	sets    bool     // see hints
	resets  []string // see hints
	tainted bool     // see hints; the client then keeps its backend until it leaves
	dirty   bool     // the session's state may have changed
	names   []string // see hints
}

// debt is an answer that the backend owes.
type debt struct {
	kind     byte       // ReadyForQuery, ParseComplete, BindComplete, CloseComplete, ParameterDescription, a portal's RowDescription, an Execute's CommandComplete, or 0 for none
	about    *statement // what is described
	name     string
	added    *statement // forgotten if the Parse fails
	replaces *statement // the client's, if SQL has dropped the one of that name unseen
	injected bool       // the client must not see the answer
	dropped  *dropped   // restored if there is no answer
	dropsAll bool       // see hints
	unnamed  *dropped   // the unnamed statement that the message replaces, unless it is skipped
	simple   bool       // the ReadyForQuery of a Query or a FunctionCall
	inCopy   bool       // that of a Sync which a CopyDone or a CopyFail has followed
}

// begin starts a transaction on a backend that owes nothing.
func (l *ledger) begin(prepared map[string]bool, code *catalog, pinned bool) {
	l.prepared, l.catalog, l.pinned, l.ddl, l.defines = prepared, code, pinned, false, false
	clear(l.changing)
}

// request records a client's message, of which body may be only the start unless it is a Parse that is
// not streamed. It returns what must be sent ahead of it.
func (l *ledger) request(kind byte, body, whole []byte) (ahead []byte) {
	l.parsed = nil
	if l.isSkipped(kind) {
		return nil
	}
	var unnamed *dropped
	switch kind {
	case 'Q':
		ahead = l.note(scan(body, l.catalog))
		if l.statements[""] != nil || len(l.owed) > 0 {
			unnamed = l.drop("")
		}
		fallthrough
	case 'F':
		l.dropsAllOwed = l.dropsAllOwed || l.droppingAll
		l.dirty = l.dirty || kind == 'F'
		l.owed = append(l.owed, debt{kind: 'Z', simple: true, dropped: l.dropping, dropsAll: l.droppingAll, unnamed: unnamed})
		l.unsynced, l.syncs, l.dropping, l.batches = false, 0, nil, l.batches+1
		return ahead
	case 'S':
		l.owed, l.unsynced = append(l.owed, debt{kind: 'Z'}), false
		l.syncs, l.skipping, l.dropping, l.batches = l.syncs+1, false, nil, l.batches+1
		return nil
	case 'c', 'f':
		l.copyEnded()
		return nil
	case 'd', 'H':
		return nil
	case 'E':
		l.dropsAllOwed = l.dropsAllOwed || l.droppingAll
		l.owed, l.syncs, l.dropping = append(l.owed, debt{kind: 'C', dropped: l.dropping, dropsAll: l.droppingAll}), 0, nil
	case 'P':
		ahead = l.parse(body, whole)
	case 'B':
		_, rest := cString(body)
		name, values := cString(rest)
		if s := l.statements[string(name)]; s != nil {
			if s.judgedBy != l.catalog {
				s.hints, s.judgedBy = scan(s.sql(), l.catalog), l.catalog
			}
			ahead = append(l.ensure(string(name)), l.note(s.hints)...)
			if bind := (pgproto3.Bind{}); s.changes {
				if bind.Decode(body) == nil { // otherwise it is cut short, and the lengths stay between the values
					values = bytes.Join(bind.Parameters, []byte{' '})
				}
				l.names = customNames(l.names, values)
			}
		}
		l.owed = append(l.owed, debt{kind: '2'})
	case 'D':
		if len(body) > 0 && body[0] == 'S' {
			name, _ := cString(body[1:])
			ahead = l.ensure(string(name))
			l.owed = append(l.owed, debt{kind: 't', about: l.statements[string(name)]})
		} else {
			l.owed = append(l.owed, debt{kind: 'T'})
		}
	case 'C':
		d := debt{kind: '3'}
		if name, ok := statementOf(kind, body); ok && name == "" {
			d.unnamed = l.drop(name)
		} else if ok {
			d.dropped = l.drop(name)
		}
		l.owed = append(l.owed, d)
	}
	l.unsynced = true
	return ahead
}

func (l *ledger) parse(body, whole []byte) (ahead []byte) {
	b, _ := cString(body)
	name, s := string(b), &statement{parse: whole}
	l.parsed = s
	if name != "" && l.statements[name] != nil { // let Postgres refuse the duplicate
		ahead = l.placeholder(name)
		l.change(name)
		l.owed = append(l.owed, debt{kind: '1', name: name, replaces: s})
		return ahead
	}
	d := debt{kind: '1', name: name, added: s}
	if name == "" {
		d.unnamed = l.drop(name)
	}
	l.statements[name], l.prepared[name] = s, true
	l.change(name)
	l.owed = append(l.owed, d)
	if name != "" { // a client may keep the columns of a portal, and never describe the statement
		l.behind = l.describe(name, s)
	}
	return nil
}

// ensure returns the Parse of a statement that the client has and the backend lacks. If that has
// columns, the backend must describe them before the client's message is sent: see verified.
func (l *ledger) ensure(name string) (ahead []byte) {
	s := l.statements[name]
	if s == nil || l.prepared[name] {
		return nil
	}
	ahead = l.vacate(name)
	textLost := s.spool != nil && s.spool.err != nil
	if textLost || s.reading != "" && s.reading != l.reading(s) { // Postgres then refuses the client's message
		l.refusing = true
		return ahead
	}
	l.prepared[name], l.spooled = true, s.spool
	l.change(name)
	l.owed = append(l.owed, debt{kind: '1', name: name, injected: true})
	if s.columns == "" {
		return append(ahead, s.parse...)
	}
	l.verifying = true
	return slices.Concat(ahead, s.parse, l.describe(name, s), encode(&pgproto3.Flush{}))
}

// placeholder returns the Parse of an empty statement, if the backend lacks the name.
func (l *ledger) placeholder(name string) []byte {
	if l.prepared[name] {
		return nil
	}
	ahead := l.vacate(name)
	l.prepared[name] = false
	l.change(name)
	l.owed = append(l.owed, debt{kind: '1', name: name, injected: true})
	return append(ahead, encode(&pgproto3.Parse{Name: name})...)
}

// vacate returns the Close of a placeholder, if there is one.
func (l *ledger) vacate(name string) []byte {
	if _, ok := l.prepared[name]; !ok {
		return nil
	}
	l.owed = append(l.owed, debt{kind: '3', injected: true, dropped: &dropped{name: name, listed: true}})
	delete(l.prepared, name)
	return encode(&pgproto3.Close{ObjectType: 'S', Name: name})
}

func (l *ledger) forget(name string) {
	delete(l.statements, name)
	delete(l.prepared, name)
}

// note records the hints of a statement that is about to run. If that is a DEALLOCATE, it returns
// the Parse that gives it something to drop.
func (l *ledger) note(h hints) (ahead []byte) {
	l.sets, l.dirty, l.tainted = l.sets || h.sets, l.dirty || h.changes || h.taints, l.tainted || h.taints
	l.droppingAll, l.defines = h.dropsAll, l.defines || h.defines
	if len(l.resets) < maxNames {
		l.resets = append(l.resets, h.resets...)
	}
	for _, name := range h.names {
		if len(l.names) < maxNames && !slices.Contains(l.names, name) {
			l.names = append(l.names, name)
		}
	}
	if name := h.deallocates; name != "" && l.statements[name] != nil {
		ahead = l.placeholder(name)
		l.dropping = l.drop(name)
	}
	return ahead
}

// answered records a ParseComplete, a BindComplete, a CloseComplete or the end of an Execute, and reports whether it is the client's.
func (l *ledger) answered(kind byte) bool {
	if len(l.owed) == 0 || l.owed[0].kind != kind {
		return true
	}
	d := l.owed[0]
	l.owed = l.owed[1:]
	if d.replaces != nil {
		d.added, l.statements[d.name], l.prepared[d.name] = d.replaces, d.replaces, true
	}
	if d.added != nil {
		d.added.reading = l.reading(d.added)
	}
	return !d.injected
}

// completed records a CommandComplete.
func (l *ledger) completed(tag []byte) {
	if string(tag) == "DEALLOCATE" && len(l.owed) > 0 {
		l.owed[0].dropped = nil
	}
	l.answered('C')
	changes, ddl := effectOf(tag, l.sets, l.pinned)
	l.dirty, l.ddl = l.dirty || changes, l.ddl || ddl
	if string(tag) == "DISCARD ALL" {
		l.resets = []string{"all", "role"}
	}
	if string(tag) != "DISCARD ALL" && string(tag) != "DEALLOCATE ALL" {
		return
	}
	for i := range l.owed { // a Close that is skipped has nothing left to restore
		l.owed[i].dropped = nil
	}
	for name := range l.statements { // except those that the client has already sent after it
		if name != "" && !slices.ContainsFunc(l.owed, func(d debt) bool { return d.name == name && d.added != nil }) {
			l.forget(name)
		}
	}
}

// ready records a ReadyForQuery, and reports whether the backend owes nothing more. Each message before
// it that had no answer has failed or was skipped.
func (l *ledger) ready() (settled bool) {
	end := len(l.owed)
	if i := slices.IndexFunc(l.owed, isReady); i >= 0 {
		end = i + 1
	}
	for _, d := range slices.Backward(l.owed[:end]) {
		l.undo(d, l.owed[end:])
	}
	l.owed = l.owed[end:]
	l.copying, l.failed, l.describing = false, false, nil
	return len(l.owed) == 0 && !l.unsynced
}

// wasReset reports whether the role or a custom setting was reset and not set. For other settings, pg_settings tells.
func (l *ledger) wasReset(name, value string) bool {
	if name == "role" {
		return slices.Contains(l.resets, name) && value == "none"
	}
	if value == "" && slices.Contains(l.resets, setToNull+name) {
		return true
	}
	return strings.Contains(name, ".") && (slices.Contains(l.resets, name) || slices.Contains(l.resets, "all")) &&
		!slices.ContainsFunc(l.names, func(set string) bool { return strings.EqualFold(set, name) })
}
