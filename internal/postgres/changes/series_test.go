package changes

import "testing"

func TestSeriesStandsOutOfOrdinaryChanges(t *testing.T) {
	steps := map[int]step{}
	for at := range 100 {
		steps[at] = step{transactions: 4, rows: 4, largest: 1, xid: uint32(at)}
	}
	if got := seriesIn(steps, 100); len(got) > 0 {
		t.Errorf("steady changes give %+v", got)
	}
	// It begins late in step 40, pauses in step 42, and ends early in step 45.
	for at, n := range map[int]int{40: 6, 41: 200, 43: 200, 44: 9, 45: 5} {
		steps[at] = step{transactions: n, rows: int64(n), largest: 1, xid: uint32(at)}
	}
	steps[70] = step{transactions: 20, rows: 5019, largest: 5000} // that transaction is listed by itself
	if got := seriesIn(steps, 100); len(got) != 1 || got[0].xid != 40 || got[0].rows != 424 {
		t.Errorf("found %+v", got)
	}
}
