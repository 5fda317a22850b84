package litestream

import (
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
)

// An upload begins at 0 and never ends. Each second, a probe is sent if one is needed.
func TestWhenLitestreamIsRestarted(t *testing.T) {
	const s, never = time.Second, time.Duration(0)
	for name, c := range map[string]struct {
		outage, moving time.Duration // until when the bucket is silent, and bytes are moving
		size           int64
		from, to       time.Duration
	}{
		"one lost request":     {0, 0, 100, 8 * s, 9 * s},
		"a large file":         {0, 0, 1 << 30, 24 * s, 25 * s},
		"a slow transfer":      {0, 60 * s, 100, 67 * s, 69 * s},
		"the end of an outage": {72 * s, 0, 100, 72 * s, 74 * s},
		"a lasting outage":     {time.Hour, 0, 100, never, never},
	} {
		var w StallWatch
		start, got := time.Unix(1000, 0), never
		w.Began(start)
		for at := (250 * time.Millisecond); at < 5*time.Minute && got == never; at += (250 * time.Millisecond) {
			now := start.Add(at)
			if at < c.moving {
				w.Progressed(now)
			}
			if w.NeedsProbe(now) && at%s == 0 && at >= c.outage {
				w.Probed(true, now, now)
			}
			if w.Stalled(now, c.size) > 0 {
				got = at
			}
		}
		if got < c.from || got > c.to {
			t.Errorf("%s: restarted after %s", name, got)
		}
	}
}

// For a minute, Litestream waits for its host at every nth look.
func TestStarvedLitestreamIsLeftAlone(t *testing.T) {
	for n, want := range map[time.Duration]time.Duration{1: time.Minute + StallLimit, 2: StallLimit} {
		var w StallWatch
		start, at := time.Unix(1000, 0), time.Duration(0)
		for w.Began(start); at < 5*time.Minute && w.Stalled(start.Add(at), 100) == 0; {
			at += (250 * time.Millisecond)
			now := start.Add(at)
			w.Starved(at <= time.Minute && at%(n*(250*time.Millisecond)) == 0, now)
			if w.NeedsProbe(now) {
				w.Probed(true, now, now)
			}
		}
		if at != want {
			t.Errorf("every %d looks: restarted after %s, want %s", n, at, want)
		}
	}
}

func TestOnlyALastingWaitForACPUExplainsAStandstill(t *testing.T) {
	for name, c := range map[string]struct {
		looks           string // x where it lacks a CPU
		restarts        int
		waits, explains bool
	}{
		"one look":        {"..x", 0, false, false},
		"a moment":        {"xx", 0, true, false},
		"two seconds":     {"xxxxxxxxx", 0, true, true},
		"with a break":    {"xxxxxx.xxxxxx", 0, true, false},
		"it is over":      {"xxxxxxxxx.", 0, false, false},
		"after a restart": {"xxxxxxxxx", 1, true, false},
	} {
		w := StallWatch{restarts: c.restarts}
		var waits, explains bool
		for i, look := range c.looks {
			waits, explains = w.WaitsForCPU(look == 'x', time.Unix(1000, 0).Add(time.Duration(i)*(250*time.Millisecond)))
		}
		if waits != c.waits || explains != c.explains {
			t.Errorf("%s: waits %v, explains %v", name, waits, explains)
		}
	}
}

func TestOverdueCompaction(t *testing.T) {
	for name, c := range map[string]struct {
		last map[int]uint64
		want int
	}{
		"idle":                        {map[int]uint64{0: 5, 1: 5, 2: 5, 3: 5, 9: 5}, 0},
		"waiting for its hour or day": {map[int]uint64{0: 5, 1: 5, 2: 5, 9: 1}, 0},
		"no first snapshot":           {map[int]uint64{0: 5, 1: 5, 2: 5}, 9},
		"increments pile up":          {map[int]uint64{0: 9, 1: 5, 2: 5, 9: 1}, 1},
	} {
		var files []replica.File
		for level, txid := range c.last {
			files = append(files, replica.File{Level: level, Max: txid})
		}
		var w CompactionWatch
		got := 0
		for at := int64(0); at < 120 && got == 0; at += 8 {
			got = w.Observe(files, 24*time.Hour, time.Time{}, time.Unix(at, 0))
		}
		if got != c.want {
			t.Errorf("%s: level %d", name, got)
		}
	}
}

// The first snapshot never arrives, and the epoch is listed every 8 s.
func TestOverdueCompactionOnABusyHost(t *testing.T) {
	for name, c := range map[string]struct {
		starved func(second int64) bool
		want    int64
	}{
		"never":            {func(int64) bool { return false }, 64},
		"once":             {func(s int64) bool { return s == 30 }, 64},
		"twice a minute":   {func(s int64) bool { return s%30 == 0 }, 72},
		"for five minutes": {func(s int64) bool { return s <= 300 }, 312},
	} {
		var w CompactionWatch
		var starved time.Time
		at := int64(0)
		for ; at < 3600; at++ {
			now := time.Unix(at, 0)
			if c.starved(at) {
				starved = now
			}
			if at%8 == 0 && w.Observe([]replica.File{{Level: 0, Max: 1}}, 24*time.Hour, starved, now) > 0 {
				break
			}
		}
		if at != c.want {
			t.Errorf("starved %s: restarted after %d s, want %d s", name, at, c.want)
		}
	}
}
