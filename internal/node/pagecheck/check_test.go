package pagecheck

import (
	"context"
	"log/slog"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
	"github.com/holdfast-db/holdfast/internal/testutil/pgtest"
)

func TestMayGiveWay(t *testing.T) {
	const every = 24 * time.Hour
	for name, c := range map[string]struct {
		before, during func(*Service) // the start of the check
		want           bool
	}{
		"scheduled":               {want: true},
		"started by a person":     {before: func(s *Service) { s.restart = &progress{} }},
		"after a rebuild":         {before: (*Service).CheckNext},
		"after a hint":            {before: (*Service).Suspect},
		"after a repeated hint":   {before: func(s *Service) { s.suspected, s.suspectedAt = true, time.Now() }},
		"a person asks meanwhile": {during: func(s *Service) { s.restart = &progress{} }},
		"a hint comes":            {during: (*Service).Suspect},
		"it finds damage":         {during: func(s *Service) { s.record(api.PageFinding{File: "base/1/2"}); s.publish() }},
		"a peer finds damage": {during: func(s *Service) {
			s.State = func() State { return State{Peers: []Peer{{Node: "b", Serving: true, Case: 7}}} }
		}},
		"half its time is left": {during: func(s *Service) { s.saved.Running.Began = time.Now().Add(-every / 2) }, want: true},
		"it is running late":    {during: func(s *Service) { s.saved.Running.Began = time.Now().Add(-every/2 - overdueGrace) }},
	} {
		s := New(Options{StateDir: t.TempDir(), Log: slog.New(slog.DiscardHandler), State: func() State { return State{} }, Report: func(cluster.Pages) {}},
			config.PageCheckPolicy{Every: every})
		if c.before != nil {
			c.before(s)
		}
		run, _ := s.nextCheck(State{})
		if c.during != nil {
			c.during(s)
		}
		if got := s.mayGiveWay(run); got != c.want {
			t.Errorf("%s: got %t, want %t", name, got, c.want)
		}
	}
}

// TestScheduledCheckGivesWay checks a server that is always busy, and whose first chunk is slow to read.
func TestScheduledCheckGivesWay(t *testing.T) {
	const firstChunk = 50 * time.Millisecond
	pg := pgtest.Start(t, "fsync=off")
	var reads int
	var firstAt time.Time
	pause := make(chan time.Duration, 1)
	s := New(Options{DataDir: pg.Data, StateDir: t.TempDir(), Log: slog.New(slog.DiscardHandler),
		AsPostgres: func(read func() error) error { return read() },
		Connect:    func(ctx context.Context) (*pgx.Conn, error) { return pgx.Connect(ctx, pg.DSN()) },
		State:      func() State { return State{Incarnation: 1, Running: true, End: 1 << 40} },
		Report:     func(cluster.Pages) {},
		Yield: func(context.Context) bool {
			reads++
			switch reads {
			case 1:
				time.Sleep(firstChunk)
				firstAt = time.Now()
			case 2:
				pause <- time.Since(firstAt)
			}
			return true
		}}, config.PageCheckPolicy{Every: time.Millisecond, Rate: 1 << 40})
	var running sync.WaitGroup
	running.Go(func() { s.Run(t.Context()) })
	t.Cleanup(running.Wait)

	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	select {
	case d := <-pause:
		if d < busyPauseFactor*firstChunk {
			t.Errorf("the check paused for %s after a chunk of %s", d, firstChunk)
		}
	case <-ctx.Done():
		t.Fatalf("the check has not gone on: %+v", s.Status())
	}
	s.Suspect()
	if wait.Until(ctx, 10*time.Millisecond, func() bool { return s.Status().Checks > 0 }) != nil {
		t.Errorf("the check has not ended: %+v", s.Status())
	}
}
