package history

import (
	"encoding/json"
	"fmt"
	"testing"
	"time"

	labhistory "github.com/holdfast-db/holdfast/internal/lab/history"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/postgres/wal"
)

// rollback takes back a DELETE, and may then be undone.
var _ = register(operation{
	name: "rollback", kind: planned, weight: 2, stopsMember: true, givesUpCommits: true, claims: oldBackups | restarts,
	prepare: prepareRollback,
})

const (
	mistakeTable        = "accounts"
	mistakeSequence     = "account_ids"
	rowsBefore, rowsCut = 3000, 10
)

// prepareRollback makes the mistake. After a dry run the members have their copies, so that a second
// action meets the stop and the swap.
func prepareRollback(a *act) func(*act) func() {
	undoes, flag, dryRun := choose(a, false, true), choose(a, toTime, toName), choose(a, false, true)
	a.leaveTablespacesBehind()
	a.createTable(mistakeTable, rowsBefore, "")
	a.sql("CREATE SEQUENCE IF NOT EXISTS " + mistakeSequence)
	target := a.newRestorePoint(flag)
	a.sql(fmt.Sprint("DELETE FROM ", mistakeTable, " WHERE id > ", rowsCut))
	lastID := a.sql("SELECT max(nextval('" + mistakeSequence + "')) FROM generate_series(1, 100)")
	afterMistake := a.newRestorePoint(toTime)
	if dryRun {
		a.holdfast("cluster", "rollback", target.flag, target.value, "--dry-run")
	}
	return func(a *act) func() {
		first := a.rollBack(rowsCut, target.flag, target.value)
		a.ledger.rollBack(first.writes, target.period)
		afterMistake.givenUp = first.end.givenUp
		a.points.add(afterMistake)
		lastID = a.takeIDsAfter(lastID)
		if undoes {
			a.undoRollback(first)
			a.takeIDsAfter(lastID)
		}
		return nil
	}
}

// takeIDsAfter checks that no ID is given out again, and returns the last one that it took.
func (a *act) takeIDsAfter(last string) string {
	ids := a.sql("SELECT CASE WHEN min(id) > " + last + " THEN max(id) ELSE 0 END FROM (SELECT nextval('" + mistakeSequence + "') id FROM generate_series(1, 100)) ids")
	if ids == "0" {
		failf(durability, "after a rollback, a sequence gives out an ID up to %s again", last)
	}
	return ids
}

// leaveTablespacesBehind avoids a target that the command refuses: one that has no checkpoint in a
// later WAL segment than CREATE TABLESPACE.
func (a *act) leaveTablespacesBehind() {
	if a.sql("SELECT count(*) FROM pg_tablespace WHERE spcname !~ '^pg_'") == "0" {
		return
	}
	a.excuse(laterTarget, a.op.name)
	a.fillSegments(1)
	a.admin("CHECKPOINT")
}

func (a *act) undoRollback(first oldHistory) {
	a.awaitWrites()
	a.checkDurability()
	a.facts.forget(mistakeTable)
	second := a.rollBack(rowsBefore, first.end.flag, first.end.value)
	a.ledger.undoRollback(second.writes, first.writes)
	a.recordRows(mistakeTable, rowsCut)
}

// oldHistory is what a rollback has replaced, as the archive restores it.
type oldHistory struct {
	end    restorePoint
	writes []uint64
}

// rollBack runs the command, and restores the history that it has replaced, in which mistakeTable has so many rows.
func (a *act) rollBack(rows int, target ...string) (old oldHistory) {
	began := time.Now()
	end := a.runRollback(target)
	a.logf("rolled back from %s, in %s", end, time.Since(began).Round(time.Millisecond))
	old.end = restorePoint{flag: toTimeline, value: fmt.Sprint(end.Timeline), period: period{began, time.Now()}, givenUp: end.Timeline}
	lsn, err := wal.ParseLSN(end.LSN)
	must(err)
	old.end.lastSegment = segmentOf(wal.SegmentAt(1, lsn, segmentSize).Name())

	err = a.restore(a.archiveURL(), []string{old.end.flag, old.end.value}, func(restored login) (err error) {
		old.writes, err = a.readLedger(restored, old.end.period)
		if err != nil {
			return err
		}
		return a.expect(restored, fmt.Sprintf("SELECT count(*) = %d FROM public.%s", rows, mistakeTable))
	})
	if err != nil {
		failf(durability, "timeline %d, which the rollback gave up: %v", end.Timeline, err)
	}
	a.points.add(old.end)
	a.excuse(givenUpWrites, end.String())
	return old
}

