package archive_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"hash/crc32"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/archive"
	"github.com/holdfast-db/holdfast/internal/archive/archiveapi"
	"github.com/holdfast-db/holdfast/internal/archive/basebackup"
	"github.com/holdfast-db/holdfast/internal/archive/ship"
	"github.com/holdfast-db/holdfast/internal/infra/bucket/buckettest"
	"github.com/holdfast-db/holdfast/internal/postgres/wal"
	"github.com/holdfast-db/holdfast/internal/postgres/xlog"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

func TestShipping(t *testing.T) {
	t.Parallel()
	p := newSite(t).initdb().startShipping(ship.Config{})
	p.backup(p)
	for _, step := range []func(*testing.T, *server){probesUploadNothing, segmentSwitchesOnTimer, outageIsCaughtUp, lostWALIsReported, deposedPrimaryDoesNoHarm} {
		step(t, p)
	}
}

// A history that was lost may end before the segment that clients have reached by the first look.
func TestFirstCommitIsOffered(t *testing.T) {
	t.Parallel()
	p := newSite(t).initdb()
	p.sql("SELECT pg_switch_wal()", "CHECKPOINT")
	began := p.lsn()
	p.write("a")
	want := p.lsn()
	p.sql("SELECT pg_switch_wal()")
	p.write("b")
	var first atomic.Pointer[archiveapi.ColdStart]
	p.startShipping(ship.Config{Began: began, Committed: func(s archiveapi.ColdStart) { first.CompareAndSwap(nil, &s) }}).shipped()
	if got := first.Load(); got.End <= began || got.End > want {
		t.Errorf("the first commit that was offered ends at %s, want one from %s to %s", got.End, began, want)
	}
}

func (p *server) probe() {
	p.sql("SELECT pg_logical_emit_message(true, 'holdfast', 'probe')")
	end := p.lsn()
	eventually(p.t, "the shipper sees the probe", func() bool { return p.shipper.Status().Durable >= end })
}

func probesUploadNothing(t *testing.T, p *server) {
	p.write("a")
	p.shipped()
	before := p.shipper.Status().LastUpload
	for range 5 {
		p.sql("CHECKPOINT")
		p.probe()
	}
	equal(t, "last upload while idle", p.shipper.Status().LastUpload, before)
	equal(t, "lag while idle", p.shipper.Status().Lag, 0)
	check(t, p.shipper.Flush(t.Context(), p.lsn()))
	equal(t, "end after a flush", p.catalog().WAL.End >= p.shipper.Status().Durable, true)
}

func segmentSwitchesOnTimer(t *testing.T, p *server) {
	p.stopShipping()
	end := p.lsn()
	p.startShipping(ship.Config{SwitchAfter: 50 * time.Millisecond, IdleInterval: 50 * time.Millisecond})
	eventually(t, "the segment is stored", func() bool { return p.shipper.Status().Archived > end })
	for range 3 {
		p.probe()
		p.shipped()
	}
	p.stopShipping()
	equal(t, "segments switched", (p.lsn()-end.Floor(1<<20))>>20, 1)
	p.startShipping(ship.Config{})
}

// A host that was frozen first sees the last writes when it thaws.
func TestLagIncludesAPause(t *testing.T) {
	t.Parallel()
	p := newSite(t).initdb().startShipping(ship.Config{})
	p.write("a")
	p.shipped()
	p.fail(buckettest.OpPut, "")
	frozen, thaw := make(chan struct{}), make(chan struct{})
	p.beforePoll.Store(new(func() { close(frozen); <-thaw }))
	<-frozen
	p.write("paused")
	written := time.Now()
	time.Sleep(3 * ship.LagResolution)
	close(thaw)
	eventually(t, "the write waits for its upload", func() bool { return p.shipper.Status().Err != nil })
	if age, lag := time.Since(written), p.shipper.Status().Lag; lag < age-ship.LagResolution {
		t.Errorf("the lag is %s, but a write has waited for %s", lag, age)
	}
}

func outageIsCaughtUp(t *testing.T, p *server) {
	// Later segments of the batch get through.
	stuck := wal.SegmentAt(1, p.lsn()+1<<20, 1<<20)
	p.fail(buckettest.OpPut, stuck.Name())
	p.fill(5000)
	p.write("b")
	eventually(t, "the outage shows", func() bool { st := p.shipper.Status(); return errors.Is(st.Err, errOutage) && st.Lag > 0 })
	equal(t, "gaps after an interrupted batch", len(p.catalog().Gaps()), 0)

	objects := len(p.keys("base/"))
	if _, err := p.tryBackup(basebackup.Options{WALTimeout: 50 * time.Millisecond}); err == nil || !strings.Contains(err.Error(), "was not archived") {
		t.Errorf("backup without its WAL: %v", err)
	}
	equal(t, "objects after a failed backup", len(p.keys("base/")), objects)
	p.faults.SetHook(nil)
	p.shipped()
	check(t, p.shipper.Status().Err)
	equal(t, "needs a backup", p.catalog().NeedsBackup(), false)
}

