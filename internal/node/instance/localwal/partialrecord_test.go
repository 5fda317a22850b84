package localwal_test

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/instance/instancetest"
	"github.com/holdfast-db/holdfast/internal/node/instance/localwal"
	"github.com/holdfast-db/holdfast/internal/postgres/wal"
)

func standbyStatus(p *instancetest.Peers, name cluster.NodeID) (s localwal.Status) {
	p.T.Helper()
	p.Connected(name, localwal.StandbySQL, func(c *pgx.Conn) (err error) {
		s, err = localwal.QueryStandby(p.T.Context(), c)
		return err
	})
	return s
}

// killInsideRecord kills the primary when its standbys have all but the last page of a large record.
// It returns what each of them reported just before.
func killInsideRecord(p *instancetest.Peers, primary cluster.NodeID, standbys ...cluster.NodeID) map[cluster.NodeID]localwal.Status {
	p.T.Helper()
	const size = 1 << 20
	// The WAL writer flushes only full pages of an open transaction.
	const emit = "SELECT (pg_logical_emit_message(true, '', repeat('x', $1)) - '0/0')::bigint"
	last := map[cluster.NodeID]localwal.Status{}
	p.Connected(primary, emit, func(c *pgx.Conn) error {
		if _, err := c.Exec(p.T.Context(), "BEGIN"); err != nil {
			return err
		}
		for partial := false; !partial; {
			var end cluster.LSN
			if err := c.QueryRow(p.T.Context(), emit, size).Scan(&end); err != nil {
				return err
			}
			partial = true
			for _, name := range standbys {
				p.Until(func() error {
					last[name] = standbyStatus(p, name)
					if last[name].Received < end-wal.PageSize {
						return instancetest.ErrNotYet
					}
					return nil
				})
			}
			for _, name := range standbys {
				p.Recruit(name)
				partial = partial && standbyStatus(p, name).Received < end
			}
			if !partial { // a background process has flushed the rest
				for _, name := range standbys {
					p.Follow(name, primary, 1)
				}
			}
		}
		instancetest.KillTree(p.All[primary])
		return nil
	})
	return last
}

// A standby's received position lies past the fork if its primary died inside a record. The next
// timeline must not seem to reach that far, or its primary would seem to have lost WAL.
func TestPartialRecordBeforeFailover(t *testing.T) {
	t.Parallel()
	t.Run("inside a segment", func(t *testing.T) { failOverAfter(t, "CREATE TABLE public.u ()") })
	t.Run("at the start of a segment", func(t *testing.T) { failOverAfter(t, "SELECT pg_switch_wal()") })
}

