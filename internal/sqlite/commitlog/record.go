// Package commitlog is the stream of a primary's commits: its records, and the log in which a standby keeps
// them until the bucket has them. internal/sqlite/FORMAT.md describes the format.
package commitlog

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"iter"
	"slices"

	"github.com/holdfast-db/holdfast/internal/sqlite/dbfile"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
)

// Kind says what a record means.
type Kind uint8

// The kinds of records.
const (
	Pages   Kind = iota + 1 // a part of a change to File
	Undo                    // the last change to File has failed on the primary
	Delete                  // File no longer exists
	Mark                    // the bucket's position Uploaded has every change up to the record Covered
	Ping                    // has no sequence number, and is never stored
	File                    // a part of a change to File, which is not a database
	Dispute                 // the standby's own last record: it could not verify the log at the position Uploaded, and Data says why
)

// MaxPages is the size at which a change continues in another record.
const MaxPages = 128 << 10

const (
	maxRecord   = 4 * MaxPages
	framePrefix = 8
)

// ErrDamaged means that bytes are no record of this log.
var ErrDamaged = errors.New("damaged record")

// Header is the part of a record that has a fixed size.
type Header struct {
	Sequence uint64 // rises by one, from 1
	Kind     Kind

	First, Last bool // part of a change
	PageSize    uint32
	Change      dbfile.Change // complete in the last part

	Covered  uint64
	Uploaded replica.Position

	Sent    int64 // a ping's time on the primary's clock
	Current bool  // a ping says that the bucket names this standby as current
	Named   bool  // or at least as the one that renews the lease; a File record has only its name
	Reading bool  // a ping says that the primary still sends each commit

	Transfer  uint64 // tells the File records of different changes apart
	Describes bool   // a File record has a version in place of contents
	More      bool   // that counts only together with the next one

	Bypassed int64 // when the primary last found a program's commit that had not waited, in Unix nanoseconds; 0 if never
}

// IsPart reports whether the change continues in a later record.
func (h Header) IsPart() bool { return (!h.Last || h.More) && (h.Kind == Pages || h.Kind == File) }

// Record is one step of the stream.
type Record struct {
	Header
	File string // in a directory; empty for a single file
	Data []byte // each page after the Number and the Size of its dbfile.Frame, in 4 bytes each
}

var (
	castagnoli = crc32.MakeTable(crc32.Castagnoli)
	headerSize = binary.Size(Header{})
)

// checksum covers the log's ID, so that nothing in a reused file, not even a page's contents, passes for a record.
func checksum(log string, body []byte) uint32 {
	return crc32.Update(crc32.Checksum([]byte(log), castagnoli), castagnoli, body)
}

// Encode returns a record of the given log as it is sent and stored.
func (r *Record) Encode(log string) []byte {
	out := make([]byte, 8, 8+headerSize+2+len(r.File)+len(r.Data))
	out, _ = binary.Append(out, binary.BigEndian, &r.Header) // it has a fixed size
	out = binary.BigEndian.AppendUint16(out, uint16(len(r.File)))
	out = append(append(out, r.File...), r.Data...)
	binary.BigEndian.PutUint32(out, uint32(len(out)-8))
	binary.BigEndian.PutUint32(out[4:], checksum(log, out[8:]))
	return out
}

// Read returns the next record of a log, and its encoding. The record's Data is a part of that.
func Read(from io.Reader, log string) (r Record, encoded []byte, err error) {
	if encoded, err = readEncoded(from, log, headerSize); err != nil {
		return r, nil, err
	}
	_, _ = binary.Decode(encoded[8:], binary.BigEndian, &r.Header) // the size was checked
	return r, encoded, r.decodeRest(encoded[8+headerSize:], framePrefix)
}

// readEncoded returns a record whose checksum is right, and that has room for a header of this size.
func readEncoded(from io.Reader, log string, headerSize int) ([]byte, error) {
	var prefix [8]byte
	if _, err := io.ReadFull(from, prefix[:]); err != nil {
		return nil, err
	}
	size := int(binary.BigEndian.Uint32(prefix[:]))
	if size < headerSize+2 || size > maxRecord {
		return nil, ErrDamaged
	}
	encoded := append(make([]byte, 0, 8+size), prefix[:]...)[:8+size]
	if _, err := io.ReadFull(from, encoded[8:]); err != nil {
		return nil, err
	}
	if checksum(log, encoded[8:]) != binary.BigEndian.Uint32(prefix[4:]) {
		return nil, ErrDamaged
	}
	return encoded, nil
}

// decodeRest sets File and Data from what follows the header. Each page has a prefix of the given size.
func (r *Record) decodeRest(rest []byte, prefix int) error {
	name, rest := int(binary.BigEndian.Uint16(rest)), rest[2:]
	if name > len(rest) {
		return ErrDamaged
	}
	r.File, r.Data = string(rest[:name]), rest[name:]
	switch {
	case r.Kind < Pages || r.Kind > Dispute:
		return fmt.Errorf("%w: kind %d", ErrDamaged, r.Kind)
	case r.Kind == File, r.Kind == Dispute: // a file's reader checks the name
	case r.File != "" && !dbfile.ValidName(r.File):
		return fmt.Errorf("%w: it names the file %q", ErrDamaged, r.File)
	case len(r.Data) > 0 && (r.PageSize == 0 || r.PageSize > 1<<16 || len(r.Data)%(prefix+int(r.PageSize)) != 0):
		return fmt.Errorf("%w: %d bytes in pages of %d", ErrDamaged, len(r.Data), r.PageSize)
	}
	return nil
}

// AddFrame appends a page to the record.
func (r *Record) AddFrame(f dbfile.Frame) {
	r.PageSize = uint32(len(f.Page))
	r.Data = binary.BigEndian.AppendUint32(binary.BigEndian.AppendUint32(r.Data, f.Number), f.Size)
	r.Data = append(r.Data, f.Page...)
}

// frames returns the pages of a record of the kind Pages.
func (r *Record) frames() iter.Seq[dbfile.Frame] {
	return func(yield func(dbfile.Frame) bool) {
		for f := range slices.Chunk(r.Data, framePrefix+int(r.PageSize)) {
			if !yield(dbfile.Frame{Number: binary.BigEndian.Uint32(f), Size: binary.BigEndian.Uint32(f[4:]), Page: f[framePrefix:]}) {
				return
			}
		}
	}
}
