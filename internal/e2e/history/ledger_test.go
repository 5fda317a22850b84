package history

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"slices"
	"sync"
	"time"

	"github.com/holdfast-db/holdfast/internal/lab/check"
	labhistory "github.com/holdfast-db/holdfast/internal/lab/history"
	"github.com/holdfast-db/holdfast/internal/lab/setup"
	labpg "github.com/holdfast-db/holdfast/internal/lab/setup/pg"
)

const ledgerTable = "ledger"

// ledger records every write in the lab's terms. A write's id is its position, from 1.
type ledger struct {
	mu     sync.Mutex
	writes []write
}

type write struct {
	sent, answered time.Time
	route          route
	outcome        labhistory.Outcome
	revisions      []revision // oldest first
}

// revision is what a rollback has made of a write. Refused means that it must be absent.
type revision struct {
	at      time.Time // after the rollback
	outcome labhistory.Outcome
}

// outcomeIn returns what a copy of the database from some moment within p must show of a finished write.
func (w write) outcomeIn(p period) labhistory.Outcome {
	outcome := w.outcome
	switch {
	case p.endsBefore(w.sent):
		return labhistory.Refused
	case outcome == labhistory.Acked && !w.answered.Before(p.from):
		outcome = labhistory.Unknown
	}
	for _, r := range w.revisions {
		switch {
		case p.endsBefore(r.at):
		case p.from.After(r.at):
			outcome = r.outcome
		case outcome != r.outcome:
			outcome = labhistory.Unknown
		}
	}
	return outcome
}

func (l *ledger) intend() (id uint64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.writes = append(l.writes, write{sent: time.Now()})
	return uint64(len(l.writes))
}

func (l *ledger) settle(id uint64, r route, outcome labhistory.Outcome) {
	l.mu.Lock()
	defer l.mu.Unlock()
	w := &l.writes[id-1]
	w.answered, w.route, w.outcome = time.Now(), r, outcome
}

// ackedSince returns an error unless a write that was sent on a route after t is acknowledged.
func (l *ledger) ackedSince(t time.Time, r route) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	for i := len(l.writes) - 1; i >= 0 && l.writes[i].sent.After(t); i-- {
		if w := l.writes[i]; w.outcome == labhistory.Acked && w.route == r {
			return nil
		}
	}
	return errors.New("none was acknowledged")
}

// abandonedSince reports whether a writer has given up on a commit after t. Its driver then sends a cancel request.
func (l *ledger) abandonedSince(t time.Time) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.ContainsFunc(l.writes, func(w write) bool { return w.outcome == labhistory.Unknown && w.answered.After(t) })
}

// forgive allows the loss of the writes that were acknowledged in a period. Only an alarm justifies that.
func (l *ledger) forgive(p period) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for i, w := range l.writes {
		if w.outcome == labhistory.Acked && p.overlaps(period{w.answered, w.answered}) {
			l.writes[i].outcome = labhistory.Unknown
		}
	}
}

// events is the ledger as the lab's checker reads it.
type events []labhistory.Event

func (e *events) Next(next *labhistory.Event) error {
	if len(*e) == 0 {
		return io.EOF
	}
	*next, *e = (*e)[0], (*e)[1:]
	return nil
}

// asOf returns the ledger for a copy of the database from some moment within p. The copy must have
// what was acknowledged before p, and nothing that was sent after p or given up before it.
func (l *ledger) asOf(p period) *events {
	l.mu.Lock()
	defer l.mu.Unlock()
	var all events
	for i, w := range l.writes {
		id, start := uint64(i+1), l.writes[0].sent
		all = append(all, labhistory.Event{Kind: labhistory.KindIntent, ID: id, At: w.sent.Sub(start)})
		if w.outcome != labhistory.Unfinished {
			all = append(all, labhistory.Event{Kind: labhistory.KindOutcome, ID: id, At: w.answered.Sub(start), Outcome: w.outcomeIn(p)})
		}
	}
	slices.SortStableFunc(all, func(a, b labhistory.Event) int { return cmp.Compare(a.At, b.At) })
	return &all
}

// errBroken marks a copy of the database that was read, and contradicts what clients were told.
var errBroken = errors.New("the data is wrong")

// checkLedger has the lab's checker judge a copy of the database from some moment within p.
func (h *history) checkLedger(at login, p period) error {
	_, err := h.readLedger(at, p)
	return err
}

// readLedger is checkLedger, and returns the writes that the copy has.
func (h *history) readLedger(at login, p period) (ids []uint64, _ error) {
	s, err := h.connect(at)
	if err != nil {
		return nil, err
	}
	defer s.close()
	defer time.AfterFunc(patience/2, s.close).Stop()
	found := map[setup.Scan][]uint64{}
	if err := labpg.ReadLedger(h.ctx, s.Conn, ledgerTable, func(by setup.Scan, id uint64) { found[by] = append(found[by], id) }); err != nil {
		return nil, err
	}
	l, err := check.Read(h.ledger.asOf(p))
	must(err)
	l.Survived(check.FirstScan, slices.Values(found[setup.BySequence]))
	l.Survived(check.FirstIndex, slices.Values(found[setup.ByIndex]))
	if verdict, why := l.Findings(check.Options{}).Judge(check.Promise{Lose: check.LoseNothing}); verdict != check.Held {
		return nil, fmt.Errorf("%w: %s", errBroken, why)
	}
	return found[setup.BySequence], nil
}
