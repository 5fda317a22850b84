package dbfile

import (
	"context"
	"database/sql"
	"errors"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
)

// Entry says how far one database of a directory is in the bucket.
type Entry struct {
	Name       string // relative to the directory
	Epoch      uint64
	Stream     uint64 // numbers the file's Litestream replicas; never repeats
	TXID       uint64
	WAL        WALPosition // that TXID covers
	Revision   int64
	Checkpoint int64 // as in a heartbeat
}

const createCatalog = `CREATE TABLE IF NOT EXISTS files (name TEXT PRIMARY KEY, epoch INTEGER NOT NULL, stream INTEGER NOT NULL, txid INTEGER NOT NULL,
		wal_salt INTEGER NOT NULL, wal_frames INTEGER NOT NULL, revision INTEGER NOT NULL, checkpoint INTEGER NOT NULL) WITHOUT ROWID;
	CREATE TABLE IF NOT EXISTS streams (id INTEGER PRIMARY KEY, last INTEGER NOT NULL);`

// FindEntry returns the entry with a name among sorted ones, or the zero Entry.
func FindEntry(entries []Entry, name string) Entry {
	if i, found := slices.BinarySearchFunc(entries, name, func(e Entry, name string) int { return strings.Compare(e.Name, name) }); found {
		return entries[i]
	}
	return Entry{}
}

// ReserveStreams durably takes count stream numbers from a catalog, and returns the last one.
func (d *DB) ReserveStreams(count int) (last uint64, err error) {
	err = d.write(func() error {
		if err := d.exec("BEGIN IMMEDIATE; "+createCatalog+"INSERT INTO streams VALUES (1, ?1) ON CONFLICT DO UPDATE SET last = last + ?1; COMMIT", count); err != nil {
			return err
		}
		return d.conn.QueryRowContext(context.Background(), "SELECT last FROM streams").Scan(&last)
	})
	return last, err
}

// SaveCatalog replaces the entries of a catalog, which has those before, and updates its journal, in one transaction. Both lists are sorted.
func (d *DB) SaveCatalog(before, entries []Entry, journal JournalUpdate) error {
	return d.write(func() error {
		err := d.exec("BEGIN IMMEDIATE; " + createCatalog)
		for _, e := range before {
			if err == nil && FindEntry(entries, e.Name).Name == "" {
				err = d.exec("DELETE FROM files WHERE name = ?", e.Name)
			}
		}
		for _, e := range entries {
			if err == nil && FindEntry(before, e.Name) != e {
				err = d.exec("REPLACE INTO files VALUES (?, ?, ?, ?, ?, ?, ?, ?)",
					e.Name, int64(e.Epoch), int64(e.Stream), int64(e.TXID), int64(e.WAL.Salt), e.WAL.Frames, e.Revision, e.Checkpoint)
			}
		}
		if err == nil {
			err = d.updateJournal(journal)
		}
		if err != nil {
			return err
		}
		return d.exec("COMMIT")
	})
}

// Catalog returns the entries of a catalog by name, or none if it is new.
func (d *DB) Catalog() ([]Entry, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	var tables int
	if err := d.conn.QueryRowContext(context.Background(), "SELECT count(*) FROM sqlite_schema WHERE name = 'files'").Scan(&tables); err != nil || tables == 0 {
		return nil, explain(d.path, err)
	}
	entries, err := scanEntries(d.conn.QueryContext(context.Background(), selectEntries))
	return entries, explain(d.path, err)
}

// ReadCatalog reads a catalog that has no WAL, and takes no lock.
func ReadCatalog(ctx context.Context, path string) ([]Entry, error) {
	pool, err := connect(path, "immutable=1&mode=ro")
	if err != nil {
		return nil, err
	}
	defer func() { _ = pool.Close() }()
	entries, err := scanEntries(pool.QueryContext(ctx, selectEntries))
	return entries, explain(path, err)
}

const selectEntries = "SELECT name, epoch, stream, txid, wal_salt, wal_frames, revision, checkpoint FROM files ORDER BY name"

func scanEntries(rows *sql.Rows, err error) (entries []Entry, _ error) {
	if err != nil {
		return nil, err
	}
	defer func() { _ = rows.Close() }()
	for rows.Next() {
		var e Entry
		var salt int64
		if err := rows.Scan(&e.Name, &e.Epoch, &e.Stream, &e.TXID, &salt, &e.WAL.Frames, &e.Revision, &e.Checkpoint); err != nil {
			return nil, err
		}
		if !ValidName(e.Name) {
			return nil, corrupt("it names the file %q", e.Name)
		}
		e.WAL.Salt = uint64(salt)
		entries = append(entries, e)
	}
	return entries, rows.Err()
}

// ValidName reports whether name stays inside its directory, and outside the hidden part that holds our state.
func ValidName(name string) bool {
	return filepath.IsLocal(name) && filepath.Clean(name) == name && name != "." && !slices.Contains(strings.Split(name, "/"), ".holdfast")
}

// ErrIncomplete means that a file is shorter than its header says, as during a copy.
var ErrIncomplete = errors.New("shorter than its header says")

// Sniff reports whether path is a SQLite database. It must not be open in this process.
func Sniff(path string) (bool, error) {
	f, err := os.Open(path)
	if err != nil {
		return false, err
	}
	defer f.Close()
	var header [headerSize]byte
	if _, err := io.ReadFull(f, header[:]); err != nil || !hasMagic(header[:]) {
		return false, nil
	}
	info, err := f.Stat()
	if err != nil {
		return true, err
	}
	pageSize := pageSizeOf(header[:])
	_, walErr := os.Stat(path + "-wal") // either of these completes the file
	_, journalErr := os.Stat(path + "-journal")
	if walErr != nil && journalErr != nil && info.Size() < pageSize*int64(be32(header[28:])) {
		return true, ErrIncomplete
	}
	return true, nil
}

// Is reports whether info describes the connection's file, whatever its name is now.
func (d *DB) Is(info os.FileInfo) bool { return os.SameFile(d.file, info) }

// HasName reports whether the connection's file may still have a path, as after a rename.
func (d *DB) HasName() bool {
	d.indexMu.Lock()
	defer d.indexMu.Unlock()
	info, err := d.main.Stat()
	return err != nil || info.Sys().(*syscall.Stat_t).Nlink > 0
}

// Shared reports whether another process has a connection to the file or its WAL, whatever their names are now.
func (d *DB) Shared() bool {
	d.indexMu.Lock()
	defer d.indexMu.Unlock()
	return d.main == nil || lockedByOther(d.main, sharedFirst) || lockedByOther(d.index, indexUsers)
}

// Release lets go of a file that was deleted or renamed. It moves the WAL's commits
// into the file, and deletes the journals that stayed behind under the old name.
func (d *DB) Release() {
	err := d.write(func() error { return d.exec("PRAGMA wal_checkpoint(TRUNCATE)") })
	d.Close()
	if err == nil {
		d.RemoveJournals()
	}
}
