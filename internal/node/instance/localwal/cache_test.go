package localwal_test

import (
	"fmt"
	"testing"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/instance/instancetest"
	"github.com/holdfast-db/holdfast/internal/node/instance/localwal"
	"github.com/holdfast-db/holdfast/internal/postgres/wal"
)

// TestForesee: what a standby holds was read by pg_waldump before a recruit's report
// asks for it, if it was foreseen; what came later is read then.
func TestForesee(t *testing.T) {
	t.Parallel()
	p := instancetest.NewPeers(t, "a", "b")
	p.Begin("a", "b")
	b := p.All["b"]
	instancetest.AddUnusedSegments(t, b.Cfg.DataDir)
	caughtUp := func() (end cluster.LSN) {
		t.Helper()
		p.Until(func() error {
			end = p.All["a"].Monitor.Poll(t.Context()).End
			if b.Monitor.Poll(t.Context()).End != end {
				return instancetest.ErrNotYet
			}
			return nil
		})
		return end
	}
	p.Exec("a", "INSERT INTO public.t (v) SELECT 'x' FROM generate_series(1, 1000)")
	end := caughtUp()
	b.Foresee()
	p.Until(func() error {
		if b.WALCache.VerifiedTo() != end {
			return instancetest.ErrNotYet
		}
		return nil
	})
	p.Exec("a", "INSERT INTO public.t (v) VALUES ('y')")
	end = caughtUp()
	d, _ := p.Recruit("b")
	if d.End != end || d.Replayable != end || b.WALCache.VerifiedTo() != end {
		t.Errorf("reports %d, replayable %d, read by pg_waldump to %d; the primary's ended at %d", d.End, d.Replayable, b.WALCache.VerifiedTo(), end)
	}
}

// TestFetch: a recruit that holds less gets the rest from one that holds more,
// whose primary is gone, and is then promoted. Nobody streams for it.
func TestFetch(t *testing.T) {
	t.Parallel()
	for _, down := range []bool{false, true} {
		t.Run(fmt.Sprintf("down=%v", down), func(t *testing.T) {
			p := instancetest.NewPeers(t, "a", "b", "c")
			p.Begin("a", "b", "c")
			p.Recruit("b") // it stops receiving here
			from := p.Query("a", "SELECT pg_current_wal_lsn()::text")
			stop := p.Load("a")
			p.Until(func() error {
				if p.Query("a", "SELECT coalesce(max(flush_lsn) > '"+from+"'::pg_lsn + 2000000, false)::text FROM pg_stat_replication") != "true" {
					return instancetest.ErrNotYet
				}
				return nil
			})
			instancetest.KillTree(p.All["a"])
			stop()
			c, _ := p.Recruit("c")
			if down {
				p.Do("b", func(id uint64) cluster.Effect { return cluster.StopPostgres{ID: id, Immediate: true} })
			}
			b, _ := p.Recruit("b")
			if b.End+1<<20 > c.End {
				t.Fatalf("b ends at %s, c at %s: that is no test", wal.Text(b.End), wal.Text(c.End))
			}
			resume := localwal.StallPolledScans(p.All["b"].WALCache)
			d, took := p.Do("b", func(id uint64) cluster.Effect { return cluster.FetchWAL{ID: id, From: "c", Until: c.End} })
			polled := p.All["b"].Monitor.Poll(t.Context())
			resume()
			if d.Postgres.AtLeast || polled.End != c.End {
				t.Errorf("the fetch reports a lower bound (%v), or a later poll goes back to %s", d.Postgres.AtLeast, wal.Text(polled.End))
			}
			t.Logf("%d kB fetched in %v", (c.End-b.End)>>10, instancetest.Ms(took))
			if d.Postgres.End != c.End || d.Postgres.Replayable != c.End {
				t.Fatalf("b ends at %s now, c at %s", wal.Text(d.Postgres.End), wal.Text(c.End))
			}
			_, took = p.Do("b", func(id uint64) cluster.Effect { return cluster.Promote{ID: id, Timeline: 3, Fork: c.End} })
			t.Logf("promoted in %v", instancetest.Ms(took))
			rows := p.Query("b", "SELECT count(*)::text FROM public.t")
			p.Follow("c", "b", 3)
			p.Until(func() error {
				if got := p.Query("c", "SELECT count(*)::text FROM public.t"); got != rows {
					return fmt.Errorf("c has %s rows, b %s", got, rows)
				}
				return nil
			})
		})
	}
}
