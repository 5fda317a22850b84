package localwal

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/instance/datadir"
	"github.com/holdfast-db/holdfast/internal/node/instance/observed"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgenv"
	"github.com/holdfast-db/holdfast/internal/node/instance/postmaster"
	"github.com/holdfast-db/holdfast/internal/postgres/wal"
)

// Cache scans the local WAL and caches the result, so that polling an idle directory is
// cheap.
type Cache struct {
	*pgenv.Env
	observed   *observed.State
	postmaster *postmaster.Postmaster

	verifying atomic.Bool // VerifyAhead is running

	mu         sync.Mutex // held during a scan, which may hang on the disk
	stamp      string
	report     wal.Report
	done       scanMode
	bootLoaded bool
	boot       bootNote
	files      wal.Listing
	verified   walRange // last range that pg_waldump read
	live       Status   // the status that report belongs to while streaming, or zero
	detached   Status   // where the last walreceiver ended; see noteReceived

	pollMu  sync.Mutex    // never held during I/O
	busy    chan struct{} // closed when the background scan ends; nil if none runs
	polled  wal.Report
	pollErr error
}

// NewCache does no I/O.
func NewCache(en *pgenv.Env, seen *observed.State, pm *postmaster.Postmaster) *Cache {
	return &Cache{Env: en, observed: seen, postmaster: pm}
}

// Status is the WAL status that a running standby reports.
type Status struct {
	Running    bool
	Recovering bool
	Replayed   cluster.LSN      // 0 if unknown
	Received   cluster.LSN      // flushed; 0: nothing since its start
	receivedOn cluster.Timeline // Postgres reports it only while a walreceiver exists
	live       bool             // a walreceiver exists
	Streaming  bool             // the walreceiver is streaming
	Written    bool             // the server refuses connections, and a walreceiver may be writing
}

const StandbySQL = `SELECT (coalesce(pg_last_wal_replay_lsn(), '0/0') - '0/0')::bigint,
	(coalesce(r.flushed_lsn, pg_last_wal_receive_lsn(), '0/0') - '0/0')::bigint, coalesce(r.received_tli, 0),
	pg_is_in_recovery(), r.pid IS NOT NULL, coalesce(r.status = 'streaming', false), coalesce(r.sender_host, ''), coalesce(r.sender_port, 0),
	coalesce(r.written_lsn - '0/0', 0)::bigint
	FROM (SELECT) x LEFT JOIN pg_stat_wal_receiver r ON true`

// StandbyRow is the row of StandbySQL.
type StandbyRow struct {
	Status
	Host      string // the upstream
	Port      int
	WrittenTo int64 // by the walreceiver, flushed or not
}

// Scan reads the result of StandbySQL.
func (x *StandbyRow) Scan(r pgx.Row) error {
	var replayed, received int64
	err := r.Scan(&replayed, &received, &x.receivedOn, &x.Recovering, &x.live, &x.Streaming, &x.Host, &x.Port, &x.WrittenTo)
	x.Running, x.Replayed, x.Received = true, cluster.LSN(replayed), cluster.LSN(received)
	return err
}

// QueryStandby returns the WAL status of a running server.
func QueryStandby(ctx context.Context, c *pgx.Conn) (Status, error) {
	var x StandbyRow
	err := x.Scan(c.QueryRow(ctx, StandbySQL))
	return x.Status, err
}

// scanMode selects how much a scan guarantees.
type scanMode uint8

const (
	scanOnly     scanMode = iota
	ScanFlushed           // all that is reported is on disk
	ScanVerified          // and pg_waldump has read it too
)

// bootNote records on tmpfs that a stopped directory's WAL was scanned since boot, and where
// unflushed remnants end.
type bootNote struct {
	incarnation  cluster.Incarnation
	unflushedEnd cluster.LSN
}

func (wc *Cache) bootNotePath() string { return filepath.Join(wc.RunDir, "wal-seen") }

// Scan reports the WAL in the data directory.
func (wc *Cache) Scan(ctx context.Context, s Status, m scanMode) (wal.Report, error) {
	wc.mu.Lock()
	defer wc.mu.Unlock()
	rep, err := wc.scanLocked(ctx, s, m)
	if err == nil {
		wc.pollMu.Lock()
		defer wc.pollMu.Unlock()
		wc.polled, wc.pollErr = rep, nil // a poll that times out must not go back behind this result
	}
	return rep, err
}