func failOverAfter(t *testing.T, sql string) {
	p := instancetest.NewPeers(t, "a", "b", "c", "d")
	p.Begin("a", "b", "c", "d")
	p.Exec("a", sql)
	streaming := killInsideRecord(p, "a", "b", "c", "d")
	elected, _ := p.Recruit("b")
	detached := standbyStatus(p, "b")
	p.Do("b", func(id uint64) cluster.Effect { return cluster.Promote{ID: id, Timeline: 2, Fork: elected.End} })
	p.Follow("c", "b", 2)
	p.CaughtUp("c", "b")

	// A poll may scan the files some time after its query.
	scanLate := func(name cluster.NodeID, s localwal.Status) {
		t.Helper()
		rep, err := p.All[name].WALCache.Scan(t.Context(), s, localwal.ScanFlushed)
		if err != nil && s.Streaming && !errors.Is(err, wal.ErrGone) {
			if control, _ := wal.ReadControl(p.All[name].Cfg.DataDir); control.Redo > s.Replayed {
				return // a checkpoint has passed the whole status, so the poll keeps its last result
			}
		}
		if err != nil || rep.End != rep.Replayable || rep.End >= s.Received {
			t.Errorf("%s with %+v: WAL ends at %s, replayable to %s: %v", name, s, wal.Text(rep.End), wal.Text(rep.Replayable), err)
		}
	}
	scanLate("b", streaming["b"])
	scanLate("b", detached)
	scanLate("c", streaming["c"])

	// After a second failure, d gets the new timeline without a walreceiver.
	p.Do("b", func(id uint64) cluster.Effect { return cluster.SetSSN{ID: id, SSN: cluster.SSN{}} })
	p.Exec("b", "INSERT INTO public.t (v) VALUES ('second timeline')")
	p.CaughtUp("c", "b")
	instancetest.KillTree(p.All["b"])
	holder, _ := p.Recruit("c")
	fetched, _ := p.Do("d", func(id uint64) cluster.Effect { return cluster.FetchWAL{ID: id, From: "c", Until: holder.End} })
	if got := fetched.Postgres; got.End != holder.End || got.Replayable != holder.End {
		t.Fatalf("d ends at %s, replayable to %s, want %s", wal.Text(got.End), wal.Text(got.Replayable), wal.Text(holder.End))
	}
	p.Do("d", func(id uint64) cluster.Effect { return cluster.Promote{ID: id, Timeline: 3, Fork: holder.End} })
	if rows := p.Query("d", "SELECT count(*)::text FROM public.t"); rows != "1" {
		t.Errorf("d has %s rows, want 1", rows)
	}

	// What c received on the new timeline still counts when its files lose it.
	rep := p.All["c"].WALCache.LastReport()
	zeroTail(t, p.All["c"].Cfg.DataDir, rep)
	p.All["c"].WALCache.Invalidate()
	s := standbyStatus(p, "c")
	s.Replayed = elected.End
	got, err := p.All["c"].WALCache.Scan(t.Context(), s, localwal.ScanFlushed)
	if err != nil || got.End != holder.End || got.Replayable >= got.End {
		t.Errorf("c ends at %s, replayable to %s, want damage before %s: %v", wal.Text(got.End), wal.Text(got.Replayable), wal.Text(holder.End), err)
	}
}

// zeroTail overwrites the last 200 bytes of WAL.
func zeroTail(t *testing.T, data string, rep wal.Report) {
	t.Helper()
	zeros := make([]byte, 200)
	at := uint64(rep.End) - uint64(len(zeros))
	segment := wal.NthSegment(rep.History[len(rep.History)-1].Timeline, at/rep.SegSize, rep.SegSize)
	f, err := os.OpenFile(filepath.Join(data, "pg_wal", segment.Name()), os.O_WRONLY, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	if _, err := f.WriteAt(zeros, int64(at%rep.SegSize)); err != nil {
		t.Fatal(err)
	}
}

// The standbys have a record up to the end of a segment, as when their primary could not create the next.
func TestUnfinishedRecordFillsItsSegment(t *testing.T) {
	t.Parallel()
	p := instancetest.NewPeers(t, "a", "b", "c")
	p.Begin("a", "b", "c")
	// The record ends in the next segment's first page, which the WAL writer does not flush.
	const emit = `SELECT (pg_logical_emit_message(true, '', repeat('x', (rest - rest / 8192 * 24 + 2000)::int)) - '0/0')::bigint
		FROM (SELECT 16777216 - (pg_current_wal_insert_lsn() - '0/0')::bigint % 16777216 AS rest) x`
	var end cluster.LSN
	p.Connected("a", emit, func(c *pgx.Conn) error {
		if _, err := c.Exec(t.Context(), "BEGIN"); err != nil {
			return err
		}
		if err := c.QueryRow(t.Context(), emit).Scan(&end); err != nil {
			return err
		}
		p.Until(func() error {
			if min(standbyStatus(p, "b").Received, standbyStatus(p, "c").Received) < end-wal.PageSize {
				return instancetest.ErrNotYet
			}
			return nil
		})
		instancetest.KillTree(p.All["a"])
		return nil
	})
	elected, _ := p.Recruit("b")
	if other, _ := p.Recruit("c"); max(elected.End, other.End) >= end {
		t.Skip("a background process has flushed the rest")
	}
	p.Do("b", func(id uint64) cluster.Effect { return cluster.Promote{ID: id, Timeline: 2, Fork: elected.End} })
	if err := p.All["c"].SetChain([]cluster.Branch{{Timeline: 1}, {Timeline: 2, Fork: elected.End}}); err != nil {
		t.Fatal(err)
	}
	p.Follow("c", "b", 2)
	p.CaughtUp("c", "b")
}
