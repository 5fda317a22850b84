package filetree

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"math"
	"slices"
	"time"

	"github.com/holdfast-db/holdfast/internal/sqlite/commitlog"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

const (
	// commitPatience leaves a commit the time to record the files that it does not wait for, within 250 ms.
	commitPatience = 230 * time.Millisecond
	// mostAnnounced bounds that time.
	mostAnnounced = 1000
	// maxRecord bounds what one file's record can put ahead of a commit.
	maxRecord = 16 << 10
)

var feedPace = pace{spacing: 2 * time.Millisecond, patience: 210 * time.Millisecond, open: reviewPeriod}

// ErrStarting means that the first scan has not ended.
var ErrStarting = errors.New("the directory is still being scanned")

// streamed ends the records of one change. They hold the file's bytes from Offset on, unless its parts name objects in the bucket.
type streamed struct {
	Version
	Offset    int64  `json:"offset,omitempty"`
	BaseEdges uint32 `json:"base_edges,omitempty"` // of the bytes before Offset
}

// Stream is the way to a standby's commit log.
type Stream interface {
	// Append returns the sequence number of a record.
	Append(*commitlog.Record) (uint64, error)
	// AppendBehind lets commits overtake the record, and those of small files overtake those of large ones.
	AppendBehind(r *commitlog.Record, isSmall bool) (uint64, error)
	// Sent returns the last sequence number.
	Sent() uint64
}

// Feed sends the changes to a standby's commit log. Tracker.mu guards its fields.
type Feed struct {
	tracker *Tracker
	stream  Stream
	sink    *sink

	versions  map[string]*Version // of the paths that have changed; nil if nothing was there
	shipments []shipment          // that the bucket may lack, in order
	transfers uint64
	next      uint64 // no later than the next record; only Run uses it
	givenUp   uint64 // no commit waits for the events up to this one again
	err       error
}

// shipment is a change that counts in the log.
type shipment struct {
	name          string
	event, record uint64 // its last and its first
}

// NewFeed replaces any earlier feed. It begins with the changes that the journal lacks. The caller must call Run.
func (t *Tracker) NewFeed(stream Stream) (*Feed, error) {
	if !t.hasStarted() {
		return nil, ErrStarting
	}
	f := &Feed{tracker: t, stream: stream, versions: map[string]*Version{}, next: stream.Sent() + 1}
	f.sink = newSink(t, f, feedPace)
	t.update(func() {
		t.feed = f
		t.events++
		for name, c := range t.uploads.dirty {
			if !c.isBacklog {
				f.note(name, placed)
			}
		}
		for _, it := range t.uploads.queue {
			if it.first > 0 {
				f.note(it.Name, placed)
			}
		}
	})
	return f, nil
}

// note precedes any upload of the change, which the standby may not get in time. f may be nil.
func (f *Feed) note(name string, e event) {
	if f == nil {
		return
	}
	if _, known := f.versions[name]; !known {
		f.versions[name] = f.tracker.journal.current(name)
	}
	f.sink.note(name, e)
}

// Run sends the changes until ctx ends, or until one cannot be sent.
func (f *Feed) Run(ctx context.Context) error {
	t := f.tracker
	err := f.sink.run(ctx)
	t.update(func() {
		f.err = errors.Join(err, ctx.Err())
		close(f.sink.progress)
		if t.feed == f {
			t.feed = nil
		}
	})
	return err
}

// Await returns once every file that has been closed is in the stream, or is named there as one that is on its way. f may be nil.
func (f *Feed) Await() error {
	if f == nil {
		return nil
	}
	t, s := f.tracker, f.sink
	var target uint64
	t.update(func() {
		t.catchUp()
		if target = s.noticed; target > s.cutThrough {
			s.hurry()
		}
	})
	for limit := (<-chan time.Time)(nil); ; {
		var progress chan struct{}
		var done bool
		var err error
		t.update(func() { progress, done, err = s.progress, max(s.concluded, f.givenUp) >= target, f.err })
		if done || err != nil {
			return err
		}
		if limit == nil {
			limit = time.After(commitPatience)
		}
		select {
		case <-progress:
		case <-limit:
			err := f.announce(true)
			t.update(func() { f.givenUp = max(f.givenUp, target) })
			return err
		}
	}
}

// announce names the files that are overdue, or with all every one that the log lacks.
func (f *Feed) announce(all bool) error {
	var news []Late
	f.tracker.update(func() {
		for late, isAnnounced := range f.sink.late(all) {
			if len(news) == mostAnnounced {
				break
			}
			if !*isAnnounced {
				*isAnnounced, news = true, append(news, late())
			}
		}
	})
	for _, late := range news {
		data, _ := json.Marshal(late) // it has only plain fields
		if _, err := f.stream.Append(commitlog.Announcement(late.Name, data)); err != nil {
			return err
		}
	}
	return nil
}

