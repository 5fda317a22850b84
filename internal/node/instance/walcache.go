package instance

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
	"github.com/holdfast-db/holdfast/internal/postgres/wal"
)

// walCache scans the local WAL and caches the result, so that polling an idle directory is
// cheap.
type walCache struct {
	*env
	observed   *observations
	postmaster *postmaster

	verifying atomic.Bool // verifyAhead is running

	mu         sync.Mutex // held during a scan, which may hang on the disk
	stamp      string
	report     wal.Report
	done       scanMode
	bootLoaded bool
	boot       bootNote
	files      wal.Listing
	verified   walRange  // last range that pg_waldump read
	live       serverWAL // the status that report belongs to while streaming, or zero

	pollMu  sync.Mutex    // never held during I/O
	busy    chan struct{} // closed when the background scan ends; nil if none runs
	polled  wal.Report
	pollErr error
}

// newWALCache does no I/O.
func newWALCache(en *env, seen *observations, pm *postmaster) *walCache {
	return &walCache{env: en, observed: seen, postmaster: pm}
}

// serverWAL is the WAL status that a running standby reports.
type serverWAL struct {
	running    bool
	recovering bool
	replayed   cluster.LSN // 0 if unknown
	received   cluster.LSN // flushed; 0: nothing since its start
	live       bool        // a walreceiver exists
	streaming  bool        // the walreceiver is streaming
	written    bool        // the server refuses connections, and a walreceiver may be writing
}

const standbySQL = `SELECT (coalesce(pg_last_wal_replay_lsn(), '0/0') - '0/0')::bigint, (coalesce(pg_last_wal_receive_lsn(), '0/0') - '0/0')::bigint,
	pg_is_in_recovery(), r.pid IS NOT NULL, coalesce(r.status = 'streaming', false), coalesce(r.sender_host, ''), coalesce(r.sender_port, 0),
	coalesce(r.written_lsn - '0/0', 0)::bigint
	FROM (SELECT) x LEFT JOIN pg_stat_wal_receiver r ON true`

// standbyRow is the row of standbySQL.
type standbyRow struct {
	serverWAL
	host      string // the upstream
	port      int
	writtenTo int64 // by the walreceiver, flushed or not
}

func (x *standbyRow) scan(r pgx.Row) error {
	var replayed, received int64
	err := r.Scan(&replayed, &received, &x.recovering, &x.live, &x.streaming, &x.host, &x.port, &x.writtenTo)
	x.running, x.replayed, x.received = true, cluster.LSN(replayed), cluster.LSN(received)
	return err
}

// queryStandby returns the WAL status of a running server.
func queryStandby(ctx context.Context, c *pgx.Conn) (serverWAL, error) {
	var x standbyRow
	err := x.scan(c.QueryRow(ctx, standbySQL))
	return x.serverWAL, err
}

// scanMode selects how much a scan guarantees.
type scanMode uint8

const (
	scanOnly     scanMode = iota
	scanFlushed           // all that is reported is on disk
	scanVerified          // and pg_waldump has read it too
)

// bootNote records on tmpfs that a stopped directory's WAL was scanned since boot, and where
// unflushed remnants end.
type bootNote struct {
	incarnation cluster.Incarnation
	debris      cluster.LSN
}

func (wc *walCache) bootNotePath() string { return filepath.Join(wc.cfg.RunDir, "wal-seen") }