func lostWALIsReported(t *testing.T, p *server) {
	p.fail(buckettest.OpPut, "")
	first := wal.SegmentAt(1, p.lsn(), 1<<20)
	p.fill(3000)
	// Until it fails, the shipper may hold all these segments in memory.
	eventually(t, "the outage shows", func() bool { return errors.Is(p.shipper.Status().Err, errOutage) })
	p.removeWAL(first.Name())
	p.write("c")
	p.faults.SetHook(nil)
	p.shipped()
	gaps := p.shipper.Status().Gaps
	if len(gaps) != 1 || !slices.Equal(gaps, p.catalog().Gaps()) || !p.catalog().NeedsBackup() {
		t.Fatalf("the shipper has gaps %v, the archive %v", gaps, p.catalog().Gaps())
	}
	p.restoreFails(3, "--to-lsn "+gaps[0].Start.String())
	p.verify(3, gaps[0].Key, "--checksums-only")
	p.restores("ab", "--to-lsn", gaps[0].Start.String())
	p.backup(p)
	p.verify(0, "match", "--checksums-only")
	equal(t, "ranges", len(p.catalog().Ranges()), 2)
	equal(t, "needs a backup", p.catalog().NeedsBackup(), false)
}

func deposedPrimaryDoesNoHarm(t *testing.T, old *server) {
	p := old.seedStandby()
	old.write("d")
	old.shipped()
	old.quorum.Store(uint64(old.lsn()))
	p.catchUp(old)
	p.promote()
	old.write("X")
	afterX := old.sql("SELECT clock_timestamp()")
	p.startShipping(ship.Config{}).write("e")
	p.shipped()
	equal(t, "shipped beyond the quorum", old.shipper.Status().Stored > xlog.LSN(old.quorum.Load()), false)
	old.quorum.Store(0) // as if it had degraded to asynchronous
	old.fill(2000)
	old.shipped()
	old.stopShipping()
	asked := make(chan struct{})
	old.startShipping(ship.Config{AwaitConfirmed: func(ctx context.Context) { close(asked); <-ctx.Done() }})
	eventually(t, "the old primary gives up", func() bool { return errors.Is(old.shipper.Status().Err, ship.ErrSuperseded) })
	<-asked
	old.stopShipping()
	question, _ := p.store.ReadQuestion(t.Context())
	equal(t, "took its successor's WAL for another history", old.shipper.Status().Diverged != nil || question.Refused, false)
	p.restores("abcde")
	p.holdfast(0, "To restore them, add --timeline 1", "restore", "--to", p.newPath(), "--to-time", afterX)
}

// A new primary whose agent has just started asks for other writers. The deposed one answers until
// it has fenced itself. One that answers for longer is a copy.
func TestDeposedPrimaryAnswers(t *testing.T) {
	testenv.SkipUnlessLong(t)
	t.Parallel()
	const often = 100 * time.Millisecond
	for name, fences := range map[string]bool{"and fences itself": true, "and goes on": false} {
		t.Run(name, func(t *testing.T) {
			old := newSite(t).initdb().startShipping(ship.Config{CheckInterval: often})
			old.backup(old)
			p := old.seedStandby()
			old.write("a")
			old.shipped()
			old.quorum.Store(uint64(old.lsn()))
			p.catchUp(old)
			p.promote()
			answerAfter := func(id string) (q archive.Question) {
				eventually(t, "the old primary answers", func() bool {
					q, _ = p.store.ReadQuestion(t.Context())
					return q.Answered && q.ID != id
				})
				return q
			}
			earlier := answerAfter("")

			cold := func(context.Context) archive.Standing { return archive.Standing{Cold: true} }
			p.startShipping(ship.Config{CheckInterval: often, Standing: cold, PredecessorUntil: time.Now().Add(5 * time.Second)})
			answerAfter(earlier.ID)
			if fences {
				old.stopShipping()
			}
			eventually(t, "the shipper decides", func() bool { st := p.shipper.Status(); return st.Admitted || st.Diverged != nil })
			equal(t, "admitted", p.shipper.Status().Admitted, fences)
		})
	}
}

