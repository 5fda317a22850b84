// Package filetree replicates everything in a directory that is not a database: uploads, backups, links and subdirectories.
//
// The catalog holds a journal of their versions, and the bucket holds their contents. On a primary, a Tracker
// fills both, and a Feed sends the changes to the standby. Each of them takes cuts of the directory, and has those count in order.
// Elsewhere, a Mirror applies them.
package filetree

import (
	"cmp"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"io/fs"
	"math"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/holdfast-db/holdfast/internal/sqlite/dbfile"
	"github.com/holdfast-db/holdfast/internal/sqlite/layout"
)

// Kind says what is at a path.
type Kind string

// The kinds of versions.
const (
	Regular   Kind = "file"
	Directory Kind = "directory"
	Link      Kind = "link"
	Deleted   Kind = "deleted"
	Excluded  Kind = "excluded" // no longer replicated, so each host keeps what it has
	Orphan    Kind = "orphan"   // has no name, and dates objects that no other version uses
)

const (
	maxPart  = 8 << 20
	edgeSize = 32 << 10
	// After so many appends in a row, a file counts as a log, and only the edges of its earlier content are compared.
	logAppends = 8
	// accidentGap is how long before the loss of a database a change may be a part of that.
	accidentGap = 5 * time.Second
)

// Version is the state of one path at one time. internal/sqlite/FORMAT.md describes it.
type Version struct {
	ID   int64  `json:"-"` // its place in the journal
	Name string `json:"-"`

	Kind    Kind        `json:"kind"`
	Changed int64       `json:"changed"` // when the primary noticed the change, in Unix nanoseconds
	Read    int64       `json:"read"`    // the time of its cut; never falls
	Mode    fs.FileMode `json:"mode,omitempty"`
	ModTime int64       `json:"mtime,omitempty"`
	Size    int64       `json:"size,omitempty"`
	Edges   uint32      `json:"edges,omitempty"`
	Parts   []Part      `json:"parts,omitempty"`
	Target  []byte      `json:"target,omitempty"` // of a link

	// Only the process that has read the file knows these.
	appends    int   // in a row
	born       int64 // the cut of the version that those began with
	wasRenamed bool  // another path has got the deleted file in the same cut
}

// Part is a piece of a file, and the object in the bucket that holds it.
type Part struct {
	Object string `json:"object,omitempty"`
	Size   int64  `json:"size"`
	SHA256 []byte `json:"sha256"`
}

// exists reports whether something is at the path. v may be nil.
func (v *Version) exists() bool {
	return v != nil && (v.Kind == Regular || v.Kind == Directory || v.Kind == Link)
}

func (v *Version) isRegular() bool { return v != nil && v.Kind == Regular }

func (v *Version) isLog() bool { return v.isRegular() && v.appends >= logAppends }

// size is 0 for nil.
func (v *Version) size() int64 {
	if v == nil {
		return 0
	}
	return v.Size
}

// bornAt returns the cut since which the path has had these contents, apart from appends.
func (v *Version) bornAt() int64 { return cmp.Or(v.born, v.Read) }

// describe returns a version without its contents. Its kind is Deleted for a socket, a pipe or a device.
func describe(name string, info fs.FileInfo) *Version {
	switch {
	case info.Mode().IsRegular():
		return &Version{Name: name, Kind: Regular, Mode: info.Mode().Perm(), ModTime: info.ModTime().UnixNano(), Size: info.Size()}
	case info.IsDir():
		return &Version{Name: name, Kind: Directory, Mode: info.Mode().Perm() | 0o700}
	case info.Mode()&fs.ModeSymlink != 0:
		return &Version{Name: name, Kind: Link}
	}
	return &Version{Name: name, Kind: Deleted}
}

// looksLike compares everything but the contents of regular files. v may be nil.
func (v *Version) looksLike(other *Version) bool {
	if !v.exists() || !other.exists() {
		return v.exists() == other.exists()
	}
	return v.Kind == other.Kind && v.Mode == other.Mode && v.Size == other.Size && v.ModTime == other.ModTime && slices.Equal(v.Target, other.Target)
}

func (p Part) equal(other Part) bool {
	return p.Size == other.Size && slices.Equal(p.SHA256, other.SHA256)
}

