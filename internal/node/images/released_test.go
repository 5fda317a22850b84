package images

import (
	"context"
	"fmt"
	"log/slog"
	"strings"
	"testing"

	"github.com/holdfast-db/holdfast/internal/alarm"
	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/node/observe"
	"github.com/holdfast-db/holdfast/internal/node/process"
	"github.com/holdfast-db/holdfast/internal/testutil/released"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

func imageWatchIn(stateDir string) *Watcher {
	log := slog.New(slog.DiscardHandler)
	return New(&process.Process{Config: &config.Node{State: stateDir}, Self: "a", Log: log, Alarms: alarm.NewBoard(log)}, &observe.Observations{}, nil)
}

// TestRecordCommitsInDoubt takes the steps that leave a release's files: see released.Record.
func TestRecordCommitsInDoubt(t *testing.T) {
	testenv.SkipUnlessLong(t)
	dir := t.TempDir()
	imageWatchIn(dir).InDoubt([]string{"b"}, 0x3000000, 0x3000148, "/var/lib/holdfast/orders/aside/1")
	released.RecordDir(t, "in-doubt", dir, func(string) bool { return true })
}

// These alarms last until a person removes their file, so they must survive an upgrade.
func TestReleasedAlarmFiles(t *testing.T) {
	for dir, kind := range map[string]string{"went-back": "data-went-back", "in-doubt": "commits-in-doubt"} {
		released.EachWith(t, dir, func(t *testing.T, r released.Release) {
			w := imageWatchIn(r.Copy(t, dir))
			stopped, cancel := context.WithCancel(t.Context())
			cancel()
			w.Run(stopped, 0)
			if got, want := w.proc.Alarms.Active()[alarm.Kind(kind)], strings.TrimSuffix(string(r.Read(t, dir+"/"+kind)), "\n"); got != want || want == "" {
				t.Errorf("the alarm %s is %q, want %q", kind, got, want)
			}
		})
	}
}

func TestCommitsInDoubtAreToldWithoutADisk(t *testing.T) {
	w := imageWatchIn(t.TempDir() + "/gone")
	w.InDoubt([]string{"b"}, 0x3000000, 0x3000148, "aside")
	w.syncAlarms()
	if text := w.proc.Alarms.Active()["commits-in-doubt"]; !strings.Contains(text, "holdfast acknowledge commits-in-doubt") {
		t.Errorf("the alarm is %q", text)
	}
}

// A position that cannot be read counts as none, and a revert to images would then go unnoticed.
func TestReleasedConfirmedPosition(t *testing.T) {
	released.EachWith(t, "went-back", func(t *testing.T, r released.Release) {
		s := imageWatchIn(r.Copy(t, "went-back")).confirmed()
		incarnation := strings.TrimSpace(string(r.Read(t, "went-back/incarnation")))
		if fmt.Sprint(uint64(s.Member.Incarnation)) != incarnation {
			t.Errorf("position %+v, want incarnation %s", s, incarnation)
		}
		want := fmt.Sprintf("at least %s on timeline %d", s.LSN.Text(), s.Timeline)
		if text := string(r.Read(t, "went-back/data-went-back")); !strings.Contains(text, want) {
			t.Errorf("the release's alarm %q lacks %q", text, want)
		}
	})
}
