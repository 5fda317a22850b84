package history

import (
	"compress/gzip"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"time"
)

// A file is gzip-compressed JSON: a header, and then one Period after another. Its name begins with the
// hour or the day in UTC that it covers.
const (
	format = 1

	hourLayout    = "2006-01-02T15"
	detailSuffix  = ".windows.gz" // after the hour and a dot, the time at which the file was begun
	summarySuffix = ".summary.gz"
)

type header struct {
	Format int `json:"format"`
}

func hourName(t time.Time) string { return t.UTC().Format(hourLayout) }
func dayName(t time.Time) string  { return t.UTC().Format(time.DateOnly) }

// fileWriter appends periods to a stream. It writes each statement's text once.
type fileWriter struct {
	zip  *gzip.Writer
	refs map[string]int
}

func newFileWriter(w io.Writer) (*fileWriter, error) {
	f := &fileWriter{zip: gzip.NewWriter(w), refs: map[string]int{}}
	return f, json.NewEncoder(f.zip).Encode(header{format})
}

// write makes p readable at once.
func (f *fileWriter) write(p Period) error {
	statements := make([]Statement, len(p.Statements))
	for i, s := range p.Statements {
		s.Ref, s.Ms = f.refs[s.Text], rounded(s.Ms)
		if s.Ref == 0 {
			s.Ref = len(f.refs) + 1
			f.refs[s.Text] = s.Ref
		} else {
			s.Text = ""
		}
		statements[i] = s
	}
	p.Statements = statements
	if err := json.NewEncoder(f.zip).Encode(p); err != nil {
		return err
	}
	return f.zip.Flush()
}

var errNewerFormat = errors.New("a newer version of holdfast wrote it")

// readPeriods visits those in a stream, and counts them. It stops quietly at damage, because no file is
// flushed to disk, and the newest is still being written.
func readPeriods(r io.Reader, visit func(Period)) (count int, err error) {
	zip, err := gzip.NewReader(r)
	if err != nil {
		return 0, nil //nolint:nilerr // damage ends the stream
	}
	in := json.NewDecoder(zip)
	var h header
	if in.Decode(&h) == nil && h.Format > format {
		return 0, errNewerFormat
	}
	texts := map[int]string{}
	for ; ; count++ {
		var p Period
		if in.Decode(&p) != nil {
			return count, nil //nolint:nilerr // the same
		}
		p.maskValues()
		for i, s := range p.Statements {
			if s.Text != "" {
				texts[s.Ref] = s.Text
			}
			p.Statements[i].Text, p.Statements[i].Ref = texts[s.Ref], 0
		}
		visit(p)
	}
}

// listing is the directory's files, by the hour or day in their names.
type listing struct {
	dir       string
	details   map[string][]string // oldest first
	summaries map[string]string
}

func list(dir string) (listing, error) {
	l := listing{dir: dir, details: map[string][]string{}, summaries: map[string]string{}}
	entries, err := os.ReadDir(dir)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return l, fmt.Errorf("list the history: %w", err)
	}
	for _, e := range entries {
		switch covers, _, _ := strings.Cut(e.Name(), "."); {
		case strings.HasSuffix(e.Name(), detailSuffix):
			l.details[covers] = append(l.details[covers], e.Name())
		case e.Name() == covers+summarySuffix:
			l.summaries[covers] = e.Name()
		}
	}
	return l, nil
}

// read takes a file that has been deleted meanwhile for an empty one.
func (l listing) read(name string, visit func(Period)) (count int, err error) {
	f, err := os.Open(filepath.Join(l.dir, name))
	if errors.Is(err, fs.ErrNotExist) {
		return 0, nil
	} else if err != nil {
		return 0, fmt.Errorf("read the history: %w", err)
	}
	defer f.Close()
	if count, err = readPeriods(f, visit); err != nil {
		return 0, fmt.Errorf("read %s: %w", f.Name(), err)
	}
	return count, nil
}
