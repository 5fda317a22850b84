package pool

import "slices"

// The ledger records a message before Postgres has answered it. Postgres skips messages after an
// error, and ignores Syncs during a COPY, so the ledger must be able to take them back.

// dropped is what a Close or a DEALLOCATE has removed from the ledger.
type dropped struct {
	name             string
	statement        *statement
	prepared, listed bool // its entry in ledger.prepared
}

// noBatch is a statement's value in ledger.changing until undecided has let a message about it pass.
const noBatch = -1

func isReady(d debt) bool { return d.kind == 'Z' }

// statementOf returns the name in a message that is about a prepared statement.
func statementOf(kind byte, body []byte) (string, bool) {
	switch {
	case kind == 'P':
	case kind == 'B':
		_, body = cString(body)
	case (kind == 'D' || kind == 'C') && len(body) > 0 && body[0] == 'S':
		body = body[1:]
	default:
		return "", false
	}
	name, _ := cString(body)
	return string(name), true
}

// undecided reports whether a client's message must wait, because an error before an earlier Sync
// or a DEALLOCATE ALL could still change whether its statement exists.
func (l *ledger) undecided(kind byte, body []byte) bool {
	name, ok := statementOf(kind, body)
	if !ok || name == "" && kind != 'B' && kind != 'D' { // these replace the unnamed statement either way
		return false
	}
	l.dropsAllOwed = l.dropsAllOwed && slices.ContainsFunc(l.owed, func(d debt) bool { return d.dropsAll })
	if l.dropsAllOwed && !l.skipping {
		return true
	}
	if passedIn, listed := l.changing[name]; !listed || passedIn == l.batches { // a long pipeline is not searched for each message
		return false
	}
	synced := false
	for _, d := range slices.Backward(l.owed) {
		synced = synced || isReady(d)
		if d.kind == '1' && d.name == name || d.dropped != nil && d.dropped.name == name || d.unnamed != nil && name == "" {
			if !synced {
				l.changing[name] = l.batches
			}
			return synced
		}
	}
	delete(l.changing, name)
	return false
}

func (l *ledger) drop(name string) *dropped {
	d := &dropped{name: name, statement: l.statements[name]}
	d.prepared, d.listed = l.prepared[name]
	l.forget(name)
	l.change(name)
	return d
}

// change records that a debt is about to decide whether a statement exists.
func (l *ledger) change(name string) {
	if l.changing == nil {
		l.changing = map[string]int{}
	}
	l.changing[name] = noBatch
}

// isSkipped reports whether Postgres ignores a client's message, and the ledger has nothing to take back for it.
func (l *ledger) isSkipped(kind byte) bool {
	switch kind {
	case 'Q', 'F':
		return l.skipping
	case 'P', 'B', 'D', 'E', 'C':
		return l.skipping && l.dropping == nil
	}
	return false
}

// undo takes back a message that has failed or was skipped. later are the debts of the following batches.
func (l *ledger) undo(d debt, later []debt) {
	switch was := d.dropped; {
	case d.unnamed != nil && !d.simple:
		l.restoreUnnamed(d.unnamed, later)
		d.unnamed = nil
		if was != nil {
			l.undo(d, later)
		}
	case was != nil:
		if was.statement != nil && was.name != "" {
			l.statements[was.name] = was.statement
		}
		if was.listed && was.name != "" {
			l.prepared[was.name] = was.prepared
		}
	case d.kind != '1':
	case d.injected:
		delete(l.prepared, d.name)
	case d.added != nil && l.statements[d.name] == d.added:
		l.forget(d.name)
	}
}

// restoreUnnamed brings back the unnamed statement, or leaves that to a later message that replaces it.
func (l *ledger) restoreUnnamed(was *dropped, later []debt) {
	if i := slices.IndexFunc(later, func(d debt) bool { return d.unnamed != nil }); i >= 0 {
		later[i].unnamed = was
	} else {
		l.forget("")
		if was.statement != nil {
			l.statements[""] = was.statement
		}
	}
}

// skipQueries follows an error. If that is an extended-query message's, no Query before the next Sync is answered.
func (l *ledger) skipQueries() {
	if len(l.owed) > 0 && isReady(l.owed[0]) || len(l.owed) == 0 && !l.unsynced {
		return
	}
	for i, d := range l.owed {
		if d.simple {
			l.owed[i].kind, l.owed[i].simple = 0, false
		} else if isReady(d) {
			return
		}
	}
	l.skipping, l.unsynced = true, true
}

// copyEnded records a CopyDone or a CopyFail, which a client may send before the COPY has begun.
func (l *ledger) copyEnded() {
	for i := len(l.owed) - 1; l.syncs > 0 && i >= 0 && isReady(l.owed[i]); i, l.syncs = i-1, l.syncs-1 {
		if l.copying {
			l.owed, l.unsynced = l.owed[:i], true
		} else {
			l.owed[i].inCopy = true
		}
	}
	l.copying = false
}

// copyBegan records a CopyInResponse.
func (l *ledger) copyBegan() {
	l.copying = true
	for len(l.owed) > 1 && l.owed[1].inCopy {
		l.owed, l.copying = slices.Delete(l.owed, 1, 2), false
		l.unsynced = l.unsynced || !slices.ContainsFunc(l.owed, isReady)
	}
}
