package pool

import (
	"bufio"
	"encoding/binary"
	"io"
	"os"
	"slices"
)

// spool keeps the text of a long prepared statement in a file without a name.
type spool struct {
	name string // of the statement
	file *os.File
	size int64
	err  error // why the text is lost
	spelling
}

// newSpool also closes the spools that the client no longer needs.
func (c *client) newSpool(name string) *spool {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.closeUnusedSpools()
	s := &spool{name: name}
	s.file, s.err = createUnnamed(c.pool.o.SpoolDir)
	c.spools = append(c.spools, s)
	return s
}

func createUnnamed(dir string) (*os.File, error) {
	f, err := os.CreateTemp(dir, "statement-")
	if err != nil {
		return nil, err
	}
	if err := os.Remove(f.Name()); err != nil {
		_ = f.Close()
		return nil, err
	}
	return f, nil
}

// closeUnusedSpools closes those of the statements that are gone for good. The caller holds mu.
func (c *client) closeUnusedSpools() {
	c.spools = slices.DeleteFunc(c.spools, func(s *spool) bool {
		if c.ledger.needs(s) {
			return false
		}
		s.close()
		return true
	})
}

// Write never fails, because the statement must reach Postgres all the same.
func (s *spool) Write(text []byte) (int, error) {
	s.note(text)
	if s.err == nil {
		s.save(text)
	}
	return len(text), nil
}

func (s *spool) save(text []byte) {
	s.size += int64(len(text))
	_, s.err = s.file.Write(text)
	if s.err != nil {
		s.close()
	}
}

func (s *spool) close() { _ = s.file.Close() }

func (s *spool) copyTo(w io.Writer) error {
	if s.err != nil {
		return s.err
	}
	_, err := io.CopyN(w, io.NewSectionReader(s.file, 0, s.size), s.size)
	return err
}

// insertInto writes a Parse that has no text, with this one.
func (s *spool) insertInto(w *bufio.Writer, parse []byte) error {
	name, _ := cString(parse[headerSize:])
	textAt := headerSize + len(name) + 1
	_, _ = w.Write(binary.BigEndian.AppendUint32([]byte{'P'}, uint32(int64(len(parse)-1)+s.size)))
	_, _ = w.Write(parse[headerSize:textAt])
	if err := s.copyTo(w); err != nil {
		return err
	}
	_, _ = w.Write(parse[textAt:])
	return nil
}
