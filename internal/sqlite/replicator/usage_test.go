package replicator

import (
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/alarm"
	"github.com/holdfast-db/holdfast/internal/sqlite/dbfile"
	"github.com/holdfast-db/holdfast/internal/sqlite/health"
)

func TestASlowDiskIsNoLockHolder(t *testing.T) {
	for name, c := range map[string]struct {
		waits          bool
		sampled, asked time.Duration
		want           bool
	}{
		"idle in its transaction":  {false, 15 * time.Second, 15 * time.Second, true},
		"waits for the disk":       {true, 15 * time.Second, 15 * time.Second, false},
		"our own sample is stuck":  {false, time.Second, 15 * time.Second, false},
		"waits for over a minute":  {true, 2 * time.Minute, 2 * time.Minute, true},
		"idle for only a few secs": {false, 5 * time.Second, 5 * time.Second, false},
	} {
		var u usage
		began := time.Now()
		for d := time.Duration(0); d <= c.sampled; d += time.Second {
			u.observeWriter(dbfile.Transaction{Open: true, PID: 7}, dbfile.WALPosition{}, c.waits && u.writerIsQuiet(), began.Add(d))
		}
		var h health.Health
		u.raise(&h.Alarms, began.Add(c.asked))
		if h.Has(alarm.SQLiteWriteLock) != c.want {
			t.Errorf("%s: %v", name, h.Alarms)
		}
	}
}

// Another thread of the application waits for the disk every 7 s, while its transaction is forgotten.
func TestABriefWaitHidesNoLockHolder(t *testing.T) {
	var u usage
	began := time.Now()
	for second := range 60 {
		now := began.Add(time.Duration(second) * time.Second)
		u.observeWriter(dbfile.Transaction{Open: true, PID: 7}, dbfile.WALPosition{}, second%7 == 0 && u.writerIsQuiet(), now)
		var h health.Health
		u.raise(&h.Alarms, now)
		if want := second >= 12; h.Has(alarm.SQLiteWriteLock) != want {
			t.Fatalf("after %d s: alarms %v", second, h.Alarms)
		}
	}
}

func TestOnlyTheSameLockOutlastsARestart(t *testing.T) {
	for name, c := range map[string]struct {
		holders []int // of the lock in each sample, or 0
		want    []bool
	}{
		"still held":      {[]int{7, 7, 0, 7}, []bool{true, true, false, false}},
		"released before": {[]int{0, 7, 7}, []bool{false, false, false}},
		"another process": {[]int{7, 8, 8}, []bool{true, false, false}},
	} {
		u, began := usage{inherited: true}, time.Now()
		for i, pid := range c.holders {
			u.observeWriter(dbfile.Transaction{Open: pid != 0, PID: pid}, dbfile.WALPosition{}, false, began.Add(time.Duration(i)*time.Second))
			if u.writerBlocks() != c.want[i] {
				t.Errorf("%s: sample %d gives %v", name, i, !c.want[i])
			}
		}
	}
}

func TestAMigrationThatMakesProgressIsNoLockHolder(t *testing.T) {
	began := time.Now()
	for name, c := range map[string]struct {
		at   func(second int) dbfile.Transaction
		want bool
	}{
		"writes":                {func(s int) dbfile.Transaction { return dbfile.Transaction{Open: true, Written: time.Unix(int64(s), 0)} }, false},
		"waits for the standby": {func(int) dbfile.Transaction { return dbfile.Transaction{Open: true, Held: true} }, false},
		"writes now and then": {func(s int) dbfile.Transaction {
			return dbfile.Transaction{Open: true, Written: time.Unix(int64(s/5), 0)}
		}, true},
	} {
		var u usage
		for second := range 120 {
			u.observeWriter(c.at(second), dbfile.WALPosition{}, false, began.Add(time.Duration(second)*time.Second))
		}
		if u.writerBlocks() != c.want {
			t.Errorf("%s: got %v", name, !c.want)
		}
	}
}
