package history

import (
	"fmt"
	"maps"
	"slices"
	"sync"
	"testing"
)

// excuse is a kind of event that an oracle lets pass because the manual admits it.
type excuse string

const (
	lostWrites         excuse = "writes lost in a revert of all hosts"
	unarchivedWrites   excuse = "writes that the archive lacked at a forced failover"
	givenUpWrites      excuse = "writes given up by a rollback"
	laterTarget        excuse = "checkpoint between a tablespace and a rollback's target"
	staleVerdict       excuse = "green verdict that was stale"
	pointsGivenUp      excuse = "restore points given up"
	refusedPoint       excuse = "restore point that needs a damaged object"
	failedVerification excuse = "verification that names a damaged object"
	walGap             excuse = "gap after damaged WAL"
	warningInFault     excuse = "warning during a fault"
	errorInFault       excuse = "error of the pooled client during a fault"
	errorInDowntime    excuse = "error of the pooled client during planned downtime"
	repeatedCommand    excuse = "command repeated"
	cancelledQuery     excuse = "query cancelled by replay"
	messagesNotCounted excuse = "messages of a partition or a flapping fault not counted"
	unrelatedMessage   excuse = "message with another cause"
)

// alarmUp excuses an alarm that nobody has to end.
func alarmUp(kind string) excuse { return excuse("alarm " + kind) }

// personHelped excuses an alarm that ends only by a person's step.
func personHelped(kind string) excuse { return excuse("manual step for " + kind) }

// excuses are those that one history has used.
type excuses struct {
	mu   sync.Mutex
	used []excuse
}

// excuse records that an oracle has let something pass, and logs the first case of each kind.
func (h *history) excuse(kind excuse, detail string) {
	h.excuses.mu.Lock()
	defer h.excuses.mu.Unlock()
	if !slices.Contains(h.excuses.used, kind) {
		h.excuses.used = append(h.excuses.used, kind)
		h.logf("excused: %s: %.300s", kind, detail)
	}
}

func (e *excuses) all() []excuse {
	e.mu.Lock()
	defer e.mu.Unlock()
	return slices.Clone(e.used)
}

// tally counts the runs in which an oracle excused something. It is safe for concurrent use.
type tally struct {
	mu            sync.Mutex
	runs, excused int
	byKind        map[excuse]int
}

// add counts a run with its distinct excuses.
func (t *tally) add(used []excuse) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.byKind == nil {
		t.byKind = map[excuse]int{}
	}
	t.runs++
	if len(used) > 0 {
		t.excused++
	}
	for _, kind := range used {
		t.byKind[kind]++
	}
}

func (t *tally) String() string {
	t.mu.Lock()
	defer t.mu.Unlock()
	text := fmt.Sprintf("An oracle excused something in %d of %d runs.", t.excused, t.runs)
	for _, kind := range slices.Sorted(maps.Keys(t.byKind)) {
		text += fmt.Sprintf("\n%4d  %s", t.byKind[kind], kind)
	}
	return text
}

func TestTallyCountsRuns(t *testing.T) {
	var counted tally
	counted.add([]excuse{alarmUp("b"), alarmUp("a")})
	counted.add(nil)
	counted.add([]excuse{alarmUp("b")})
	const want = "An oracle excused something in 2 of 3 runs.\n   1  alarm a\n   2  alarm b"
	if counted.String() != want {
		t.Errorf("got %s", &counted)
	}
}
