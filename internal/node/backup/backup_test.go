package backup

import (
	"slices"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/postgres/xlog"
)

func TestNextBackup(t *testing.T) {
	for _, c := range []struct{ every, at, last, want string }{
		{"", "", "2026-03-04 15:10:00", "2026-03-05 15:10:00"},
		{"", "02:30", "2026-03-04 01:00:00", "2026-03-04 02:30:00"},
		{"", "02:30", "2026-03-04 02:30:01", "2026-03-05 02:30:00"},
		{"", "02:30", "2026-03-04 02:29:55", "2026-03-05 02:30:00"}, // a standby's slow clock
		{"6h", "20:00", "2026-03-04 03:00:00", "2026-03-04 08:00:00"},
		{"7d", "2:00", "2026-03-04 03:00:00", "2026-03-09 02:00:00"}, // a Monday
		{"off", "", "2026-03-04 03:00:00", "0001-01-01 00:00:00"},
	} {
		p, err := config.Archive{BackupEvery: c.every, BackupAt: c.at}.Policy()
		last, _ := time.Parse(time.DateTime, c.last)
		if got := nextBackup(p, last).Format(time.DateTime); err != nil || got != c.want {
			t.Errorf("%+v: got %s, %v", c, got, err)
		}
	}
}

func TestBacklogIncludesSkippedTimelines(t *testing.T) {
	const size = 16 << 20
	h := xlog.History{{Timeline: 1}, {Timeline: 2, Fork: 3*size + 100}, {Timeline: 4, Fork: 5*size + 100}}
	for from, want := range map[xlog.LSN][]string{
		2 * size: {"00000002.history", "00000003.history", "000000010000000000000002", "000000020000000000000003", "000000020000000000000004"},
		5 * size: {"00000003.history"},
		6 * size: nil,
	} {
		if got := backlog(h, from, size); !slices.Equal(got, want) {
			t.Errorf("from %s: got %v, want %v", from, got, want)
		}
	}
}
