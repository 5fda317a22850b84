package pool

import (
	"bytes"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5/pgproto3"
)

// statement is one that a client has prepared with Parse.
type statement struct {
	parse []byte // the whole message
	hints
}

// ledger follows one transaction's messages. It knows when the backend owes no more answers, and
// prepares the client's statements on a backend that lacks them. It does no I/O.
type ledger struct {
	statements map[string]*statement // the client's
	prepared   map[string]bool       // the backend's

	owed     []debt // in the order of the answers
	unsynced bool   // extended-query messages have no Sync yet
	syncs    int    // since the last Execute; Postgres ignores them during a COPY
	copying  bool

	sets    bool     // see hints
	resets  []string // see hints
	tainted bool     // see hints; the client then keeps its backend until it leaves
	dirty   bool     // the session's state may have changed
	names   []string // see hints
}

// debt is a ReadyForQuery, or else a ParseComplete.
type debt struct {
	ready    bool
	name     string
	added    *statement // forgotten if the Parse fails
	injected bool       // the client must not see the answer
}

// request records a client's message, of which body may be only the start unless it is a Parse. It
// returns what must be sent ahead of it.
func (l *ledger) request(kind byte, body, whole []byte) (ahead []byte) {
	switch kind {
	case 'Q':
		ahead = l.note(scan(body))
		delete(l.statements, "")
		fallthrough
	case 'F':
		l.owed, l.unsynced, l.syncs = append(l.owed, debt{ready: true}), false, 0
		return ahead
	case 'S':
		l.owed, l.unsynced = append(l.owed, debt{ready: true}), false
		l.syncs++
		return nil
	case 'c', 'f':
		for ; l.copying && l.syncs > 0 && len(l.owed) > 0; l.syncs-- {
			l.owed, l.unsynced = l.owed[:len(l.owed)-1], true
		}
		return nil
	case 'd', 'H':
		return nil
	case 'E':
		l.syncs = 0
	case 'P':
		ahead = l.parse(body, whole)
	case 'B':
		_, rest := cString(body)
		name, values := cString(rest)
		if s := l.statements[string(name)]; s != nil {
			ahead = append(l.ensure(string(name)), l.note(s.hints)...)
			if bind := (pgproto3.Bind{}); s.changes {
				if bind.Decode(body) == nil { // otherwise it is cut short, and the lengths stay between the values
					values = bytes.Join(bind.Parameters, []byte{' '})
				}
				l.names = customNames(l.names, values)
			}
		}
	case 'D', 'C':
		if len(body) > 0 && body[0] == 'S' {
			if name, _ := cString(body[1:]); kind == 'D' {
				ahead = l.ensure(string(name))
			} else {
				l.forget(string(name))
			}
		}
	}
	l.unsynced = true
	return ahead
}

func (l *ledger) parse(body, whole []byte) (ahead []byte) {
	b, rest := cString(body)
	name := string(b)
	if name != "" && l.statements[name] != nil { // let Postgres refuse the duplicate
		ahead = l.ensure(name)
		l.owed = append(l.owed, debt{name: name})
		return ahead
	}
	sql, _ := cString(rest)
	s := &statement{whole, scan(sql)}
	l.statements[name], l.prepared[name] = s, true
	l.owed = append(l.owed, debt{name: name, added: s})
	return nil
}

// ensure returns the Parse of a statement that the client has and the backend lacks.
func (l *ledger) ensure(name string) []byte {
	s := l.statements[name]
	if s == nil || l.prepared[name] {
		return nil
	}
	l.prepared[name] = true
	l.owed = append(l.owed, debt{name: name, injected: true})
	return slices.Clip(s.parse)
}

func (l *ledger) forget(name string) {
	delete(l.statements, name)
	delete(l.prepared, name)
}

// note records the hints of a statement that is about to run. If that is a DEALLOCATE, it returns
// the Parse that gives it something to drop.
func (l *ledger) note(h hints) (ahead []byte) {
	l.sets, l.dirty, l.tainted = l.sets || h.sets, l.dirty || h.changes || h.taints, l.tainted || h.taints
	if len(l.resets) < maxNames {
		l.resets = append(l.resets, h.resets...)
	}
	for _, name := range h.names {
		if len(l.names) < maxNames && !slices.Contains(l.names, name) {
			l.names = append(l.names, name)
		}
	}
	if name := h.deallocates; name != "" && l.statements[name] != nil {
		if !l.prepared[name] {
			ahead, l.owed = encode(&pgproto3.Parse{Name: name}), append(l.owed, debt{name: name, injected: true})
		}
		l.forget(name)
	}
	return ahead
}

// parsed records a ParseComplete, and reports whether it is the client's.
func (l *ledger) parsed() bool {
	if len(l.owed) == 0 || l.owed[0].ready {
		return true
	}
	d := l.owed[0]
	l.owed = l.owed[1:]
	return !d.injected
}

// completed records a CommandComplete.
func (l *ledger) completed(tag []byte, pinned bool) {
	l.dirty = l.dirty || changesSession(tag, l.sets, pinned)
	if string(tag) == "DISCARD ALL" {
		l.resets = []string{"all", "role"}
	}
	if string(tag) != "DISCARD ALL" && string(tag) != "DEALLOCATE ALL" {
		return
	}
	for name := range l.statements { // except those that the client has already sent after it
		if name != "" && !slices.ContainsFunc(l.owed, func(d debt) bool { return d.name == name && d.added != nil }) {
			l.forget(name)
		}
	}
}

// ready records a ReadyForQuery, and reports whether the backend owes nothing more. Each Parse before
// it that had no answer has failed or was skipped.
func (l *ledger) ready() (settled bool) {
	for done := false; !done && len(l.owed) > 0; l.owed = l.owed[1:] {
		switch d := l.owed[0]; {
		case d.ready:
			done = true
		case d.injected:
			delete(l.prepared, d.name)
		case d.added != nil && l.statements[d.name] == d.added:
			l.forget(d.name)
		}
	}
	l.copying = false
	return len(l.owed) == 0 && !l.unsynced
}

// wasReset reports whether the role or a custom setting was reset and not set. For other settings, pg_settings tells.
func (l *ledger) wasReset(name, value string) bool {
	if name == "role" {
		return slices.Contains(l.resets, name) && value == "none"
	}
	return strings.Contains(name, ".") && (slices.Contains(l.resets, name) || slices.Contains(l.resets, "all")) &&
		!slices.ContainsFunc(l.names, func(set string) bool { return strings.EqualFold(set, name) })
}
