package backup

import (
	"log/slog"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/alarm"
	"github.com/holdfast-db/holdfast/internal/archive"
	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/infra/bucket"
	"github.com/holdfast-db/holdfast/internal/node/api"
)

// Each case runs the schedule for 15 backups. A backup begins a minute after it is due.
func TestFullAndIncrementalBackupsAlternate(t *testing.T) {
	for _, c := range []struct {
		archive config.Archive
		want    string
	}{
		{config.Archive{}, "FFFFFFFFFFFFFFF"},
		{config.Archive{FullEvery: "7d"}, "iiiiiiFiiiiiiFi"},
		{config.Archive{FullEvery: "7d", BackupAt: "02:30"}, "iiiiiiFiiiiiiFi"},
		{config.Archive{FullEvery: "1d", BackupEvery: "6h"}, "iiiFiiiFiiiFiii"},
		{config.Archive{FullEvery: "1h"}, "FFFFFFFFFFFFFFF"},
	} {
		p, err := c.archive.Policy()
		if err != nil {
			t.Fatal(err)
		}
		last := time.Date(2026, 3, 1, 1, 30, 0, 0, time.UTC)
		lastFull, got := last, ""
		for range 15 {
			next, full := nextBackups(p, last, lastFull)
			if last = next.Add(time.Minute); last.Before(full) {
				got += "i"
			} else {
				got, lastFull = got+"F", last
			}
		}
		if got != c.want {
			t.Errorf("%+v: got %s", c.archive, got)
		}
	}
}

func TestRequestedIncrementsDoNotPutOffTheFullBackup(t *testing.T) {
	full := time.Date(2026, 3, 1, 0, 0, 0, 0, time.UTC)
	for every, days := range map[string]int{"off": 1, "7d": 7} {
		p, _ := config.Archive{FullEvery: every}.Policy()
		due := full.AddDate(0, 0, days)
		if next, _ := nextBackups(p, due.Add(-time.Hour), full); !next.Equal(due) {
			t.Errorf("with full_every %s, the next backup is at %s", every, next)
		}
	}
}

func TestBucketErrorsFailOnlyABackupThatIsDue(t *testing.T) {
	unmounted, err := archive.Open(t.Context(), archive.Options{Options: bucket.Options{URL: "file://" + t.TempDir() + "/unmounted"}}, "orders")
	if err != nil {
		t.Fatal(err)
	}
	tomorrow := api.BackupSummary{Backups: 1, NextBackup: time.Now().Add(24 * time.Hour)}
	for name, c := range map[string]struct {
		known    api.BackupSummary
		failures int
		alarm    bool
	}{
		"due tomorrow":        {tomorrow, 3, false},
		"no schedule":         {api.BackupSummary{Backups: 1}, 3, false},
		"due":                 {api.BackupSummary{Backups: 1, NextBackup: time.Now()}, 1, true},
		"no backup yet":       {api.BackupSummary{}, 1, true},
		"errors that persist": {tomorrow, 9, true},
	} {
		s := New(Options{StateDir: t.TempDir(), Log: slog.New(slog.DiscardHandler)}, config.Archive{})
		s.shared.BackupSummary = c.known
		sc := &scheduler{term: newTerm(t.Context(), s, s.settings, cluster.ClusterState{}), archive: unmounted}
		for range c.failures {
			sc.load(t.Context())
		}
		if text := sc.problems[alarm.BackupFailed]; (text != "") != c.alarm {
			t.Errorf("%s: the alarm is %q", name, text)
		}
	}
}
