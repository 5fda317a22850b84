package dba

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/testutil/clustertest"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// repeat calls step until the test ends or the returned function is called.
func repeat(t testing.TB, step func(context.Context)) (stop func()) {
	ctx, cancel := context.WithCancel(t.Context())
	var running sync.WaitGroup
	running.Go(func() {
		for ctx.Err() == nil {
			step(ctx)
		}
	})
	stop = func() { cancel(); running.Wait() }
	t.Cleanup(stop)
	return stop
}

// slowReplay lets each standby's startup process run for a fortieth of the time, until it is
// told to end recovery. On a busy machine its turns last longer than planned, and so do the pauses.
func slowReplay(t testing.TB, c *clustertest.Cluster) {
	for _, n := range c.Standbys() {
		pid, err := strconv.Atoi(n.Exec("postgres", "SELECT pid FROM pg_stat_activity WHERE backend_type = 'startup'"))
		if err != nil {
			t.Fatal(err)
		}
		startup, _ := os.FindProcess(pid) // never fails on Linux, and keeps to this process
		pause := 40 * time.Millisecond
		repeat(t, func(ctx context.Context) {
			if _, err := os.Stat(filepath.Join(n.DataDir(), "promote")); err == nil || startup.Signal(syscall.SIGSTOP) != nil {
				<-ctx.Done()
				return
			}
			time.Sleep(pause)
			began := time.Now()
			_ = startup.Signal(syscall.SIGCONT)
			time.Sleep(time.Millisecond)
			pause = min(40*time.Since(began), 400*time.Millisecond)
		})
	}
}

// shortTransactions has four clients commit as fast as they can, which is faster than slowReplay replays.
func shortTransactions(t testing.TB, primary *clustertest.Node) {
	primary.Exec("postgres", "CREATE TABLE public.events (id float8)", "CREATE INDEX ON public.events (id)")
	for range 4 {
		conn, err := pgconn.Connect(t.Context(), primary.SuperuserDSN("postgres"))
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = conn.Close(context.Background()) })
		repeat(t, func(ctx context.Context) {
			if conn.Exec(ctx, "INSERT INTO public.events SELECT random() FROM generate_series(1, 50)").Close() != nil {
				<-ctx.Done()
			}
		})
	}
}

func limitReplay(c *clustertest.Cluster, limit string, throttle bool) {
	for _, n := range c.Nodes {
		n.EditConfig(func(text string) string {
			text, _, _ = strings.Cut(text, "\nreplay:")
			return fmt.Sprintf("%s\nreplay: {max_delay: %s, throttle_commits: %t}\n", text, limit, throttle)
		})
		n.MustRun("config", "reload")
	}
}

func TestReplayBacklog(t *testing.T) {
	testenv.SkipUnlessLong(t)
	d := startDrill(t)
	primary := d.Primary()
	d.Await("a short expected failover", func(s api.Status) bool {
		return s.ExpectedFailover != nil && s.ExpectedFailover.Seconds != nil && s.ExpectedFailover.ReplaySeconds < 1
	})
	d.Eventually("status to print it", func() error { // it is unknown or longer while a standby is behind or overloaded
		if out := primary.Run("status").Stdout; !strings.Contains(out, "Expected failover time: about") {
			return fmt.Errorf("status has no expected failover time:\n%s", out)
		}
		return nil
	})
	slowReplay(t, d.Cluster)
	shortTransactions(t, primary)
	limitReplay(d.Cluster, "1s", false)
	s := d.Await("a slow expected failover", func(s api.Status) bool {
		if s.FailoverReady && slices.ContainsFunc(s.Members, func(m api.Member) bool { return m.InS && m.Alarms["replay-stalled"] != "" }) {
			t.Error("failover is ready beside the alarm replay-stalled")
		}
		return !s.FailoverReady && strings.Contains(s.FailoverReason, "more than 1s") && s.ExpectedFailover != nil && s.ExpectedFailover.ReplaySeconds > 1
	})
	if s.CommitDelay != 0 {
		t.Errorf("commits are delayed by %g s without the option", s.CommitDelay)
	}
	limitReplay(d.Cluster, "1s", true)
	d.Await("delayed commits", func(s api.Status) bool { return s.CommitDelay > 0 })
	d.awaitValue(primary, "SELECT current_setting('commit_delay') <> '0' AND current_setting('synchronous_commit') = 'on'", "t")
	d.load.AwaitWrites()

	t.Run("paused and failed", func(t *testing.T) {
		d.Await("a backlog within the limit", func(s api.Status) bool { return s.FailoverReady && s.CommitDelay > 0 })
		for _, n := range d.Standbys() {
			n.Exec("postgres", "SELECT pg_wal_replay_pause()")
		}
		d.Await("an unknown time, and commits at full speed", func(s api.Status) bool {
			return !s.FailoverReady && s.ExpectedFailover != nil && s.ExpectedFailover.Seconds == nil && s.CommitDelay == 0
		})
		for _, n := range d.Standbys() {
			n.Exec("postgres", "SELECT pg_wal_replay_resume()")
		}
		s := d.Await("a backlog within the limit", func(s api.Status) bool { return s.FailoverReady && s.CommitDelay > 0 })
		if s.ExpectedFailover == nil || s.ExpectedFailover.Seconds == nil || s.ExpectedFailover.ReplaySeconds > 3 {
			t.Errorf("failover is ready, and would take %v", s.ExpectedFailover)
		}
		primary.Kill()
		d.load.Verify()
	})
}

// BenchmarkFailoverUnderBacklog kills the primary after 10 s of a load that its standbys cannot
// replay as fast, and reports how long writes stopped beside what status expected.
func BenchmarkFailoverUnderBacklog(b *testing.B) {
	for _, throttle := range []bool{true, false} {
		b.Run(fmt.Sprintf("throttle_commits=%t", throttle), func(b *testing.B) {
			c := clustertest.Start(b, clustertest.Options{})
			primary, load := c.Primary(), c.StartLoad()
			limitReplay(c, "500ms", throttle)
			slowReplay(b, c)
			shortTransactions(b, primary)
			time.Sleep(10 * time.Second)
			s := c.Await("an expected failover time", func(s api.Status) bool { return s.ExpectedFailover != nil && s.ExpectedFailover.Seconds != nil })
			standby := c.Standbys()[0]
			primary.Kill()
			for began := time.Now(); time.Since(began) < 10*time.Minute; time.Sleep(100 * time.Millisecond) { // longer than Verify waits
				if now, err := standby.Status(); err == nil && now.Open && now.Epoch > s.Epoch {
					break
				}
			}
			b.ReportMetric(load.Verify().Seconds(), "failover-s")
			b.ReportMetric(*s.ExpectedFailover.Seconds, "expected-s")
			b.ReportMetric(1000*s.CommitDelay, "commit-delay-ms")
			b.ReportMetric(0, "ns/op")
		})
	}
}