func (v *Version) sameParts(other *Version) bool {
	return slices.EqualFunc(v.Parts, other.Parts, Part.equal)
}

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// edgesOf returns a checksum of both ends of a file's first size bytes.
func edgesOf(f io.ReaderAt, size int64) (uint32, error) {
	head := min(size, edgeSize)
	tail := min(size-head, edgeSize)
	data := make([]byte, head+tail)
	ends := io.MultiReader(io.NewSectionReader(f, 0, head), io.NewSectionReader(f, size-tail, tail))
	if _, err := io.ReadFull(ends, data); errors.Is(err, io.ErrUnexpectedEOF) {
		return 0, io.EOF
	} else if err != nil {
		return 0, err
	}
	return crc32.Checksum(data, castagnoli), nil
}

// hashPart reads size bytes. It returns io.EOF if there are fewer.
func hashPart(from io.Reader, size int64) (Part, error) {
	sum := sha256.New()
	_, err := io.CopyN(sum, from, size)
	return Part{Size: size, SHA256: sum.Sum(nil)}, err
}

// isAt reports whether f has the part at an offset.
func (p Part) isAt(f io.ReaderAt, offset int64) bool {
	found, err := hashPart(io.NewSectionReader(f, offset, p.Size), p.Size)
	return err == nil && p.equal(found)
}

// isPrefixOf reports whether f begins with the contents of v, which may be nil. With edgesOnly, it reads at most 64 kB.
func (v *Version) isPrefixOf(f io.ReaderAt, edgesOnly bool) bool {
	if !v.isRegular() {
		return false
	}
	edges, err := edgesOf(f, v.Size)
	if err != nil || edges != v.Edges {
		return false
	}
	if edgesOnly {
		return true
	}
	var offset int64
	for _, p := range v.Parts {
		if !p.isAt(f, offset) {
			return false
		}
		offset += p.Size
	}
	return offset == v.Size
}

// ErrDamaged means that the bucket or the stream has a version that holdfast cannot have written.
var ErrDamaged = errors.New("the record of a file is damaged")

func decode(row dbfile.JournalRow) (*Version, error) {
	v := &Version{ID: row.ID, Name: row.Name}
	if err := json.Unmarshal(row.Version, v); err != nil {
		return nil, fmt.Errorf("%w: %q: %w", ErrDamaged, row.Name, err)
	}
	if !slices.Contains([]Kind{Regular, Directory, Link, Deleted, Excluded, Orphan}, v.Kind) {
		return nil, fmt.Errorf("%w: %q is of the kind %q: upgrade holdfast", ErrDamaged, v.Name, v.Kind)
	}
	if v.Kind == Orphan && v.Name != "" || v.Kind != Orphan && !layout.MayBeOtherFile(v.Name) {
		return nil, fmt.Errorf("%w: it has the name %q", ErrDamaged, v.Name)
	}
	if v.Size < 0 || v.Mode != v.Mode.Perm() || slices.ContainsFunc(v.Parts, Part.isUnsound) {
		return nil, fmt.Errorf("%w: %q has an impossible size, mode or part", ErrDamaged, v.Name)
	}
	return v, nil
}

func (p Part) isUnsound() bool { return !isObjectName(p.Object) || p.Size < 0 || p.Size > maxPart }

// isObjectName reports whether name may be a result of rand.Text.
func isObjectName(name string) bool {
	return len(name) > 2 && strings.Trim(name, "ABCDEFGHIJKLMNOPQRSTUVWXYZ234567") == ""
}

func (v *Version) encode() dbfile.JournalRow {
	data, _ := json.Marshal(v) // it has only plain fields
	return dbfile.JournalRow{ID: v.ID, Name: v.Name, Version: data}
}

// Journal is the versions of each path, oldest first.
type Journal map[string][]*Version

// Add appends rows in the order of their IDs. It adds none if one is damaged.
func (j Journal) Add(rows []dbfile.JournalRow) error {
	versions := make([]*Version, len(rows))
	for i, row := range rows {
		var err error
		if versions[i], err = decode(row); err != nil {
			return err
		}
	}
	for _, v := range versions {
		j[v.Name] = append(j[v.Name], v)
	}
	return nil
}

// current returns nil for a path without a version.
func (j Journal) current(name string) *Version {
	if all := j[name]; len(all) > 0 {
		return all[len(all)-1]
	}
	return nil
}

