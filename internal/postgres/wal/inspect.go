// Package wal decodes the pages and records of PostgreSQL's WAL (versions 13 to 19). A record counts
// only if all of it is there and its checksum is correct.
//
// Inspect reads the WAL of a data directory, whether its server runs or not: which timeline its last
// record is on, where that record ends, and how far replay can get. It concludes nothing from time
// or from pg_control. A Scanner reads a stream of bytes, such as the segments of an archive.
package wal

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
)

// Options says what is known of the server besides its files.
type Options struct {
	// From has been replayed: reading begins a little before it. 0: where a start
	// of the server would begin to replay.
	From cluster.LSN
	// Received is what the server says that it has received and flushed; 0: unknown.
	// What cannot be read below it is broken, not unfinished.
	Received cluster.LSN
	// ReceivedOn is the timeline of Received, or 0 for that of the last record. Received says nothing
	// about a later timeline: it lies past the fork if the primary died inside a record.
	ReceivedOn cluster.Timeline
	// Live: a receiver writes at this moment. Nothing beyond Received counts, since
	// it may not be flushed yet.
	Live bool
	// Sync flushes what was read, so that all that is reported is on disk.
	Sync bool
	// Fresh: the host may have lost power since this was written. Records beyond a
	// gap in one segment may then be what never was flushed; they do not make the
	// gap a damage.
	Fresh bool
	// UnflushedEnd is the end of the records that an earlier inspection found beyond a gap. They do
	// not indicate damage.
	UnflushedEnd cluster.LSN
	// Listing, if there is one, saves reading the whole of pg_wal again while a receiver
	// writes there and nothing comes or goes.
	Listing *Listing
}

// Listing remembers which files pg_wal has, and the histories in it. A server gives a file
// its name when it is whole; pg_rewind writes into those that are there, and we do too.
type Listing struct {
	dir *dir
	of  os.FileInfo
}

// tick is how exact a file's time is: the kernel's, ten milliseconds at most.
const tick = 10 * time.Millisecond

// open is openDir, unless the directory is known to be as it was.
func (o Options) open(path string, system uint64) (*dir, error) {
	l := o.Listing
	if l == nil {
		return openDir(path, system)
	}
	if !o.Live {
		*l = Listing{}
		return openDir(path, system)
	}
	began := time.Now()
	st, err := os.Stat(path)
	if err != nil {
		return nil, err
	}
	at := st.ModTime()
	if l.dir != nil && l.dir.path == path && l.dir.system == system && os.SameFile(st, l.of) && at.Equal(l.of.ModTime()) {
		return l.dir, nil
	}
	l.dir = nil
	d, err := openDir(path, system)
	if err == nil && at.Before(began.Add(-tick)) { // else it may change once more within the same time
		l.dir, l.of = d, st
	}
	return d, err
}

// Report is what a data directory holds.
type Report struct {
	Control
	History      []cluster.Branch // ends in the timeline of the last record
	End          cluster.LSN      // of the last whole record
	Replayable   cluster.LSN      // below End: replay cannot get there
	Why          string           // what ends the reading at Replayable
	Start        cluster.LSN      // reading began here
	Last         cluster.LSN      // the last record before Replayable begins here
	UnflushedEnd cluster.LSN      // as in Options, for the next time
	SegSize      uint64
}

// Inspect reads what dataDir holds.
func Inspect(dataDir string, o Options) (Report, error) {
	for {
		ctl, err := ReadControl(dataDir)
		if err != nil {
			return Report{}, err
		}
		rep, err := inspectFrom(dataDir, ctl, o)
		// A checkpoint updates pg_control and then removes older segments, which would look like damage.
		if now, again := ReadControl(dataDir); again == nil && now.Redo == ctl.Redo {
			return rep, err
		}
	}
}

func inspectFrom(dataDir string, ctl Control, o Options) (Report, error) {
	redo, base := ctl.Redo, ctl.Timeline
	if label, err := os.ReadFile(filepath.Join(dataDir, "backup_label")); err == nil {
		if at, t, ok := ParseLabel(string(label)); ok && at <= redo {
			redo, base = at, t
		}
	} else if !errors.Is(err, os.ErrNotExist) {
		return Report{}, err
	}
	d, err := o.open(filepath.Join(dataDir, "pg_wal"), ctl.System)
	if err != nil {
		return Report{}, err
	}
	var first error
	gone := true
	for _, path := range d.paths(base, redo) {
		r := d.reader(path)
		rep, err := inspectPath(r, redo, o)
		if err == nil && o.Sync {
			err = d.flush(r.used, rep.Start)
		}
		r.close()
		if err == nil {
			rep.Control, rep.SegSize = ctl, d.size
			return rep, nil
		}
		var io *os.PathError
		gone = gone && !errors.As(err, &io) && !errors.Is(err, errNotReceived)
		first = errors.Join(first, err)
	}
	if gone {
		first = errors.Join(ErrGone, first)
	}
	return Report{}, fmt.Errorf("WAL of %s: %w", dataDir, first)
}

