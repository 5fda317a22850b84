package litestream

import (
	"cmp"
	"time"

	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
)

const (
	StallLimit  = 8 * time.Second // without progress while the bucket answers
	cpuPatience = 2 * time.Second // shorter waits for a CPU are normal on a busy host
	ProbeAfter  = 1500 * time.Millisecond
	probeSilent = 2500 * time.Millisecond
)

// StallWatch decides when to restart a Litestream whose upload stands still. Its own requests wait for a day. It is pure.
type StallWatch struct {
	since     time.Time // the oldest request that has not succeeded; zero if none
	request   time.Time // the latest one
	progress  time.Time
	contact   time.Time // the last answer to a probe, or when probing began
	answered  bool
	refused   bool // a probe has failed since contact
	recovered time.Time
	latency   time.Duration
	noCPU     time.Time // since when Litestream has lacked a CPU at every look
	restarts  int       // since the last success
	blocked   bool      // Litestream waited for its host at the last look
}

func (w *StallWatch) Waiting() bool { return !w.since.IsZero() }

// WaitingFor is the age of the oldest request that has not succeeded, or 0.
func (w *StallWatch) WaitingFor(now time.Time) time.Duration {
	if !w.Waiting() {
		return 0
	}
	return now.Sub(w.since)
}

func (w *StallWatch) Began(now time.Time) {
	w.request = now
	if !w.Waiting() {
		w.since, w.progress = now, now
	}
}

func (w *StallWatch) Succeeded() { *w = StallWatch{} }

func (w *StallWatch) Progressed(now time.Time) {
	w.progress, w.contact, w.answered, w.refused = now, time.Time{}, false, false
}

// Starved records whether Litestream waits for a CPU, the disk or memory, and reports whether it did so at
// the look before too. That counts as progress: a new process would need more of them.
func (w *StallWatch) Starved(blocked bool, now time.Time) bool {
	starved := blocked && w.blocked
	w.blocked = blocked
	if starved {
		w.Progressed(now)
	}
	return starved
}

// WaitsForCPU records whether Litestream lacks a CPU. It reports whether it did so at the look before too, and
// whether that explains the standstill. After a restart it does not: the upload stood still without that wait.
func (w *StallWatch) WaitsForCPU(lacks bool, now time.Time) (waits, explains bool) {
	if !lacks {
		w.noCPU = time.Time{}
		return false, false
	}
	w.noCPU = cmp.Or(w.noCPU, now)
	return now.After(w.noCPU), now.Sub(w.noCPU) >= cpuPatience && w.restarts == 0
}

// NeedsProbe reports whether it matters now if the bucket answers.
func (w *StallWatch) NeedsProbe(now time.Time) bool {
	if now.Sub(w.progress) < ProbeAfter {
		return false
	}
	if w.contact.IsZero() {
		w.contact = now
	}
	return true
}

// Down reports whether the bucket is at fault, so that neither a restart nor another request helps.
func (w *StallWatch) Down(now time.Time) bool {
	return w.refused || !w.contact.IsZero() && now.Sub(w.contact) > probeSilent
}

// Probed records a probe, and reports whether it ends an outage.
func (w *StallWatch) Probed(ok bool, began, now time.Time) (recovered bool) {
	if w.contact.IsZero() {
		return false
	}
	if !ok {
		w.refused = w.refused || !began.Before(w.contact)
		return false
	}
	if recovered = w.Down(now); recovered {
		w.recovered = now
	}
	w.contact, w.answered, w.refused, w.latency = now, true, false, now.Sub(began)
	return recovered
}

// Stalled returns for how long nothing has moved if a restart is due, and otherwise 0.
// size is that of the file in transit, or negative if its progress cannot be seen.
func (w *StallWatch) Stalled(now time.Time, size int64) time.Duration {
	limit, from := StallLimit, w.progress
	if size < 0 || size > 1<<20 { // on a slow link, socket buffers hide progress
		limit = (StallLimit + time.Duration(min(max(size, 0)>>20, 16))*time.Second) << min(w.restarts, 6)
	}
	if w.recovered.After(from) {
		from = w.recovered
		if w.request.Before(w.recovered) { // TCP would retransmit only after about as long as the outage
			limit = time.Second / 2
		}
	}
	if !w.answered || w.Down(now) || now.Sub(from) < limit+3*w.latency {
		return 0
	}
	quiet := now.Sub(w.progress)
	w.restarts++
	w.Progressed(now)
	return quiet
}

// CompactionWatch notices a compaction or snapshot that Litestream never finishes. Restores
// would become ever slower, and a snapshot blocks checkpoints. It is pure.
type CompactionWatch struct {
	behind   map[int]overdue // by level
	restarts int
}

type overdue struct {
	txid uint64 // the level's last
	due  time.Time
}

// Observe returns a level whose next file is long overdue, or 0. starved is when Litestream last waited
// for its host. That postpones the answer, as it does for an upload.
func (w *CompactionWatch) Observe(files []replica.File, snapshots time.Duration, starved, now time.Time) int {
	last, largest := map[int]uint64{}, int64(0)
	for _, f := range files {
		last[f.Level], largest = max(last[f.Level], f.Max), max(largest, f.Size)
	}
	allowance := (time.Minute + time.Duration(largest>>20)*time.Second) << min(w.restarts, 10)
	behind := map[int]overdue{}
	for _, l := range []struct {
		level, source int
		period        time.Duration
	}{{1, 0, 30 * time.Second}, {2, 1, 5 * time.Minute}, {3, 2, time.Hour}, {replica.SnapshotLevel, 0, snapshots}} {
		o, known := w.behind[l.level]
		switch {
		case last[l.level] >= last[l.source]:
			continue
		case known && o.txid == last[l.level]:
		case last[l.level] == 0 && l.level == replica.SnapshotLevel:
			o = overdue{0, now}
		default:
			o = overdue{last[l.level], now.Truncate(l.period).Add(l.period)} // Litestream's schedule
		}
		behind[l.level] = o
		if now.Sub(o.due) > allowance && now.Sub(starved) > StallLimit {
			w.behind, w.restarts = nil, w.restarts+1
			return l.level
		}
	}
	w.behind = behind
	return 0
}

// Forget follows a listing that has failed.
func (w *CompactionWatch) Forget() { w.behind = nil }