func (wc *Cache) scanLocked(ctx context.Context, s Status, m scanMode) (wal.Report, error) {
	if m == scanOnly && s.live && s == wc.live {
		return wc.report, nil // no new WAL
	}
	wc.live = Status{}
	note := wc.readBootNote()
	inc := datadir.IncarnationIn(wc.DataDir)
	if stamp := wc.fingerprint(wc.report, s, time.Now().Add(time.Hour)); stamp != "" && stamp == wc.stamp && wc.done >= min(m, ScanFlushed) {
		if m <= wc.done {
			return wc.report, nil
		}
		err := wc.verify(ctx, &wc.report)
		if err == nil {
			wc.done = m
		}
		return wc.report, err
	}
	o := wal.Options{From: s.Replayed, Received: s.Received, ReceivedOn: wc.receivedOn(s), Live: s.live, Sync: m >= ScanFlushed,
		UnflushedEnd: note.unflushedEnd, Fresh: note.incarnation != inc || inc == 0, Listing: &wc.files}
	if o.Fresh {
		o.UnflushedEnd = 0
	}
	began := time.Now()
	rep, err := wal.Inspect(wc.DataDir, o)
	if err != nil {
		return rep, err
	}
	wc.noteReceived(s, rep)
	if !s.Running && o.Fresh && inc != 0 {
		if err := wc.writeBootNote(bootNote{inc, rep.UnflushedEnd}); err != nil {
			return rep, err
		}
	}
	if m >= ScanVerified {
		if err := wc.verify(ctx, &rep); err != nil {
			return rep, err
		}
	}
	wc.report, wc.stamp, wc.done = rep, wc.fingerprint(rep, s, began), m
	if s.live {
		wc.live = s
	}
	return rep, nil
}

// receivedOn returns the timeline of s.Received, or 0 if it is not known yet. The caller holds mu.
func (wc *Cache) receivedOn(s Status) cluster.Timeline {
	if !s.live && s.Received == wc.detached.Received {
		return wc.detached.receivedOn
	}
	return s.receivedOn
}

// noteReceived ties the last position of a walreceiver to the timeline on which the WAL ended then.
// Postgres goes on reporting that position after a promotion or a fetch has added a timeline.
func (wc *Cache) noteReceived(s Status, rep wal.Report) {
	switch {
	case s.receivedOn > wc.detached.receivedOn: // a walreceiver has moved on
		wc.detached = Status{}
	case !s.live && s.Received != 0 && s.Received != wc.detached.Received:
		wc.detached = Status{Received: s.Received, receivedOn: rep.History[len(rep.History)-1].Timeline}
	}
}

// ScanWithin is scan with a time limit. On timeout it returns the previous result and fresh is
// false.
func (wc *Cache) ScanWithin(ctx context.Context, s Status, patience time.Duration) (rep wal.Report, fresh bool, err error) {
	t := time.NewTimer(patience)
	defer t.Stop()
	for !fresh {
		busy, ours := wc.startScan(s)
		select {
		case <-busy:
			fresh = ours || s.Running // an earlier scan may have started while the server was still writing
		case <-t.C:
			wc.pollMu.Lock()
			defer wc.pollMu.Unlock()
			return wc.polled, false, wc.pollErr
		case <-ctx.Done():
			return wal.Report{}, false, context.Cause(ctx)
		}
	}
	wc.pollMu.Lock()
	defer wc.pollMu.Unlock()
	return wc.polled, true, wc.pollErr
}

// startScan starts a background scan unless one is running. The channel closes when it ends.
func (wc *Cache) startScan(s Status) (busy chan struct{}, ours bool) {
	wc.pollMu.Lock()
	defer wc.pollMu.Unlock()
	if wc.busy != nil {
		return wc.busy, false
	}
	busy = make(chan struct{})
	wc.busy = busy
	go func() {
		wc.mu.Lock()
		defer wc.mu.Unlock()
		rep, err := wc.scanLocked(wc.Lifetime, s, pollScanMode(s))
		wc.pollMu.Lock()
		defer wc.pollMu.Unlock()
		wc.polled, wc.pollErr, wc.busy = rep, err, nil
		close(busy)
	}()
	return busy, true
}

