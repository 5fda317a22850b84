package observe

import (
	"bytes"
	"errors"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/alarm"
	"github.com/holdfast-db/holdfast/internal/cluster"
)

// TestFailedRebuild: why a directory could not be copied is told as a warning, once,
// and kept until a copy succeeds or the standby streams.
func TestFailedRebuild(t *testing.T) {
	var log bytes.Buffer
	a := New("", t.TempDir(), nil, slog.New(slog.NewTextHandler(&log, nil)))
	done := func(d cluster.Done) {
		var err error
		if !d.OK {
			err = errors.New(d.Why)
		}
		a.RecordRebuild(d.ID, time.Second, err)
		a.RecordEvent(d)
	}
	done(cluster.Done{ID: 9, Why: "connection refused"})
	if f := a.Latest().Failed; f != nil {
		t.Errorf("a first attempt that failed at once, as when the primary starts: %+v", f)
	}
	done(cluster.Done{ID: 1, Why: "no space\n  left"})
	if f := a.Latest().Failed; f == nil || f.Why != "no space left" || f.At.IsZero() {
		t.Errorf("kept: %+v", f)
	}
	if s := log.String(); strings.Count(s, "no space") != 1 || !strings.Contains(s, "level=WARN") {
		t.Errorf("the log says\n%s", s)
	}
	done(cluster.Done{ID: 2, OK: true})
	if f := a.Latest().Failed; f != nil {
		t.Errorf("after a copy that succeeded: %+v", f)
	}
	done(cluster.Done{ID: 3, Why: "again"})
	done(cluster.Done{ID: 4, Why: "again"})
	a.RecordEvent(cluster.PostgresSeen{Postgres: cluster.Postgres{Exists: true, Upstream: "a"}})
	if f := a.Latest().Failed; f != nil {
		t.Errorf("while it streams: %+v", f)
	}
}

func TestAmnesiacAlarmEndsWithItsCause(t *testing.T) {
	log := slog.New(slog.DiscardHandler)
	o := New("", t.TempDir(), alarm.NewBoard(log), log)
	o.RecordAlarm(cluster.Alarm{Kind: alarm.Amnesiac, On: true, Text: "b"})
	o.RecordAlarm(cluster.Alarm{Kind: alarm.Amnesiac})
	if o.ActiveAlarms()["amnesiac"] == "" {
		t.Error("the alarm ended with the Raft leadership")
	}
	o.RecordAlarm(cluster.Alarm{Kind: alarm.Amnesiac, Resolved: true})
	if text := o.ActiveAlarms()["amnesiac"]; text != "" {
		t.Errorf("the alarm is up after the rebuild: %s", text)
	}
}
