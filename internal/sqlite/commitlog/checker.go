package commitlog

import (
	"cmp"
	"errors"
	"fmt"
	"sync"

	"github.com/holdfast-db/holdfast/internal/sqlite/dbfile"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
	"github.com/holdfast-db/holdfast/internal/sys/mutation"
)

// ErrUnchecked means that a log has nothing by which it could be verified.
var ErrUnchecked = errors.New("holdfast 1.1 wrote the commit log, so it has no checksums and may hold a wrong page")

// Disagreement says why a log cannot be trusted. Either the log or the bucket may be the wrong one.
type Disagreement struct {
	Reason string `json:"reason"`
	// AfterFailedCommit says that the bucket may only have a commit that has failed, as when its writer was killed. That is no fault.
	AfterFailedCommit bool `json:"after_failed_commit,omitempty"`
	// Epoch is that of the standby's files at the time.
	Epoch uint64 `json:"epoch"`
}

func (d *Disagreement) Error() string { return d.Reason }

// Record returns the record that ends a log after a disagreement.
func (d *Disagreement) Record(sequence uint64) *Record {
	h := Header{Sequence: sequence, Kind: Dispute, Named: d.AfterFailedCommit, Uploaded: replica.Position{Epoch: d.Epoch}}
	return &Record{Header: h, Data: []byte(d.Reason)}
}

// Checker verifies the records of a log as they arrive, and compares them with the bucket's data.
// It keeps a checksum of each page until then. It is safe for concurrent use.
type Checker struct {
	mu       sync.Mutex
	files    map[string]*history
	complete bool             // it has seen the log's first record
	marks    []Header         // whose uploads the standby does not have yet, oldest first
	covered  uint64           // the standby's files have every change up to this record
	at       replica.Position // of those files
	quiet    int              // pings since the last record
	pings    int              // in all
	ended    bool             // see End
}

// history is what the log says about one database.
type history struct {
	begun    uint64   // the first record
	end      link     // of the last change that stands
	arriving *change  // nil between two changes
	changes  []change // that were not compared yet, oldest first
	// withdrawn are the changes that have failed since the last comparison.
	withdrawn []change

	comparison
}

// link is where a change must continue. The zero link is unknown.
type link struct {
	dbfile.WALPosition
	sum   dbfile.WALChecksum
	known bool
}

// change is a Change without the contents of its pages.
type change struct {
	dbfile.Change
	first, last uint64 // its records
	before      link
	pages       []pageSum

	// These describe its frames so far.
	frames   int64
	lastSize uint32
	sum      dbfile.WALChecksum
}

type pageSum struct{ number, sum uint32 }

// Add verifies the next record. After an error, which is a Disagreement, the log must not be used.
func (c *Checker) Add(r *Record) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.complete, c.quiet = c.complete || r.Sequence == 1, 0
	var err error
	switch r.Kind {
	case Pages:
		err = c.history(r).add(r, c.complete)
	case Undo:
		err = c.history(r).undo()
	case Delete:
		delete(c.files, r.File)
	case Mark:
		c.marks = append(c.marks, r.Header)
	case Dispute:
		return &Disagreement{Reason: string(r.Data), AfterFailedCommit: r.Named, Epoch: r.Uploaded.Epoch}
	case Ping, File:
	}
	return c.disagreement(r.File, err)
}

// errFailedCommit marks an error that a failed commit explains.
var errFailedCommit = errors.New("after a commit that has failed")

// disagreement returns nil if err is nil. The caller holds c.mu.
func (c *Checker) disagreement(file string, err error) error {
	if err == nil {
		return nil
	}
	return &Disagreement{Reason: fmt.Sprintf("in %s, %v", cmp.Or(file, "the database"), err), AfterFailedCommit: errors.Is(err, errFailedCommit), Epoch: c.at.Epoch}
}

func (c *Checker) history(r *Record) *history {
	if c.files == nil {
		c.files = map[string]*history{}
	}
	if c.files[r.File] == nil || r.First && r.Change.Whole {
		c.files[r.File] = &history{begun: r.Sequence}
	}
	return c.files[r.File]
}

// add takes a part of a change. Unless the log is complete, its beginning may have been trimmed.
func (h *history) add(r *Record, complete bool) error {
	if r.First {
		h.arriving = &change{Change: r.Change, first: r.Sequence, before: h.end, sum: r.Change.Seed}
	}
	c := h.arriving
	if c == nil && (complete || h.end.known) {
		return fmt.Errorf("record %d of the commit log continues no change", r.Sequence)
	} else if c == nil {
		return nil
	}
	for f := range r.frames() {
		c.pages = append(c.pages, pageSum{f.Number, dbfile.PageSum(f.Number, f.Page)})
		if f.Size != dbfile.FromFile {
			c.frames, c.lastSize, c.sum = c.frames+1, f.Size, c.sum.Continue(f, c.BigEndian)
		} else if !c.Whole {
			return fmt.Errorf("record %d of the commit log has a page that is no frame", r.Sequence)
		}
	}
	if !r.Last {
		return nil
	}
	c.To, c.Pages, c.Sum, c.last = r.Change.To, r.Change.Pages, r.Change.Sum, r.Sequence
	if err := c.verify(complete); err != nil && !mutation.NobodyChecksOldHeader.Active() {
		return fmt.Errorf("the commit that ends at frame %d %w", c.To.Frames, err)
	}
	h.arriving, h.end, h.changes = nil, link{c.To, c.Sum, true}, append(h.changes, *c)
	return nil
}

// verify checks a change that has arrived, by SQLite's checksum and by its place in the WAL.
func (c *change) verify(complete bool) error {
	var skipped int64 // the frames of To's WAL that precede it
	if c.From.Salt == c.To.Salt {
		skipped = c.From.Frames
	}
	isStart := c.Whole || c.From == c.To
	continues := c.From == c.before.WALPosition && (skipped == 0 || c.Seed == c.before.sum)
	switch {
	case c.frames != c.To.Frames-skipped, c.frames > 0 && (c.lastSize == 0 || c.lastSize != c.Pages):
		return errors.New("lacks frames")
	case c.sum != c.Sum:
		return errors.New("fails SQLite's checksum")
	case c.before.known && !continues, !c.before.known && complete && !isStart:
		return errors.New("does not continue the last one")
	}
	return nil
}

func (h *history) undo() error {
	last := len(h.changes) - 1
	switch {
	case last >= 0:
		h.end, h.withdrawn, h.changes = h.changes[last].before, append(h.withdrawn, h.changes[last]), h.changes[:last]
	case h.end.known:
		return fmt.Errorf("the bucket ends %w", errFailedCommit)
	}
	return nil
}

// Check passes every record to a new Checker. It returns ErrUnchecked or a Disagreement if the log must not be used.
func (c *Contents) Check() (*Checker, error) {
	if c.format().version == 1 {
		return nil, ErrUnchecked
	}
	checker := new(Checker)
	for _, e := range c.entries {
		r := Record{Header: e.Header, File: e.file}
		if e.Kind == Pages || e.Kind == Dispute {
			var err error
			if r, err = e.read(); err != nil {
				return nil, err
			}
		}
		if err := checker.Add(&r); err != nil {
			return nil, err
		}
	}
	return checker, nil
}
