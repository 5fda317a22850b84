package dbfile

import (
	"bytes"
	"context"
	"io"
	"os"
)

// Counters are the fields of a header that tell an ordinary commit from a backup that has replaced every page.
type Counters struct {
	Changes uint32 // rises with each commit outside WAL mode
	Schema  uint32 // rises with each change of the schema, and with each backup into the file
}

func countersOf(header []byte) Counters { return Counters{be32(header[24:]), be32(header[40:])} }

// ReadCounters reports false for a file that is no database. It must not be open in this process.
func ReadCounters(path string) (Counters, bool) {
	f, err := os.Open(path)
	if err != nil {
		return Counters{}, false
	}
	defer f.Close()
	var header [headerSize]byte
	if _, err := io.ReadFull(f, header[:]); err != nil || !hasMagic(header[:]) {
		return Counters{}, false
	}
	return countersOf(header[:]), true
}

// IsCommitAfter reports whether a program has committed since earlier, and has not replaced the file's contents.
func (c Counters) IsCommitAfter(earlier Counters) bool {
	return c.Changes != earlier.Changes && c.Schema == earlier.Schema
}

// HasOrdinaryCommit reports whether the WAL of a database begins with a commit of only some pages, which a backup never makes.
func HasOrdinaryCommit(path string) bool {
	const walHeader, frameHeader = 32, 24
	f, err := os.Open(path + "-wal")
	if err != nil {
		return false
	}
	defer f.Close()
	header := make([]byte, walHeader)
	if _, err := f.ReadAt(header, 0); err != nil {
		return false
	}
	frame, frameSize := make([]byte, frameHeader), int64(be32(header[8:]))+frameHeader
	for n := int64(1); ; n++ {
		if _, err := f.ReadAt(frame, walHeader+(n-1)*frameSize); err != nil {
			return false
		}
		if pages := int64(be32(frame[4:])); pages > 0 {
			return n < pages-1 // no file has the page of its locks
		}
	}
}

// IsJournal reports whether a file begins as a rollback journal does, which has zeros there until it is flushed.
func IsJournal(path string) bool {
	f, err := os.Open(path)
	if err != nil {
		return false
	}
	defer f.Close()
	var magic [8]byte
	_, err = io.ReadFull(f, magic[:])
	return err == nil && (magic == [8]byte{} || magic == [8]byte{0xd9, 0xd5, 0x05, 0xf9, 0x20, 0xa1, 0x63, 0xd7})
}

// BeginsBackup reports whether page, as the first page of an empty file, is that of a backup of one of the databases.
func BeginsBackup(page []byte, databases []*DB) bool {
	const interiorPage = 5
	if bytes.Contains(page, []byte("CREATE TABLE _holdfast")) {
		return true
	}
	if page[headerSize] != interiorPage { // the whole schema is in this page
		return false
	}
	cookie := countersOf(page).Schema // SQLite's backup leaves 1, and VACUUM INTO one more than its source has
	for _, d := range databases {
		if cookie != 1 && d.schemaCookie()+1 == cookie {
			return true
		}
	}
	return cookie == 1
}

// ReplacesContents reports whether page, as the next first page of a file with these counters, may be that of a backup.
func (c Counters) ReplacesContents(page []byte) bool { return countersOf(page).Schema != c.Schema }

func (d *DB) schemaCookie() (cookie uint32) {
	d.mu.Lock()
	defer d.mu.Unlock()
	_ = d.conn.QueryRowContext(context.Background(), "PRAGMA schema_version").Scan(&cookie) // a closed database matches nothing
	return cookie
}

// RemoveJournals deletes the WAL and its index, unless other files have taken their places. SQLite would apply them to any file at the path.
func (d *DB) RemoveJournals() {
	d.indexMu.Lock()
	defer d.indexMu.Unlock()
	if d.log != nil && isAt(d.log, d.path+"-wal") {
		_ = os.Remove(d.path + "-wal") // otherwise the check of the new file fails
		_ = os.Remove(d.path + "-shm")
	}
}
