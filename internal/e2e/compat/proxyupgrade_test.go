package compat

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/proxy/protocol"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
	"github.com/holdfast-db/holdfast/internal/testutil/clustertest"
	"github.com/holdfast-db/holdfast/internal/testutil/released"
	"github.com/holdfast-db/holdfast/internal/testutil/testbin"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// TestProxiesAcrossAnUpgrade runs a released proxy and today's beside each other while the agents
// are upgraded. Their pooled connections must outlast a switchover at each stage.
func TestProxiesAcrossAnUpgrade(t *testing.T) {
	testenv.SkipUnlessLong(t)
	released.EachRolling(t, testProxiesAcrossAnUpgrade)
}

func testProxiesAcrossAnUpgrade(t *testing.T, from released.Release) {
	c := startReleased(t, from)
	old, current := c.Binary, testbin.Build(t)
	start := func(binary, file string) *clustertest.Proxy {
		c.Binary = binary
		return c.StartProxy(file, "--pool")
	}
	file := c.IssueProxy("web")
	proxies := []*clustertest.Proxy{start(old, file), start(current, file)}
	c.Primary().Exec(clustertest.AppUser, "SET ROLE "+clustertest.AppUser, "CREATE TABLE public.writes (id serial)")
	var acked atomic.Int64
	ctx, stop := context.WithCancel(t.Context())
	var writers sync.WaitGroup
	defer writers.Wait()
	defer stop()
	for _, p := range proxies {
		conn, err := pgconn.Connect(ctx, appDSN(p.Listen))
		must(t, err)
		writers.Go(func() {
			defer func() { _ = conn.Close(t.Context()) }()
			for wait.Sleep(ctx, 10*time.Millisecond) {
				write, cancel := context.WithTimeout(t.Context(), clustertest.Timeout)
				err := conn.Exec(write, "INSERT INTO public.writes DEFAULT VALUES").Close()
				cancel()
				if err != nil {
					t.Errorf("write through %s: %v", p.Listen, err)
					return
				}
				acked.Add(1)
			}
		})
	}
	moveTo := func(n *clustertest.Node) {
		c.Await("both proxies", func(s api.Status) bool {
			return len(s.Proxies) == 2 && !slices.ContainsFunc(s.Proxies, func(p protocol.Proxy) bool { return !p.Connected || p.Epoch != s.Epoch || p.Problem != "" })
		})
		switchover(c, n)
		for _, p := range proxies {
			execOn(t, appDSN(p.Listen), "INSERT INTO public.writes DEFAULT VALUES")
			acked.Add(1)
		}
	}
	moveTo(c.Standbys()[0]) // between released agents
	for _, n := range append(c.Standbys(), c.Primary()) {
		upgradeAgent(t, n)
		c.AwaitHealthy()
		moveTo(n)
	}
	stop()
	writers.Wait()

	// The released proxy takes a new credential and follows a failover. Today's takes over its state.
	c.Binary = current
	proxies[0].Stop()
	proxies[0].Start()
	proxies = append(proxies, start(old, c.IssueProxy("jobs")))
	c.Await("readiness", func(s api.Status) bool { return s.FailoverReady })
	c.Primary().Kill()
	primary := c.Primary()
	for _, p := range proxies {
		p.AwaitHealthy()
		execOn(t, appDSN(p.Listen), "INSERT INTO public.writes DEFAULT VALUES")
		acked.Add(1)
	}
	if got := primary.Exec(clustertest.AppUser, "SELECT count(*) FROM public.writes"); got != fmt.Sprint(acked.Load()) {
		t.Errorf("%s rows after %d acknowledged writes", got, acked.Load())
	}
}
