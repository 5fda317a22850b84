package diskusage

import (
	"log/slog"
	"math"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/alarm"
	"github.com/holdfast-db/holdfast/internal/node/api"
)

const gb = 1 << 30

var start = time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)

func TestForecast(t *testing.T) {
	type curve func(days float64) (gigabytes float64)
	line := func(from, slope float64) curve { return func(d float64) float64 { return from + slope*d } }
	saw := func(period float64) curve { return func(d float64) float64 { return 8 * math.Mod(d, period) / period } }
	none := line(0, 0)
	for _, c := range []struct {
		name      string
		observed  time.Duration
		data, wal curve
		days      float64 // until 100 GB are used; 0 means no forecast
		alarm     bool
	}{
		{"steady growth", 5 * day, line(45, 1), none, 50, false},
		{"fast growth", 2 * day, line(40, 5), none, 10, true},
		{"checkpoints alone", day, line(50, 0), saw(0.01), 0, false},
		{"one rising edge of WAL", day / 4, line(50, 0), saw(0.3), 0, false},
		{"growth at a WAL peak", 2*day - time.Minute, line(40, 1), saw(0.5), 50, false},
		{"growth at a WAL trough", 2 * day, line(40, 1), saw(0.5), 50, false},
		{"one bulk load", 3 * day, func(d float64) float64 { return 20 + 30*math.Floor(d/2.5) }, none, 0, false},
		{"nightly import", 10*day + day/2, func(d float64) float64 { return 2 * math.Floor(d) }, none, 40, false},
		{"initial load", time.Hour, line(0, 48), none, 0, false},
		{"an hour of slow growth", time.Hour, line(6, 2), none, 0, false},
		{"a day of slow growth", day, line(6, 2), none, 46, false},
		{"runaway growth", time.Hour, line(0, 480), none, 0.167, true},
		{"too little history", 20 * time.Minute, line(0, 480), none, 0, false},
		{"shrinking", day, line(50, -1), none, 0, false},
		{"nearly full", 0, line(86, 0), none, 0, true},
	} {
		var h history
		var used, wal int64
		for at := time.Duration(0); at <= c.observed; at += time.Minute {
			wal = int64(c.wal(at.Hours()/24) * gb)
			used = int64(c.data(at.Hours()/24)*gb) + wal
			h = h.add(start.Add(at), used, wal)
		}
		tr := h.trend()
		v, days := tr.forecast(api.Volume{Size: 100 * gb, Free: 100*gb - used}, wal), 0.0
		if v.DaysUntilFull != nil {
			days = *v.DaysUntilFull
		}
		if text := tr.warning(v, false); math.Abs(days-c.days) > 0.05*c.days || (text != "") != c.alarm {
			t.Errorf("%s: %.3f days and alarm %q; want %v days and alarm %v", c.name, days, text, c.days, c.alarm)
		}
	}
}

func newMonitor(state string) *Monitor {
	log := slog.New(slog.DiscardHandler)
	return &Monitor{StateDir: state, Cloning: func() bool { return false }, Alarms: alarm.NewBoard(log), Log: log}
}

func TestHistorySurvivesRestarts(t *testing.T) {
	state := t.TempDir()
	if err := os.WriteFile(filepath.Join(state, historyFile), []byte(`{"format":1,"vol`), 0o600); err != nil {
		t.Fatal(err)
	}
	restartAt := func(hour, freeGB int64) *Monitor {
		m := newMonitor(state)
		if err := m.load(); (err != nil) != (hour == 0) {
			t.Errorf("hour %d: load returned %v", hour, err)
		}
		m.update(start.Add(time.Duration(hour)*time.Hour), []measurement{{Volume: api.Volume{Name: "data", Size: 100 * gb, Free: freeGB*gb + reserve}}})
		return m
	}
	for hour := range int64(6) {
		restartAt(hour, 54-hour)
	}
	m := restartAt(6, 48)
	if d := m.Volumes()[0].DaysUntilFull; d == nil || math.Abs(*d-2) > 0.01 || m.Alarms.Active()["disk-space"] == "" {
		t.Errorf("want 2 days and an alarm, got %+v and %v", m.Volumes(), m.Alarms.Active())
	}
	if v := restartAt(-5, 48).Volumes()[0]; v.Growth != nil {
		t.Errorf("a forecast from the future after the clock was set back: %+v", v)
	}
}

func TestMeasureReportsAFileSystemOnce(t *testing.T) {
	m := newMonitor(t.TempDir())
	m.DataDir = t.TempDir()
	wal := t.TempDir()
	if err := os.WriteFile(filepath.Join(wal, "segment"), make([]byte, 1<<20), 0o600); err != nil {
		t.Fatal(err)
	}
	if err := os.Symlink(wal, filepath.Join(m.DataDir, "pg_wal")); err != nil {
		t.Fatal(err)
	}
	if got := m.measure(); len(got) != 1 || got[0].Name != "data" || got[0].wal == 0 || got[0].Free >= got[0].Size {
		t.Errorf("measured %+v", got)
	}
}