const segmentSize = 16 << 20

// runRollback returns the end of the history that was given up.
func (a *act) runRollback(target []string) (end api.Position) {
	earlier := a.awaitStatus(recovery, "a primary", func(s api.Status) bool { return s.Open }).Rollback
	a.try(func() error {
		s, err := a.status()
		if err != nil {
			return err
		}
		last := s.Rollback
		isNew := last != nil && (earlier == nil || last.Since > earlier.Since)
		if isNew && last.Reported { // by a command whose host then lost power; the same command would roll back again
			end = *last.GivenUp
			return nil
		}
		out, err := a.command(append([]string{"cluster", "rollback", "--yes", "--json"}, target...)...)
		if err != nil {
			return err
		}
		var result struct {
			GivenUp api.Position `json:"given_up"`
		}
		must(json.Unmarshal([]byte(out), &result))
		end = result.GivenUp
		return nil
	})
	return end
}

// rollBack gives up those writes of the old history that came after the target. Any other write must
// still be in the cluster, so none can be missing from both.
func (l *ledger) rollBack(old []uint64, target period) {
	l.mu.Lock()
	defer l.mu.Unlock()
	now := time.Now()
	for _, id := range old {
		w := &l.writes[id-1]
		switch {
		case target.endsBefore(w.sent):
			w.revisions = append(w.revisions, revision{now, labhistory.Refused})
		case w.outcome == labhistory.Unfinished || !w.answered.Before(target.from): // in flight at the target
			w.revisions = append(w.revisions, revision{now, labhistory.Unknown})
		}
	}
}

// undoRollback replaces the writes of one history by those of another.
func (l *ledger) undoRollback(replaced, restored []uint64) {
	outcomes := map[uint64]labhistory.Outcome{}
	for _, id := range replaced {
		outcomes[id] = labhistory.Refused
	}
	for _, id := range restored {
		outcomes[id] = labhistory.Acked
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	now := time.Now()
	for id, outcome := range outcomes {
		w := &l.writes[id-1]
		w.revisions = append(w.revisions, revision{now, outcome})
	}
}

func TestLedgerFollowsARollbackAndItsUndo(t *testing.T) {
	const acked, absent, either = labhistory.Acked, labhistory.Refused, labhistory.Unknown
	now := func() time.Time { time.Sleep(time.Millisecond); return time.Now() }
	var l ledger
	commit := func() { l.settle(l.intend(), direct, acked) }
	commit()
	inFlight := l.intend()
	target := period{now(), now()}
	now()
	l.settle(inFlight, direct, acked)
	commit()
	oldEnd := period{now(), now()}
	now()
	l.rollBack([]uint64{1, 2, 3}, target)
	commit()
	newEnd := period{now(), now()}
	now()
	l.undoRollback([]uint64{1, 4}, []uint64{1, 2, 3})
	for name, c := range map[string]struct {
		copy period
		want [4]labhistory.Outcome
	}{
		"before the rollback": {oldEnd, [4]labhistory.Outcome{acked, acked, acked, absent}},
		"after the rollback":  {newEnd, [4]labhistory.Outcome{acked, either, absent, acked}},
		"around the undo":     {since(newEnd.to), [4]labhistory.Outcome{acked, either, either, either}},
		"after the undo":      {since(now()), [4]labhistory.Outcome{acked, acked, acked, absent}},
	} {
		for i, w := range l.writes {
			if got := w.outcomeIn(c.copy); got != c.want[i] {
				t.Errorf("%s: write %d is %s, want %s", name, i+1, got, c.want[i])
			}
		}
	}
}