// expire removes and returns the versions that no state at or after cutoff has.
func (j Journal) expire(cutoff int64) (expired []*Version) {
	for name, all := range j {
		n := 0
		for ; n < len(all) && all[n].ID > 0; n++ {
			ended := all[n] // one that stands for nothing ends itself
			if ended.exists() && n+1 < len(all) {
				ended = all[n+1]
			} else if ended.exists() {
				break
			}
			if ended.ID == 0 || ended.ID >= cutoff {
				break
			}
		}
		expired = append(expired, all[:n]...)
		j[name] = all[n:]
		if n == len(all) {
			delete(j, name)
		}
	}
	return expired
}

// parts returns every part by the name of its object.
func (j Journal) parts() map[string]Part {
	parts := map[string]Part{}
	for _, all := range j {
		for _, v := range all {
			for _, p := range v.Parts {
				parts[p.Object] = p
			}
		}
	}
	return parts
}

// Has reports whether something is at a path.
func (j Journal) Has(name string) bool { return j.current(name).exists() }

// IsBelowFile reports whether something other than a directory is at a path above name.
func (j Journal) IsBelowFile(name string) bool {
	for dir := parentOf(name); dir != ""; dir = parentOf(dir) {
		if v := j.current(dir); v.exists() && v.Kind != Directory {
			return true
		}
	}
	return false
}

// Total returns the number and the size of the regular files.
func (j Journal) Total() (files int, bytes int64) {
	for name := range j {
		if v := j.current(name); v.isRegular() {
			files, bytes = files+1, bytes+v.Size
		}
	}
	return files, bytes
}

// SizeIn returns how much of Total a directory may have already.
func (j Journal) SizeIn(dir string) (bytes int64) {
	for name := range j {
		if v := j.current(name); v.isRegular() && layout.FileSize(filepath.Join(dir, name)) == v.Size {
			bytes += v.Size
		}
	}
	return bytes
}

// AccidentBegan returns when the deletions began that have ended in the loss of a database at a time, as with rm -r.
// Those are the last seconds', and any run of deleted old files that leads up to them. Without a loss, it returns the end of time.
func (j Journal) AccidentBegan(lost time.Time) int64 {
	const old = time.Minute
	if lost.IsZero() {
		return math.MaxInt64
	}
	var times []int64
	for _, all := range j {
		if n := len(all) - 1; n > 0 && all[n].Kind == Deleted && all[n].Changed-all[n-1].Changed > old.Nanoseconds() {
			times = append(times, all[n].Changed)
		}
	}
	slices.Sort(times)
	began := lost.Add(-accidentGap).UnixNano()
	for _, at := range slices.Backward(times) {
		if at > began {
			began = min(began, at-time.Second.Nanoseconds())
		}
	}
	return began
}

// TakeBack undoes an accident that began at a time: it takes back the deletions, and the changes that have brought
// earlier contents back, as a copy of an old directory does. It returns their paths, each of which ends with its earlier version again.
func (j Journal) TakeBack(began int64) (names []string) {
	for name, all := range j {
		n := len(all) - 1
		for n > 0 && all[n].Changed > began && (all[n].Kind == Deleted || all[n].repeats(all[:n])) {
			n--
		}
		if n < len(all)-1 {
			j[name], names = append(slices.Clip(all), all[n]), append(names, name) // a Mirror may replace the others
		}
	}
	return names
}

// repeats reports whether a file has the contents of one of the earlier versions.
func (v *Version) repeats(earlier []*Version) bool {
	return v.isRegular() && slices.ContainsFunc(earlier, func(other *Version) bool { return other.isRegular() && other.Size == v.Size && other.sameParts(v) })
}

// Undelete takes back the deletions after a time.
func (j Journal) Undelete(after int64) {
	for name, all := range j {
		if n := len(all) - 1; n > 0 && all[n].Kind == Deleted && all[n].Changed > after {
			j[name] = all[:n]
		}
	}
}

// Extend adds what a later journal has created or changed up to a time. It deletes nothing.
func (j Journal) Extend(later Journal, until int64) {
	for name, all := range later {
		for _, v := range all {
			if known := j.current(name); v.exists() && v.Changed <= until && (known == nil || v.ID > known.ID) {
				j[name] = append(j[name], v)
			}
		}
	}
}