// A standby counts a switched segment as complete before the padding has arrived. If the primary
// fails then, the standby's file keeps what it held before it was recycled.
func TestFailoverDuringASegmentSwitch(t *testing.T) {
	testenv.SkipUnlessLong(t)
	t.Parallel()
	const size = 1 << 20
	for name, archived := range map[string]xlog.LSN{"some padding": size - wal.PageSize, "all padding": size} {
		t.Run(name, func(t *testing.T) {
			old := newSite(t).initdb().startShipping(ship.Config{})
			old.backup(old)
			p := old.seedStandby()
			segment := wal.SegmentAt(1, old.lsn(), size)
			old.quorum.Store(uint64(old.lsn()))
			old.write("a")
			switched, err := wal.ParseLSN(old.sql("SELECT pg_switch_wal()"))
			check(t, err)
			old.quorum.Store(uint64(segment.Start + archived))
			check(t, old.shipper.Flush(t.Context(), segment.Start+archived))
			p.catchUp(old)
			old.stopShipping()
			old.Kill()
			p.promote()

			path := "/pg_wal/" + segment.Name()
			data, err := os.ReadFile(old.Data + path)
			check(t, err)
			stale := slices.Concat(data[:switched-segment.Start], bytes.Repeat([]byte("old"), size))[:size]
			check(t, os.WriteFile(p.Data+path, stale, 0o600))
			p.startShipping(ship.Config{}).write("b")
			eventually(t, "the shipper decides", func() bool { st := p.shipper.Status(); return st.Admitted || st.Err != nil })
			check(t, p.shipper.Status().Err)
			p.shipped()
			equal(t, "objects with the old primary's checksum", len(slices.DeleteFunc(p.keys("holdfast/checksums/"), func(key string) bool {
				return !strings.Contains(key, segment.Name()) || !strings.Contains(key, archive.Digest(data))
			})), 1)
			p.restores("ab")
		})
	}
}

func TestRolledBackPrimaryIsRefused(t *testing.T) {
	testenv.SkipUnlessLong(t)
	s := newSite(t)
	p, snapshot := s.initdb(), s.newPath()
	s.run("pg_basebackup", "-d", p.DSN(), "-D", snapshot, "-c", "fast")
	p.startShipping(ship.Config{}).write("a")
	p.shipped()
	p.stopShipping()
	back := s.start(snapshot)
	back.fill(100)
	back.startShipping(ship.Config{})
	eventually(t, "the shipper refuses", func() bool { return errors.Is(back.shipper.Status().Err, ship.ErrSuperseded) })
}

// Backups, restores and copies run beside pgbench, and the primary crashes and
// restarts on its timeline.
func TestUnderLoad(t *testing.T) {
	testenv.SkipUnlessLong(t)
	const balanced = "SELECT (SELECT sum(abalance) FROM pgbench_accounts) = (SELECT coalesce(sum(delta), 0) FROM pgbench_history)"
	s, second := newSite(t), newSite(t)
	p := s.initdb().startShipping(ship.Config{})
	s.run("pgbench", "-i", "-q", p.DSN())
	for range 3 {
		load := s.install.Command(t.Context(), "/", "pgbench", "-n", "-c", "2", "-R", "500", "-T", "120", p.DSN())
		check(t, load.Start())
		p.backup(p)
		_, err := archive.Copy(t.Context(), second.store, s.store, nil)
		check(t, err)
		for _, r := range []*server{s.restored(), second.restored()} {
			equal(t, "accounts match the history", r.sql(balanced), "t")
			r.Kill()
			check(t, os.RemoveAll(r.Data))
		}
		p.sql("SELECT pg_logical_emit_message(false, 'test', repeat('x', 3000000))") // the crash may cut it
		p.shipped()
		p.Kill()
		p.stopShipping()
		_ = load.Wait()
		p = s.start(p.Data).startShipping(ship.Config{})
	}
	p.shipped()
	const rows = "SELECT count(*) FROM pgbench_history"
	equal(t, "transactions", s.restored("--backup", s.catalog().Backups[0].ID).sql(rows), p.sql(rows))
}

// Each round kills the primary with uploads in flight and requests failing.
func TestRandomFailovers(t *testing.T) {
	testenv.SkipUnlessLong(t)
	s := newSite(t)
	p := s.initdb("wal_keep_size=32MB").startShipping(ship.Config{})
	first := p.backup(p)
	points := map[xlog.LSN]string{}
	random := func(n int) int { return int(crc32.ChecksumIEEE([]byte(strconv.Itoa(n))) >> 4) }
	var requests atomic.Int64
	for round := range 50 {
		next := p.seedStandby()
		s.faults.SetHook(func(buckettest.Op, string) error {
			if random(int(requests.Add(1)))%10 == 0 {
				return errOutage
			}
			return nil
		})
		p.fill(random(round) % 50 * (random(-round) % 50))
		p.write(fmt.Sprint(round, " "))
		if round%7 == 0 {
			points[p.lsn()] = p.ledger()
		}
		next.catchUp(p)
		p.stopShipping()
		p.Kill()
		check(t, os.RemoveAll(p.Data))
		s.faults.SetHook(nil)
		equal(t, "gaps", len(s.catalog().Gaps()), 0)
		next.promote()
		p = next.startShipping(ship.Config{})
		if round%10 == 9 {
			p.backup(p)
		}
	}
	for lsn, want := range points {
		s.restores(want, "--to-lsn", lsn.String())
	}
	s.restores(p.ledger(), "--backup", first.ID)
}
