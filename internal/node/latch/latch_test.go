package latch

import (
	"log/slog"
	"os"
	"path/filepath"
	"testing"

	"github.com/holdfast-db/holdfast/internal/alarm"
)

var lost = alarm.Kind("lost")

// start returns the alarm of an agent that has just started.
func start(dir string) *Alarm {
	log := slog.New(slog.DiscardHandler)
	a := New(lost, dir, alarm.NewBoard(log), log)
	a.Sync()
	return a
}

func want(t *testing.T, when string, a *Alarm, text string) {
	t.Helper()
	a.Sync()
	if got := a.board.Active()["lost"]; got != text {
		t.Errorf("%s, the alarm is %q, want %q", when, got, text)
	}
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func TestAlarmOutlastsDiskErrors(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "state")
	a := start(dir)
	a.Raise("first")
	want(t, "after a failed write", a, "first")
	must(t, os.Mkdir(dir, 0o700))
	a.Sync()
	want(t, "after the retry and a restart", start(dir), "first")

	must(t, os.Rename(dir, dir+".away"))
	must(t, os.WriteFile(dir, nil, 0o600)) // reads now fail with ENOTDIR
	a.Raise("second")
	a.Raise("first")
	want(t, "while the file cannot be read", a, "first; second")
	if _, err := a.Acknowledge(); err == nil {
		t.Error("acknowledged, although the file would raise the alarm again")
	}
	must(t, os.Remove(dir))
	must(t, os.Rename(dir+".away", dir))
	a.Sync()
	want(t, "after another restart", start(dir), "first; second")
}

func TestEndingAnAlarm(t *testing.T) {
	dir := t.TempDir()
	a := start(dir)
	a.Raise("first")
	must(t, os.Remove(filepath.Join(dir, "lost")))
	want(t, "without its file", a, "")

	for _, a := range []*Alarm{a, start(filepath.Join(dir, "unwritable"))} {
		a.Raise("second")
		if text, err := a.Acknowledge(); text != "second" || err != nil {
			t.Errorf("acknowledged %q: %v", text, err)
		}
		want(t, "once acknowledged", a, "")
	}
	want(t, "after a restart", start(dir), "")
}
