package commitlog

import (
	"io"
	"maps"
	"slices"

	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
)

// FileChange is the records about one change to a file that is not a database.
type FileChange struct {
	Name string
	// IsWhole is false if the log only says that the file is on its way.
	IsWhole bool

	contents, description []entry
}

// Announcement returns the record which says that a file is on its way. It stands alone, also amid the records of a change.
func Announcement(name string, description []byte) *Record {
	return &Record{Header: Header{Kind: File, Named: true}, File: name, Data: description}
}

// EndOfChange returns the records that follow those with a transfer's contents. With more, the change counts only together with the next one.
func EndOfChange(name string, transfer uint64, description []byte, more bool) (records []*Record) {
	for piece := range slices.Chunk(description, MaxPages) {
		records = append(records, &Record{Header: Header{Kind: File, Transfer: transfer, Describes: true, More: true}, File: name, Data: piece})
	}
	last := records[len(records)-1]
	last.Last, last.More = true, more
	return records
}

// FilesAfter is After for those files, in the order in which their changes count.
func (c *Contents) FilesAfter(at replica.Position) ([]FileChange, error) {
	covered, err := c.coveredAt(at)
	if err != nil {
		return nil, err
	}
	entries := slices.DeleteFunc(slices.Clone(c.entries), func(e entry) bool { return e.Kind != File || e.Sequence <= covered })
	if c.format().version == 1 {
		return filesOfVersion1(entries), nil
	}
	var changes, together []FileChange
	var description []entry
	contents := map[uint64][]entry{}
	for _, e := range entries {
		switch {
		case e.Named:
			changes = append(changes, FileChange{Name: e.file, description: []entry{e}})
		case !e.Describes:
			contents[e.Transfer] = append(contents[e.Transfer], e)
		case !e.Last:
			description = append(description, e)
		default:
			together = append(together, FileChange{e.file, true, contents[e.Transfer], append(description, e)})
			description = nil
		}
		if e.Last && !e.More {
			changes, together = append(changes, together...), nil
		}
	}
	return changes, nil
}

// filesOfVersion1 reads changes that were sent one at a time, and that each count alone.
func filesOfVersion1(entries []entry) (changes []FileChange) {
	var contents []entry
	unfinished := map[string]bool{}
	for _, e := range entries {
		unfinished[e.file] = true
		if e.First {
			contents = []entry{}
		}
		switch {
		case e.Named, contents == nil:
		case e.Last:
			changes, contents = append(changes, FileChange{e.file, true, contents, []entry{e}}), nil
			delete(unfinished, e.file)
		default:
			contents = append(contents, e)
		}
	}
	for _, name := range slices.Sorted(maps.Keys(unfinished)) {
		changes = append(changes, FileChange{Name: name})
	}
	return changes
}

// Description returns what the change's sender has said about it, which may be nothing unless it is whole.
func (c FileChange) Description() (data []byte, err error) {
	for _, piece := range c.description {
		r, err := piece.read()
		if err != nil {
			return nil, err
		}
		data = append(data, r.Data...)
	}
	return data, nil
}

// Size returns that of the contents.
func (c FileChange) Size() (size int64) {
	for _, piece := range c.contents {
		size += int64(piece.size)
	}
	return size
}

// CopyTo writes the contents.
func (c FileChange) CopyTo(to io.Writer) error {
	for _, piece := range c.contents {
		r, err := piece.read()
		if err != nil {
			return err
		}
		if _, err := to.Write(r.Data); err != nil {
			return err
		}
	}
	return nil
}
