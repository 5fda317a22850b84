package commitlog

import (
	"bufio"
	"cmp"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"
)

// Contents is a log that nothing appends to any more. The caller must call Close.
type Contents struct {
	ID string

	entries []entry // without a gap
	files   []*os.File
}

// entry is a record whose pages stay on the disk.
type entry struct {
	Header
	file    string
	size    int // of its data
	format  format
	encoded *io.SectionReader
}

// read returns the record with its pages.
func (e entry) read() (Record, error) {
	r, _, err := e.format.read(e.reader())
	if err != nil {
		return r, fmt.Errorf("read record %d of the commit log: %w", e.Sequence, err)
	}
	return r, nil
}

// ReadID returns the ID of the log in dir, or "" if there is none.
func ReadID(dir string) string {
	names, _ := os.ReadDir(dir) // a log that cannot be read proves nothing
	for _, name := range names {
		if f, err := os.Open(filepath.Join(dir, name.Name())); err == nil {
			id := readFormat(bufio.NewReader(f)).log
			_ = f.Close()
			if id != "" {
				return id
			}
		}
	}
	return ""
}

// Open reads the log with the given ID in dir.
func Open(dir, id string) (*Contents, error) {
	names, err := os.ReadDir(dir)
	if err != nil {
		return nil, err
	}
	var files []*os.File
	for _, name := range names {
		f, err := os.Open(filepath.Join(dir, name.Name()))
		if err != nil {
			(&Contents{files: files}).Close()
			return nil, err
		}
		files = append(files, f)
	}
	return Scan(id, files...)
}

// Scan reads a log from its segments, or from one file with the result of Reader. Close closes them, and so does an error.
func Scan(id string, files ...*os.File) (*Contents, error) {
	c := &Contents{ID: id, files: files}
	var runs [][]entry
	for _, f := range files {
		run, err := scanSegment(f, id)
		if err != nil {
			c.Close()
			return nil, fmt.Errorf("read %s: %w", f.Name(), err)
		}
		if len(run) > 0 {
			runs = append(runs, run)
		}
	}
	slices.SortFunc(runs, func(a, b []entry) int { return cmp.Compare(a[0].Sequence, b[0].Sequence) })
	for _, run := range runs {
		if n := len(c.entries); n > 0 && c.entries[n-1].Sequence+1 != run[0].Sequence { // the earlier ones were spare
			c.entries = nil
		}
		c.entries = append(c.entries, run...)
	}
	return c, nil
}

// scanSegment stops at a torn record, and at what is left from the segment's last use.
func scanSegment(f io.ReaderAt, id string) (run []entry, err error) {
	from := bufio.NewReaderSize(io.NewSectionReader(f, 0, 1<<62), 256<<10)
	format := readFormat(from)
	if format.log != id {
		return nil, nil
	}
	for offset := int64(len(format.firstLine())); ; {
		r, size, err := format.read(from)
		if errors.Is(err, ErrDamaged) || errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) {
			return run, nil
		} else if err != nil {
			return nil, err
		}
		if len(run) > 0 && r.Sequence != run[len(run)-1].Sequence+1 {
			return run, nil
		}
		run = append(run, entry{r.Header, r.File, len(r.Data), format, io.NewSectionReader(f, offset, size)})
		offset += size
	}
}

// Close closes the files. c may be nil.
func (c *Contents) Close() {
	if c == nil {
		return
	}
	for _, f := range c.files {
		_ = f.Close()
	}
}

// Last returns the sequence number of the last record, or 0.
func (c *Contents) Last() uint64 {
	if len(c.entries) == 0 {
		return 0
	}
	return c.entries[len(c.entries)-1].Sequence
}

// format is that of every record.
func (c *Contents) format() format {
	if len(c.entries) == 0 {
		return format{version, c.ID}
	}
	return c.entries[0].format
}

// Bypassed returns when the primary last found a program's commit that had not waited, or the zero time.
func (c *Contents) Bypassed() time.Time {
	for _, e := range slices.Backward(c.entries) {
		if e.Bypassed != 0 {
			return time.Unix(0, e.Bypassed).UTC()
		}
	}
	return time.Time{}
}

// Reader returns the log as one segment.
func (c *Contents) Reader() io.Reader {
	parts := []io.Reader{strings.NewReader(c.format().firstLine())}
	for _, e := range c.entries {
		parts = append(parts, e.reader())
	}
	return io.MultiReader(parts...)
}

func (e entry) reader() io.Reader { return io.NewSectionReader(e.encoded, 0, e.encoded.Size()) }