// scan reports the WAL in the data directory.
func (wc *walCache) scan(ctx context.Context, s serverWAL, m scanMode) (wal.Report, error) {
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

func (wc *walCache) scanLocked(ctx context.Context, s serverWAL, m scanMode) (wal.Report, error) {
	if m == scanOnly && s.live && s == wc.live {
		return wc.report, nil // no new WAL
	}
	wc.live = serverWAL{}
	note := wc.readBootNote()
	inc := directoryIncarnation(wc.cfg.DataDir)
	if stamp := wc.fingerprint(wc.report, s, time.Now().Add(time.Hour)); stamp != "" && stamp == wc.stamp && wc.done >= min(m, scanFlushed) {
		if m <= wc.done {
			return wc.report, nil
		}
		err := wc.verify(ctx, &wc.report)
		if err == nil {
			wc.done = m
		}
		return wc.report, err
	}
	o := wal.Options{From: s.replayed, Received: s.received, Live: s.live, Sync: m >= scanFlushed, Debris: note.debris,
		Fresh: note.incarnation != inc || inc == 0, Listing: &wc.files}
	if o.Fresh {
		o.Debris = 0
	}
	began := time.Now()
	rep, err := wal.Inspect(wc.cfg.DataDir, o)
	if err != nil {
		return rep, err
	}
	if !s.running && o.Fresh && inc != 0 {
		if err := wc.writeBootNote(bootNote{inc, rep.Debris}); err != nil {
			return rep, err
		}
	}
	if m >= scanVerified {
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

// scanWithin is scan with a time limit. On timeout it returns the previous result and fresh is
// false.
func (wc *walCache) scanWithin(ctx context.Context, s serverWAL, patience time.Duration) (rep wal.Report, fresh bool, err error) {
	t := time.NewTimer(patience)
	defer t.Stop()
	for !fresh {
		busy, ours := wc.startScan(s)
		select {
		case <-busy:
			fresh = ours || s.running // an earlier scan may have started while the server was still writing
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
func (wc *walCache) startScan(s serverWAL) (busy chan struct{}, ours bool) {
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
		rep, err := wc.scanLocked(wc.ctx, s, pollScanMode(s))
		wc.pollMu.Lock()
		defer wc.pollMu.Unlock()
		wc.polled, wc.pollErr, wc.busy = rep, err, nil
		close(busy)
	}()
	return busy, true
}

// pollScanMode trusts a live walreceiver's flush position. All other WAL is flushed before it
// is reported.
func pollScanMode(s serverWAL) scanMode {
	if s.live {
		return scanOnly
	}
	return scanFlushed
}

// scanRewound scans after a rewind. The WAL was copied while the source wrote it, so records
// after a gap do not indicate damage; streaming delivers them again.
func (wc *walCache) scanRewound(ctx context.Context) (wal.Report, error) {
	rep, err := wal.Inspect(wc.cfg.DataDir, wal.Options{})
	if err != nil {
		return rep, err
	}
	wc.mu.Lock()
	err = wc.writeBootNote(bootNote{directoryIncarnation(wc.cfg.DataDir), rep.End})
	wc.stamp = "" // a concurrent poll may have used the old note
	wc.mu.Unlock()
	if err != nil {
		return rep, err
	}
	return wc.scan(ctx, serverWAL{}, scanFlushed)
}

// invalidate discards cached results after the WAL was replaced.
func (wc *walCache) invalidate() {
	wc.mu.Lock()
	defer wc.mu.Unlock()
	wc.stamp, wc.verified, wc.live = "", walRange{}, serverWAL{}
}

// modify runs change, which adds WAL to a running standby, between two scans.
func (wc *walCache) modify(change func() error) error {
	wc.mu.Lock()
	defer wc.mu.Unlock()
	wc.stamp, wc.live = "", serverWAL{}
	return change()
}

// fingerprint changes whenever a scan's result may change. It is empty, which disables
// caching, while a walreceiver writes or if a file changed after before.
func (wc *walCache) fingerprint(r wal.Report, s serverWAL, before time.Time) string {
	if r.SegSize == 0 || len(r.History) == 0 || s.live || s.written {
		return ""
	}
	seg := wal.NthSegment(r.History[len(r.History)-1].Timeline, (uint64(r.Replayable)-1)/r.SegSize, r.SegSize)
	var b strings.Builder
	names := []string{"pg_wal", "pg_wal/" + seg.Name()}
	if s.running {
		fmt.Fprintf(&b, "running, received %d;", s.received)
	} else { // the report includes the redo point
		names = append(names, "global/pg_control", "backup_label")
	}
	for _, name := range names {
		st, err := os.Stat(filepath.Join(wc.cfg.DataDir, name))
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

func (wc *walCache) readBootNote() bootNote {
	if wc.bootLoaded {
		return wc.boot
	}
	b, err := os.ReadFile(wc.bootNotePath())
	if err == nil {
		if f := strings.Fields(string(b)); len(f) == 2 {
			inc, err1 := strconv.ParseUint(f[0], 10, 64)
			at, err2 := parseLSN(f[1])
			if errors.Join(err1, err2) == nil {
				wc.boot = bootNote{cluster.Incarnation(inc), at}
			}
		}
	}
	wc.bootLoaded = true
	return wc.boot
}

func (wc *walCache) writeBootNote(n bootNote) error {
	wc.boot = n
	return wc.writeVolatile(wc.bootNotePath(), fmt.Appendf(nil, "%d %s\n", n.incarnation, wal.Text(n.debris)))
}

// lastReport returns the result of the last scan. It waits for a running one.
func (wc *walCache) lastReport() wal.Report {
	wc.mu.Lock()
	defer wc.mu.Unlock()
	return wc.report
}

// lastPolled returns the result of the last scan without waiting for the disk.
func (wc *walCache) lastPolled() wal.Report {
	wc.pollMu.Lock()
	defer wc.pollMu.Unlock()
	return wc.polled
}