// Covered returns the last record that the log may drop, once the bucket has the journal as it is now. f may be nil.
func (f *Feed) Covered() (sequence uint64) {
	sequence = math.MaxUint64
	if f == nil {
		return sequence
	}
	t, s := f.tracker, f.sink
	t.mu.Lock()
	defer t.mu.Unlock()
	isUnsaved, isShipped := map[string]bool{}, map[string]bool{}
	for _, v := range t.unsaved {
		isUnsaved[v.Name] = v.Kind == Deleted
	}
	f.shipments = slices.DeleteFunc(f.shipments, func(sent shipment) bool { return !t.uploads.lacks(sent.name, sent.event) && !isUnsaved[sent.name] })
	for _, sent := range f.shipments {
		sequence, isShipped[sent.name] = min(sequence, sent.record-1), true
	}
	for _, it := range s.queue {
		if it.sentAt > 0 {
			sequence = min(sequence, it.sentAt-1)
		}
	}
	for name := range f.versions {
		if !isShipped[name] && !s.lacks(name, math.MaxUint64) {
			delete(f.versions, name)
		}
	}
	return sequence
}

func (f *Feed) counted(name string) *Version {
	if v, known := f.versions[name]; known {
		return v
	}
	return f.tracker.journal.current(name)
}

// transfer sends only the end of a file that has grown, and leaves a large change to the bucket.
func (f *Feed) transfer(ctx context.Context, it *item, from io.ReaderAt, base *Version) error {
	extended := extension(it, from, base)
	offset := extended.size()
	if it.Size-offset > largeFile || it.reach == nowhere {
		return f.awaitBucket(ctx, it)
	}
	next := f.stream.Sent() + 1
	f.tracker.update(func() {
		f.transfers++
		it.transfer, it.sentAt = f.transfers, next
	})
	to := &recordWriter{ctx, f.stream, it.Size-offset <= smallFile, commitlog.Record{Header: commitlog.Header{Kind: commitlog.File, Transfer: it.transfer}, File: it.Name}}
	part, err := hashPart(io.TeeReader(localReader{io.NewSectionReader(from, offset, it.Size)}, to), it.Size-offset)
	if err != nil {
		return err
	}
	f.tracker.update(func() {
		it.extend(extended)
		if extended != nil {
			it.Parts = slices.Clip(extended.Parts)
		}
		it.Parts = append(it.Parts, part)
		if it.isLog() {
			it.Parts = nil
		}
	})
	return nil
}

// awaitBucket returns once the bucket has the contents of an item, or later ones, which the item then stands for.
func (f *Feed) awaitBucket(ctx context.Context, it *item) error {
	t := f.tracker
	return wait.Until(ctx, reviewPeriod/5, func() (isStored bool) {
		t.update(func() {
			stored := t.uploads.latest(it.Name)
			if t.isRestless(it.Name) {
				it.reach = max(it.reach, deletions)
			}
			isStored = stored.isRegular() && (stored.looksLike(it.Version) || stored.Read > it.Read)
			if isStored {
				adopted := *stored
				adopted.Read, adopted.born = it.Read, 0
				it.Version, it.isRemote, it.wasUnclosed = &adopted, true, false
			} else if _, isUnreadable := t.failures[it.Name]; isUnreadable {
				it.Version, it.isRemote, isStored = &Version{Name: it.Name, Read: it.Read}, true, true
			}
		})
		return isStored
	})
}

func (f *Feed) count(ready []*item) {
	for _, it := range ready {
		f.versions[it.Name] = it.Version
		if it.sentAt == 0 {
			it.sentAt = f.next
		}
		f.shipments = append(f.shipments, shipment{it.Name, it.last, it.sentAt})
	}
}

// tell names the files that a cut goes ahead of before it ends that cut's changes, which count together with the last one.
func (f *Feed) tell(ready []*item) error {
	if err := f.announce(false); err != nil {
		return err
	}
	for i, it := range ready {
		end := streamed{Version: *it.Version}
		if it.base != nil {
			end.Offset, end.BaseEdges, end.Parts = it.base.Size, it.base.Edges, nil
		}
		if err := f.sendEnd(it, end, i < len(ready)-1); err != nil {
			return err
		}
	}
	return nil
}

func (f *Feed) sendEnd(it *item, end streamed, more bool) error {
	data, _ := json.Marshal(end) // it has only plain fields
	for _, r := range commitlog.EndOfChange(it.Name, it.transfer, data, more) {
		sequence, err := f.stream.AppendBehind(r, true)
		if err != nil {
			return err
		}
		f.next = sequence + 1
	}
	return nil
}

type localReader struct{ io.Reader }

func (r localReader) Read(p []byte) (int, error) {
	n, err := r.Reader.Read(p)
	if err != nil && !errors.Is(err, io.EOF) {
		err = readError{err}
	}
	return n, err
}

// recordWriter sends what is written to it as records.
type recordWriter struct {
	ctx     context.Context //nolint:containedctx // Write has no other way to learn of the transfer's end
	stream  Stream
	isSmall bool
	record  commitlog.Record
}

func (w *recordWriter) Write(p []byte) (int, error) {
	for w.record.Data = range slices.Chunk(p, maxRecord) {
		if err := w.ctx.Err(); err != nil {
			return 0, err
		}
		if _, err := w.stream.AppendBehind(&w.record, w.isSmall); err != nil {
			return 0, err
		}
	}
	return len(p), nil
}