// ErrGone says that a start would find nothing to replay from: no such file, or no record in it. It
// is not said of a disk that cannot be read.
var ErrGone = errors.New("WAL required for startup is missing")

// errEmpty: a history has no record of its last timeline.
var errEmpty = errors.New("no record of this timeline")

// errNotReceived means that the first record is there, but ends beyond what a live receiver has flushed.
var errNotReceived = errors.New("no complete record has been received yet")

// inspectPath reads along one history. It is the right one if there is a record
// of its last timeline, or if it is that of the checkpoint.
func inspectPath(r *reader, redo cluster.LSN, o Options) (Report, error) {
	own := r.path[len(r.path)-1]
	if o.ReceivedOn != 0 && o.ReceivedOn < own.Timeline {
		o.Received = 0
	}
	start := redo
	if o.From > redo {
		start = r.before(o.From, redo)
	}
	limit := ^cluster.LSN(0)
	if o.Live {
		limit = max(o.Received, o.From)
	}
	s := r.scan(start, 0, limit)
	if s.records == 0 && s.stop == nil {
		return Report{}, fmt.Errorf("timeline %d: %w", own.Timeline, errNotReceived)
	}
	if s.records == 0 {
		return Report{}, fmt.Errorf("timeline %d: %w", own.Timeline, s.stop)
	}
	if s.last.start < own.Fork {
		return Report{}, fmt.Errorf("timeline %d: %w", own.Timeline, errEmpty)
	}
	rep := Report{History: r.path, End: s.end, Replayable: s.end, Start: start, Last: s.last.start, UnflushedEnd: o.UnflushedEnd}
	if s.stop != nil {
		rep.Why = s.stop.Error()
	}
	if !o.Live {
		r.judge(&rep, s, o)
	} else if s.stop != nil && s.stop.certain(limit) {
		rep.End = limit
	}
	return rep, nil
}

// judge tells the end of WAL from damage within it.
func (r *reader) judge(rep *Report, s scanned, o Options) {
	if s.stop == nil {
		return
	}
	if o.Received > s.end {
		if s.stop.certain(o.Received) {
			rep.End = max(o.Received, r.beyond(s.end))
		}
		return
	}
	if o.Received != 0 && o.Received >= s.last.end {
		return // all that was received can be read
	}
	far := r.beyond(s.end)
	switch {
	case far <= max(s.end, o.UnflushedEnd):
	case o.Fresh && (uint64(far)-1)/r.size == uint64(s.end)/r.size:
		// A receiver, like a primary, flushes a segment before it begins the next:
		// within one, what lies beyond a gap may never have been flushed.
		rep.UnflushedEnd = far
	default:
		rep.End = far
	}
}

// certain says whether the record should have been whole, given that all below
// received was there.
func (b *bad) certain(received cluster.LSN) bool {
	if b.until != 0 {
		return b.until <= received
	}
	return b.at+headerSize+longHeader <= received
}

// scanned is a run of records.
type scanned struct {
	records int
	last    record
	end     cluster.LSN
	stop    *bad // what ended it; nil: the limit
}

// scan reads records from start on until one is not whole, or ends beyond limit.
func (r *reader) scan(start, prev, limit cluster.LSN) scanned {
	s := scanned{end: start}
	at := start
	for {
		rec, err := r.record(at, prev)
		if err != nil {
			var b *bad
			errors.As(err, &b)
			if b.overwritten != 0 && b.overwritten < limit {
				// A restarted server gave this record up: reading goes on behind it.
				if _, p, err := r.block(b.overwritten); err == nil {
					at = b.overwritten + cluster.LSN(p.size())
					continue
				}
			}
			s.stop = b
			return s
		}
		if rec.end > limit {
			return s
		}
		s.records, s.last, s.end = s.records+1, rec, rec.end
		at, prev = rec.end, rec.start
	}
}

// beyond looks for whole records after a gap at position gap and returns the end
// of the last one; gap if there is none. Segments are reused without being
// cleared, so a record counts only where it says that those before it lie
// beyond the gap too.
func (r *reader) beyond(gap cluster.LSN) cluster.LSN {
	far := gap
	for at := (gap &^ (PageSize - 1)) + PageSize; ; {
		within := uint64(at) % r.size
		if within == 0 {
			if _, ok := r.segment(at); !ok {
				return far
			}
		}
		found := false
		if _, p, err := r.block(at); err == nil {
			if first := p.first(); first < PageSize {
				rec, err := r.record(at+cluster.LSN(first), 0)
				if first == p.size() && !p.continues() {
					rec, err = r.record(at, 0)
				}
				if err == nil && rec.prev >= gap {
					s := r.scan(rec.end, rec.start, ^cluster.LSN(0))
					far, found = max(far, rec.end, s.end), true
					at = max(at, (far-1)&^(PageSize-1))
				}
			}
		} else if errors.Is(err, errNoSegment) {
			return far
		}
		at += PageSize
		// A segment that begins with nothing new was not begun.
		if !found && within >= 16*PageSize && uint64(at)/r.size > (uint64(max(far, gap))-1)/r.size {
			at = cluster.LSN((uint64(at)/r.size + 1) * r.size)
		}
	}
}

