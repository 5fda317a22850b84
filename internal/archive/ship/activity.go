package ship

import (
	"slices"
	"time"

	"github.com/holdfast-db/holdfast/internal/postgres/wal"
	"github.com/holdfast-db/holdfast/internal/postgres/xlog"
)

const (
	// probePrefix is the prefix of the logical messages that the agent commits.
	probePrefix = "holdfast"
	// maxInspected is more WAL than an idle server writes in one interval.
	maxInspected = 256 << 10
)

// activity follows the WAL to tell clients' writes from the agent's probes.
// Whatever it does not decode counts as a write.
type activity struct {
	dir     walDir
	scanner *wal.Scanner
	probes  []uint32 // the latest probe transactions

	lastWrite  xlog.LSN
	switchedTo xlog.LSN
	lastCommit time.Time
	commitEnd  xlog.LSN
}

func (a *activity) advance(end xlog.LSN) {
	for budget := xlog.LSN(maxInspected); a.scanner == nil || a.scanner.Position() < end; {
		if a.scanner == nil || budget == 0 { // skip ahead, and still find the last commit
			start := max((end - min(end, maxInspected)).Floor(wal.PageSize), end.Floor(a.dir.size))
			a.scanner, a.lastWrite, budget = wal.NewScanner(start, a.dir.size), end, end-start
			continue
		}
		from := a.scanner.Position()
		if !a.scanner.Synced() {
			a.lastWrite = end
		}
		to := min(end, from+budget, a.dir.segment(from).End)
		budget -= to - from
		data, err := a.dir.read(from, to)
		if err != nil || a.scanner.Scan(data, a.visit) != nil {
			a.scanner, a.lastWrite = nil, end
			return
		}
		if a.scanner.SkipPadding(end) || to == a.switchedTo {
			budget = maxInspected
		}
	}
}

func (a *activity) visit(record wal.Record) {
	r := xlog.Record{Record: record}
	t, commit := r.CommitTime()
	if t.After(a.lastCommit) {
		a.lastCommit, a.commitEnd = t, r.End
	}
	switch {
	case r.MessagePrefix() == probePrefix && r.XID() != 0:
		a.probes = append(a.probes[max(0, len(a.probes)-15):], r.XID())
	case r.IsSwitch():
		a.switchedTo = a.dir.segment(r.End - 1).End
	case r.IsHousekeeping(), commit && slices.Contains(a.probes, r.XID()):
	default:
		// Until the next probe every commit counts, whatever its transaction did first.
		a.lastWrite, a.probes = max(a.lastWrite, r.End), a.probes[:0]
	}
}
