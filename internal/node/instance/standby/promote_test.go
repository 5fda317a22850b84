package standby_test

import (
	"context"
	"fmt"
	"os"
	"regexp"
	"strconv"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/instance/instancetest"
	"github.com/holdfast-db/holdfast/internal/node/instance/postmaster"
	"github.com/holdfast-db/holdfast/internal/node/instance/proc"
	"github.com/holdfast-db/holdfast/internal/node/instance/session"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// TestPromotionLeavesReplayAlone checks that replay keeps the rate that status has measured. A startup
// process that is stopped in the middle of its work collects the signals that would interrupt it.
func TestPromotionLeavesReplayAlone(t *testing.T) {
	t.Parallel()
	p := instancetest.NewPeers(t, "a", "b")
	p.Begin("a", "b")
	p.CaughtUp("b", "a")
	startup, err := strconv.Atoi(p.Query("b", "SELECT pid::text FROM pg_stat_activity WHERE backend_type = 'startup'"))
	if err != nil {
		t.Fatal(err)
	}
	signal := func(s syscall.Signal) { _ = syscall.Kill(startup, s) }
	resume := sync.OnceFunc(func() { signal(syscall.SIGCONT) })
	defer resume()
	signal(syscall.SIGSTOP)
	p.Exec("a", "INSERT INTO public.t (v) SELECT 'backlog' FROM generate_series(1, 1000)")
	written := p.Query("a", "SELECT pg_current_wal_lsn()::text")
	p.Until(func() error {
		if p.Query("b", "SELECT (pg_last_wal_receive_lsn() >= '"+written+"')::text") != "true" {
			return instancetest.ErrNotYet
		}
		return nil
	})
	instancetest.KillTree(p.All["a"])
	p.Until(func() error {
		if len(p.All["b"].Postmaster.Receivers()) > 0 {
			return instancetest.ErrNotYet
		}
		return nil
	})
	seen, _ := p.Do("b", func(id uint64) cluster.Effect { return cluster.InspectWAL{ID: id} })

	promoted := make(chan error, 1)
	go func() {
		lease := &session.Lease{}
		defer lease.Drop()
		_, err := p.All["b"].Promoter.Promote(t.Context(), lease, 2, seen.Postgres.End)
		promoted <- err
	}()
	polls := map[string]bool{}
	p.Until(func() error {
		polls[p.Query("b", `SELECT coalesce(max(query_start)::text, '') FROM pg_stat_activity
			WHERE pid <> pg_backend_pid() AND query ~ 'pg_wal_replay_resume|pg_last_wal_receive_lsn'`)] = true
		if len(polls) < 5 {
			return instancetest.ErrNotYet
		}
		return nil
	})
	if isPending(t, startup, syscall.SIGHUP) {
		t.Error("the promotion makes replay reload the configuration")
	}
	resume()
	select {
	case err := <-promoted:
		if err != nil {
			t.Errorf("the promotion failed: %v", err)
		}
	case <-time.After(instancetest.Patience):
		t.Error("the promotion has not ended")
	}
}

func isPending(t *testing.T, pid int, s syscall.Signal) bool {
	t.Helper()
	status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
	m := regexp.MustCompile(`ShdPnd:\s+(\w+)`).FindSubmatch(status)
	if m == nil {
		t.Fatalf("read the signals of process %d: %v", pid, err)
	}
	mask, _ := strconv.ParseUint(string(m[1]), 16, 64)
	return mask>>(s-1)&1 != 0
}

// The server takes longer to start than the agent waits for it.
func TestPromoteAServerThatStartsSlowly(t *testing.T) {
	t.Parallel()
	p := instancetest.NewPeers(t, "a", "b")
	p.Begin("a", "b")
	p.CaughtUp("b", "a")
	instancetest.KillTree(p.All["a"])
	elected, _ := p.Recruit("b")
	b := p.All["b"]
	if err := b.Postmaster.Terminate(t.Context(), 0); err != nil {
		t.Fatal(err)
	}
	var pauser sync.WaitGroup
	defer pauser.Wait()
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	pauser.Go(func() {
		var s *postmaster.Server
		launched := func() bool {
			s = b.Postmaster.Current()
			return s != nil && proc.Catches(s.PID, syscall.SIGHUP)
		}
		if wait.Until(ctx, 200*time.Microsecond, launched) == nil {
			_ = proc.Signal(s.Process, syscall.SIGSTOP)
			wait.Sleep(ctx, 4*time.Second)
			_ = proc.Signal(s.Process, syscall.SIGCONT)
		}
	})
	p.Do("b", func(id uint64) cluster.Effect { return cluster.Promote{ID: id, Timeline: 4, Fork: elected.End} })
}
