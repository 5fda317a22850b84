package commitlog

import (
	"bytes"
	"encoding/binary"
	"errors"
	"os"
	"path/filepath"
	"testing"

	"github.com/holdfast-db/holdfast/internal/sqlite/dbfile"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// writer appends changes of one page, which holds the sequence number. Each is one frame of one WAL.
type writer struct {
	*testing.T
	*Log
	last uint64
}

func newWriter(t *testing.T) *writer {
	l, err := Create(filepath.Join(testenv.Memory(t), "commits"), "log")
	check(t, err)
	t.Cleanup(l.Close)
	w := &writer{T: t, Log: l}
	w.mark(0, 1)
	return w
}

func (w *writer) append(r Record) {
	w.last++
	r.Sequence = w.last
	check(w.T, w.Append(r.Header, r.Encode(w.ID)))
}

func (w *writer) mark(covered, txid uint64) {
	w.append(Record{Header: Header{Kind: Mark, Covered: covered, Uploaded: replica.Position{Epoch: 1, TXID: txid}}})
	check(w.T, w.Flush())
	w.Trim(covered)
}

func at(frames uint64) dbfile.WALPosition { return dbfile.WALPosition{Salt: 7, Frames: int64(frames)} }

func (w *writer) commit(count int) {
	for range count {
		r := Record{Header: Header{Kind: Pages, First: true, Last: true, Change: dbfile.Change{From: at(w.last), To: at(w.last + 1), Pages: 1}}}
		r.AddFrame(dbfile.Frame{Number: 1, Size: 1, Page: make([]byte, 65536)})
		w.append(r)
	}
}

func (w *writer) after(txid uint64) (Changes, error) {
	c, err := Open(w.dir, w.ID)
	check(w.T, err)
	w.Cleanup(c.Close)
	all, err := c.After(replica.Position{Epoch: 1, TXID: txid})
	return all[""], err
}

func TestReopenedLogContinues(t *testing.T) {
	w := newWriter(t)
	for txid := range uint64(8) {
		w.commit(40)
		w.mark(w.last-10, txid+2)
		w.commit(3)
		torn := w.current()
		_, err := torn.WriteAt([]byte("torn"), torn.used-100)
		check(t, err)
		w.Close()
		want := w.last - 1
		w.Log, w.last, err = Reopen(w.dir, w.ID)
		check(t, err)
		t.Cleanup(w.Close)
		if w.last != want {
			t.Fatalf("the log ends at %d, want %d", w.last, want)
		}
		w.commit(2)
		c, err := Open(w.dir, w.ID)
		check(t, err)
		first, last := c.entries[0].Sequence, c.entries[len(c.entries)-1].Sequence
		c.Close()
		if first > want-12 || last != w.last {
			t.Fatalf("the log has records %d to %d, want %d to %d", first, last, want-12, w.last)
		}
	}
	w.mark(w.last, 10)
	if len(w.segments) > 1 {
		t.Errorf("%d segments are in use", len(w.segments))
	}
}

func TestSegmentsAreUsedAgain(t *testing.T) {
	w := newWriter(t)
	for txid := range uint64(20) {
		w.commit(100)
		w.mark(w.last-10, txid+2)
		changes, err := w.after(txid + 2)
		check(t, err)
		if len(changes) != 10 || changes[9].To != at(w.last-1) {
			t.Fatalf("upload %d: %d changes", txid+2, len(changes))
		}
	}
	if files, _ := os.ReadDir(w.dir); len(files) > 2+spareSegments+1 {
		t.Errorf("%d segments", len(files))
	}
	if _, err := w.after(5); !errors.Is(err, ErrUnaligned) {
		t.Errorf("a bucket that was set back: %v", err)
	}
}

func TestDamageIsNoShorterLog(t *testing.T) {
	w := newWriter(t)
	w.commit(100)
	_, err := w.segments[1].WriteAt([]byte("rot"), 70_000)
	check(t, err)
	if _, err := w.after(1); !errors.Is(err, ErrUnaligned) {
		t.Errorf("a damaged segment in the middle: %v", err)
	}
}

func TestTornEndIsLeftOut(t *testing.T) {
	w := newWriter(t)
	w.commit(2)
	_, err := w.current().WriteAt([]byte("torn"), w.current().used-100)
	check(t, err)
	if changes, err := w.after(1); err != nil || len(changes) != 1 {
		t.Errorf("%d changes, %v", len(changes), err)
	}
}

func TestMissing(t *testing.T) {
	position := func(salt uint64, frames int64) dbfile.WALPosition {
		return dbfile.WALPosition{Salt: salt, Frames: frames}
	}
	var all Changes
	ends := []dbfile.WALPosition{position(1, 5), position(1, 7), position(2, 1), position(2, 4)}
	for i, to := range ends[1:] {
		all = append(all, Change{Change: dbfile.Change{From: ends[i], To: to}})
	}
	for bucket, want := range map[dbfile.WALPosition]int{
		position(1, 5): 3, position(1, 7): 2, position(1, 9): 2, position(2, 0): 3, position(2, 2): 1,
		position(2, 4): 0, position(2, 9): 0, position(3, 1): 0, position(3, 0): -1, position(0, -1): -1,
	} {
		missing, err := all.Missing(bucket)
		if (err != nil) != (want < 0) || err == nil && len(missing) != want {
			t.Errorf("the bucket at %v lacks %d changes, want %d: %v", bucket, len(missing), want, err)
		}
	}
}

// FuzzScan seeds the checksum, which would otherwise reject every input.
func FuzzScan(f *testing.F) {
	r := Record{Header: Header{Sequence: 1, Kind: Pages, First: true, Last: true, Change: dbfile.Change{Pages: 1, Whole: true}}, File: "app.db"}
	r.AddFrame(dbfile.Frame{Number: 1, Size: dbfile.FromFile, Page: make([]byte, 8)})
	f.Add(r.Encode("log")[8:], false)
	old, _ := binary.Append(nil, binary.BigEndian, headerVersion1{Sequence: 1, Kind: Pages, First: true, Last: true, PageSize: 8, Pages: 1})
	f.Add(append(old, make([]byte, 2+4+8)...), true)
	f.Fuzz(func(t *testing.T, body []byte, isOld bool) {
		format := format{version, "log"}
		if isOld {
			format.version = 1
		}
		data := binary.BigEndian.AppendUint32([]byte(format.firstLine()), uint32(len(body)))
		data = append(binary.BigEndian.AppendUint32(data, checksum("log", body)), body...)
		run, err := scanSegment(bytes.NewReader(data), "log")
		check(t, err)
		contents := &Contents{ID: "log", entries: run}
		if _, err := contents.Check(); isOld && len(run) > 0 && !errors.Is(err, ErrUnchecked) {
			t.Errorf("a log of version 1 is checked with %v", err)
		}
		for name, changes := range contents.changesAfter(0) {
			if name != "" && !filepath.IsLocal(name) {
				t.Errorf("it names %q", name)
			}
			check(t, changes.Apply(discard{}))
		}
	})
}

type discard struct{}

func (discard) Resize(uint32, uint32) error    { return nil }
func (discard) WritePage(uint32, []byte) error { return nil }
