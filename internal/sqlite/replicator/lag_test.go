package replicator

import (
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/holdfast-db/holdfast/internal/alarm"
	"github.com/holdfast-db/holdfast/internal/sqlite/dbfile"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
)

// The WAL is sampled once a second here, so an index into commits is also a time.
func TestLagIsNeverUnderstated(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		var tracker lagTracker
		var commits []dbfile.WALPosition
		wal, uploaded := dbfile.WALPosition{Salt: 1}, 0
		at := func(i int) time.Time { return time.Unix(int64(i), 0) }
		for _, n := range rapid.SliceOfN(rapid.SampledFrom([]int{1, 2, 30, maxSamples}), 1, 8).Draw(t, "bursts") {
			if rapid.Bool().Draw(t, "reuse") {
				wal = dbfile.WALPosition{Salt: wal.Salt * 31}
			}
			for range n {
				wal.Frames++
				tracker.observe(wal, at(len(commits)))
				commits = append(commits, wal)
			}
			last := len(commits) - 1
			uploaded = rapid.IntRange(uploaded, last).Draw(t, "uploaded")
			tracker.confirm(commits[uploaded])
			got, want := tracker.lag(at(last+1)), time.Duration(last-uploaded)*time.Second
			exact := len(commits) < maxSamples || uploaded == last
			if got < want || exact && got != want || tracker.through.After(at(uploaded)) || len(tracker.pending) >= maxSamples {
				t.Fatalf("lag %s, want %s; through %s", got, want, tracker.through)
			}
		}
	})
}

func TestLagAlarmWithinTenSeconds(t *testing.T) {
	start := time.Unix(1000, 0)
	for name, sample := range map[string]dbfile.WALPosition{"silent stall": {Salt: 1, Frames: 1}, "file moved": {}} {
		for after, want := range map[time.Duration]bool{3 * time.Second: false, 10*time.Second - replica.HeartbeatInterval: true} {
			s := streamOf(nil, 1)
			s.tracker.through = start
			s.tracker.observe(sample, start.Add(samplePeriod))
			if alarms := s.status(start.Add(after)).Alarms; alarms.Has(alarm.SQLiteLag) != want || len(alarms) > 0 != want {
				t.Errorf("%s, after %s: %+v", name, after, alarms)
			}
		}
	}
}

func TestOnlyALargeChangeThatMakesProgressMayLag(t *testing.T) {
	const maxLag = 5 * time.Second
	for name, c := range map[string]struct {
		commits, frames int64
		moves, asked    time.Duration
		want            bool
	}{
		"a migration":          {1, 100_000, time.Minute, time.Minute, true},
		"one in batches":       {100, 1000, time.Minute, time.Minute, true},
		"one that stands":      {1, 100_000, time.Minute, time.Minute + 2*maxLag, false},
		"one that crawls":      {1, 1000, time.Minute, time.Minute, false},
		"one that never ends":  {1, 1 << 30, time.Hour, time.Hour, false},
		"many ordinary writes": {1000, 100, time.Minute, time.Minute, false},
	} {
		var tracker lagTracker
		start := time.Unix(1000, 0)
		for commit := range c.commits + 1 {
			tracker.observe(dbfile.WALPosition{Salt: 1, Frames: commit * c.frames}, start)
		}
		for d := time.Duration(0); d <= c.moves; d += time.Second {
			tracker.progress(start.Add(d))
		}
		if tracker.carriesLargeChange(start.Add(c.asked), maxLag) != c.want {
			t.Errorf("%s: got %v", name, !c.want)
		}
	}
}
