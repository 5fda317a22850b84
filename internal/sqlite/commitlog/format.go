package commitlog

import (
	"bufio"
	"encoding/binary"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/holdfast-db/holdfast/internal/sqlite/dbfile"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
)

// version is that of the logs that this release writes. Version 1 has none of SQLite's checksums.
const version = 2

// format is what the first line of a segment says.
type format struct {
	version int
	log     string // its ID
}

func (f format) firstLine() string {
	return fmt.Sprintf("holdfast commit log %d %s\n", f.version, f.log)
}

// readFormat returns the zero format for anything but the start of a segment that this release can read.
func readFormat(from *bufio.Reader) format {
	line, _ := from.ReadSlice('\n') // a file without one has no format
	id := strings.TrimSuffix(string(line[strings.LastIndexByte(string(line), ' ')+1:]), "\n")
	for v := 1; v <= version; v++ {
		if f := (format{v, id}); f.firstLine() == string(line) {
			return f
		}
	}
	return format{}
}

// read returns the next record in today's form, and its size in the segment.
func (f format) read(from io.Reader) (r Record, size int64, err error) {
	read := Read
	if f.version == 1 {
		read = readVersion1
	}
	r, encoded, err := read(from, f.log)
	return r, int64(len(encoded)), err
}

// headerVersion1 is the Header of version 1.
type headerVersion1 struct {
	Sequence       uint64
	Kind           Kind
	First, Last    bool
	PageSize       uint32
	From, To       dbfile.WALPosition
	Pages          uint32
	Whole          bool
	Covered        uint64
	Uploaded       replica.Position
	Sent           int64
	Current, Named bool
}

// readVersion1 is Read for a record whose pages follow only their numbers.
func readVersion1(from io.Reader, log string) (r Record, encoded []byte, err error) {
	const pagePrefix = 4
	var h headerVersion1
	size := binary.Size(h)
	if encoded, err = readEncoded(from, log, size); err != nil {
		return r, nil, err
	}
	_, _ = binary.Decode(encoded[8:], binary.BigEndian, &h) // the size was checked
	r.Header = Header{
		Sequence: h.Sequence, Kind: h.Kind, First: h.First, Last: h.Last, PageSize: h.PageSize, Covered: h.Covered, Uploaded: h.Uploaded, Named: h.Named,
		Change: dbfile.Change{From: h.From, To: h.To, Pages: h.Pages, Whole: h.Whole},
	}
	if err := r.decodeRest(encoded[8+size:], pagePrefix); err != nil || r.Kind != Pages {
		return r, encoded, err
	}
	pages := r.Data
	r.Data = nil
	for page := range slices.Chunk(pages, pagePrefix+int(r.PageSize)) {
		r.AddFrame(dbfile.Frame{Number: binary.BigEndian.Uint32(page), Size: dbfile.FromFile, Page: page[pagePrefix:]})
	}
	return r, encoded, nil
}