// pollScanMode trusts a live walreceiver's flush position. All other WAL is flushed before it
// is reported.
func pollScanMode(s Status) scanMode {
	if s.live {
		return scanOnly
	}
	return ScanFlushed
}

// ScanRewound scans after a rewind. The WAL was copied while the source wrote it, so records
// after a gap do not indicate damage; streaming delivers them again.
func (wc *Cache) ScanRewound(ctx context.Context) (wal.Report, error) {
	rep, err := wal.Inspect(wc.DataDir, wal.Options{})
	if err != nil {
		return rep, err
	}
	wc.mu.Lock()
	err = wc.writeBootNote(bootNote{datadir.IncarnationIn(wc.DataDir), rep.End})
	wc.stamp = "" // a concurrent poll may have used the old note
	wc.mu.Unlock()
	if err != nil {
		return rep, err
	}
	return wc.Scan(ctx, Status{}, ScanFlushed)
}

// Invalidate discards cached results after the WAL was replaced.
func (wc *Cache) Invalidate() {
	wc.mu.Lock()
	defer wc.mu.Unlock()
	wc.stamp, wc.verified, wc.live = "", walRange{}, Status{}
}

// Modify runs change, which adds WAL to a running standby, between two scans.
func (wc *Cache) Modify(change func() error) error {
	wc.mu.Lock()
	defer wc.mu.Unlock()
	wc.stamp, wc.live = "", Status{}
	return change()
}

// fingerprint changes whenever a scan's result may change. It is empty, which disables
// caching, while a walreceiver writes or if a file changed after before.
func (wc *Cache) fingerprint(r wal.Report, s Status, before time.Time) string {
	if r.SegSize == 0 || len(r.History) == 0 || s.live || s.Written {
		return ""
	}
	seg := wal.NthSegment(r.History[len(r.History)-1].Timeline, (uint64(r.Replayable)-1)/r.SegSize, r.SegSize)
	var b strings.Builder
	names := []string{"pg_wal", "pg_wal/" + seg.Name()}
	if s.Running {
		fmt.Fprintf(&b, "running, received %d;", s.Received)
	} else { // the report includes the redo point
		names = append(names, "global/pg_control", "backup_label")
	}
	for _, name := range names {
		st, err := os.Stat(filepath.Join(wc.DataDir, name))
		switch {
		case errors.Is(err, os.ErrNotExist):
			b.WriteString("-;")
		case err != nil, st.ModTime().After(before.Add(-mtimeResolution)) && !st.ModTime().After(time.Now()): // a future mtime means that the clock was set back
			return ""
		default:
			fmt.Fprintf(&b, "%d.%d;", st.ModTime().UnixNano(), st.Size())
		}
	}
	return b.String()
}

// mtimeResolution is the longest kernel tick.
const mtimeResolution = 10 * time.Millisecond

func (wc *Cache) readBootNote() bootNote {
	if wc.bootLoaded {
		return wc.boot
	}
	b, err := os.ReadFile(wc.bootNotePath())
	if err == nil {
		if f := strings.Fields(string(b)); len(f) == 2 {
			inc, err1 := strconv.ParseUint(f[0], 10, 64)
			at, err2 := ParseLSN(f[1])
			if errors.Join(err1, err2) == nil {
				wc.boot = bootNote{cluster.Incarnation(inc), at}
			}
		}
	}
	wc.bootLoaded = true
	return wc.boot
}

func (wc *Cache) writeBootNote(n bootNote) error {
	wc.boot = n
	return wc.WriteVolatile(wc.bootNotePath(), fmt.Appendf(nil, "%d %s\n", n.incarnation, wal.Text(n.unflushedEnd)))
}

// LastReport returns the result of the last scan. It waits for a running one.
func (wc *Cache) LastReport() wal.Report {
	wc.mu.Lock()
	defer wc.mu.Unlock()
	return wc.report
}

// LastPolled returns the result of the last scan without waiting for the disk.
func (wc *Cache) LastPolled() wal.Report {
	wc.pollMu.Lock()
	defer wc.pollMu.Unlock()
	return wc.polled
}
