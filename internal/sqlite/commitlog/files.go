package commitlog

import (
	"io"

	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
)

// FileChange is the records about one change to a file that is not a database.
type FileChange struct {
	Name string
	// PrecedesCommit says that the log has a later commit.
	PrecedesCommit bool

	parts []entry
}

// Announcement returns the record which says that a file is being written. It stands alone, also amid the records of a change.
func Announcement(name string) *Record {
	return &Record{Header: Header{Kind: File, Named: true}, File: name}
}

// FilesAfter is After for those files, in the order in which their changes began.
func (c *Contents) FilesAfter(at replica.Position) ([]FileChange, error) {
	covered, err := c.coveredAt(at)
	if err != nil {
		return nil, err
	}
	var changes []FileChange
	committed, sending := 0, -1 // one change is sent at a time
	for _, e := range c.entries {
		switch {
		case e.Kind == Pages && e.Last:
			committed = len(changes)
		case e.Kind != File || e.Sequence <= covered:
		case e.First || e.Named:
			if e.First {
				sending = len(changes)
			}
			changes = append(changes, FileChange{Name: e.file, parts: []entry{e}})
		case sending >= 0 && changes[sending].Name == e.file:
			changes[sending].parts = append(changes[sending].parts, e)
		}
	}
	for i := range committed {
		changes[i].PrecedesCommit = true
	}
	return changes, nil
}

// End returns the data of the change's last record, or nil if that has not arrived.
func (c FileChange) End() ([]byte, error) {
	if last := c.parts[len(c.parts)-1]; last.Last {
		r, err := last.read()
		return r.Data, err
	}
	return nil, nil
}

// CopyTo writes the data of the records before the last one.
func (c FileChange) CopyTo(to io.Writer) error {
	for _, part := range c.parts[:len(c.parts)-1] {
		r, err := part.read()
		if err != nil {
			return err
		}
		if _, err := to.Write(r.Data); err != nil {
			return err
		}
	}
	return nil
}