// dir is a listing of pg_wal.
type dir struct {
	path    string
	size    uint64
	magic   uint16
	system  uint64
	have    map[Segment]bool
	history map[cluster.Timeline][]cluster.Branch
}

func openDir(path string, system uint64) (*dir, error) {
	entries, err := os.ReadDir(path)
	if err != nil {
		return nil, err
	}
	d := &dir{path: path, system: system, have: map[Segment]bool{}, history: map[cluster.Timeline][]cluster.Branch{}}
	var names []string
	for _, e := range entries {
		name := e.Name()
		if len(name) == 24 {
			names = append(names, name)
		}
		if !strings.HasSuffix(name, ".history") {
			continue
		}
		var t uint32
		if n, err := fmt.Sscanf(name, "%08X.history", &t); n != 1 || err != nil || HistoryName(cluster.Timeline(t)) != name || t == 0 {
			continue
		}
		b, err := os.ReadFile(filepath.Join(path, name))
		if err != nil {
			return nil, err
		}
		h, reserved, err := ParseHistory(cluster.Timeline(t), b)
		if err == nil && !reserved {
			d.history[cluster.Timeline(t)] = h
		}
	}
	if err := d.form(names); err != nil {
		return nil, err
	}
	for _, name := range names {
		if s, ok := ParseSegment(name, d.size); ok {
			d.have[s] = true
			if s.Timeline == 1 {
				d.history[1] = []cluster.Branch{{Timeline: 1}}
			}
		}
	}
	return d, nil
}

// form finds the size of segments and the version from a segment of this cluster.
func (d *dir) form(names []string) error {
	slices.SortFunc(names, strings.Compare)
	if len(names) == 0 {
		return fmt.Errorf("%s: %w", d.path, ErrGone)
	}
	for _, name := range slices.Backward(names) {
		f, err := os.Open(filepath.Join(d.path, name))
		if err != nil {
			continue // it may have been removed or renamed meanwhile
		}
		b := make([]byte, longHeader)
		_, err = f.ReadAt(b, 0)
		f.Close()
		if err != nil {
			continue
		}
		if p := parsePage(b); p.isSupported() && p.system == d.system {
			d.size, d.magic = uint64(p.segSize), p.magic
			return nil
		}
	}
	return fmt.Errorf("%s contains no WAL segment of this cluster", d.path)
}

// paths returns the histories that the directory may be on, newest first: those
// of which there is WAL, and which the checkpoint at redo on timeline base lies on.
func (d *dir) paths(base cluster.Timeline, redo cluster.LSN) [][]cluster.Branch {
	with := map[cluster.Timeline]bool{}
	for s := range d.have {
		with[s.Timeline] = true
	}
	var out [][]cluster.Branch
	if h := d.history[base]; h != nil {
		out = append(out, h)
	} else {
		out = append(out, []cluster.Branch{{Timeline: base}})
	}
	for t, h := range d.history {
		if t <= base || !with[t] {
			continue
		}
		for i, b := range h[:len(h)-1] {
			if b.Timeline == base && redo <= h[i+1].Fork {
				out = append(out, h)
			}
		}
	}
	slices.SortFunc(out, func(a, b []cluster.Branch) int { return int(b[len(b)-1].Timeline) - int(a[len(a)-1].Timeline) })
	return out
}

func (d *dir) reader(path []cluster.Branch) *reader {
	return &reader{dir: d.path, size: d.size, magic: d.magic, system: d.system, path: path, have: d.have, used: map[Segment]bool{}}
}

// flush makes what was read durable, and the segment before where reading began.
func (d *dir) flush(used map[Segment]bool, start cluster.LSN) error {
	n := uint64(start) / d.size
	for s := range d.have {
		if !used[s] && s.Number()+1 != n {
			continue
		}
		if err := syncFile(filepath.Join(d.path, s.Name())); err != nil && !errors.Is(err, os.ErrNotExist) {
			return err
		}
	}
	return syncFile(d.path)
}

func syncFile(path string) error {
	f, err := os.Open(path)
	if err != nil {
		return err
	}
	err = f.Sync()
	return errors.Join(err, f.Close())
}
