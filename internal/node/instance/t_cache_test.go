package instance

import (
	"fmt"
	"testing"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/postgres/wal"
)

// TestForesee: what a standby holds was read by pg_waldump before a recruit's report
// asks for it, if it was foreseen; what came later is read then.
func TestForesee(t *testing.T) {
	t.Parallel()
	p := newPeers(t, "a", "b")
	p.begin("a", "b")
	b := p.all["b"]
	AddUnusedSegments(t, b.cfg.DataDir)
	held := func() walRange {
		b.walCache.mu.Lock()
		defer b.walCache.mu.Unlock()
		return b.walCache.verified
	}
	caughtUp := func() (end cluster.LSN) {
		t.Helper()
		p.until(func() error {
			end = p.all["a"].monitor.poll(t.Context()).End
			if b.monitor.poll(t.Context()).End != end {
				return errNotYet
			}
			return nil
		})
		return end
	}
	p.exec("a", "INSERT INTO public.t (v) SELECT 'x' FROM generate_series(1, 1000)")
	end := caughtUp()
	b.Foresee()
	p.until(func() error {
		if held().to != end {
			return errNotYet
		}
		return nil
	})
	p.exec("a", "INSERT INTO public.t (v) VALUES ('y')")
	end = caughtUp()
	d, _ := p.recruit("b")
	if d.End != end || d.Replayable != end || held().to != end {
		t.Errorf("reports %d, replayable %d, read by pg_waldump to %d; the primary's ended at %d", d.End, d.Replayable, held().to, end)
	}
}

// TestFetch: a recruit that holds less gets the rest from one that holds more,
// whose primary is gone, and is then promoted. Nobody streams for it.
func TestFetch(t *testing.T) {
	t.Parallel()
	for _, down := range []bool{false, true} {
		t.Run(fmt.Sprintf("down=%v", down), func(t *testing.T) {
			p := newPeers(t, "a", "b", "c")
			p.begin("a", "b", "c")
			p.recruit("b") // it stops receiving here
			from := p.query("a", "SELECT pg_current_wal_lsn()::text")
			stop := p.load("a")
			p.until(func() error {
				if p.query("a", "SELECT coalesce(max(flush_lsn) > '"+from+"'::pg_lsn + 2000000, false)::text FROM pg_stat_replication") != "true" {
					return errNotYet
				}
				return nil
			})
			killTree(p.all["a"])
			stop()
			c, _ := p.recruit("c")
			if down {
				p.do("b", func(id uint64) cluster.Effect { return cluster.StopPostgres{ID: id, Immediate: true} })
			}
			b, _ := p.recruit("b")
			if b.End+1<<20 > c.End {
				t.Fatalf("b ends at %s, c at %s: that is no test", wal.Text(b.End), wal.Text(c.End))
			}
			resume := StallPolledScans(p.all["b"].walCache)
			d, took := p.do("b", func(id uint64) cluster.Effect { return cluster.FetchWAL{ID: id, From: "c", Until: c.End} })
			polled := p.all["b"].monitor.poll(t.Context())
			resume()
			if d.Postgres.AtLeast || polled.End != c.End {
				t.Errorf("the fetch reports a lower bound (%v), or a later poll goes back to %s", d.Postgres.AtLeast, wal.Text(polled.End))
			}
			t.Logf("%d kB fetched in %v", (c.End-b.End)>>10, ms(took))
			if d.Postgres.End != c.End || d.Postgres.Replayable != c.End {
				t.Fatalf("b ends at %s now, c at %s", wal.Text(d.Postgres.End), wal.Text(c.End))
			}
			_, took = p.do("b", func(id uint64) cluster.Effect { return cluster.Promote{ID: id, Timeline: 3, Fork: c.End} })
			t.Logf("promoted in %v", ms(took))
			rows := p.query("b", "SELECT count(*)::text FROM public.t")
			p.follow("c", "b", 3)
			p.until(func() error {
				if got := p.query("c", "SELECT count(*)::text FROM public.t"); got != rows {
					return fmt.Errorf("c has %s rows, b %s", got, rows)
				}
				return nil
			})
		})
	}
}
