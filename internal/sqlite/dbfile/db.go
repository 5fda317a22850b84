// Package dbfile works on local SQLite files: through SQL on a primary, and page
// by page on a standby.
//
// Closing any descriptor of a file drops all POSIX locks that the process holds
// on it. While a DB is open, nothing else in the process may open its files.
package dbfile

import (
	"bytes"
	"context"
	"database/sql"
	"encoding/binary"
	"errors"
	"fmt"
	"net/url"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"
	"modernc.org/sqlite"
	sqlite3 "modernc.org/sqlite/lib"
)

const (
	busyTimeout   = 5 * time.Second
	repairTimeout = 200 * time.Millisecond
)

var busyPragma = fmt.Sprintf("&_pragma=busy_timeout(%d)", busyTimeout.Milliseconds())

// Errors that callers tell apart with errors.Is.
var (
	ErrNotDatabase = errors.New("not a SQLite database")
	ErrLocked      = errors.New("locked by another process")
	ErrReplaced    = errors.New("deleted or replaced while in use")
	ErrCorrupt     = errors.New("corrupt")
)

// DB is a connection to a primary's database. It is safe for concurrent use.
type DB struct {
	path string
	pool *sql.DB
	file os.FileInfo

	mu     sync.Mutex
	conn   *sql.Conn
	resets ResetGuard
	pinned bool
	marked Marker // the last Mark, with the highest revision seen since

	revision atomic.Int64
	ownPages [2]atomic.Uint32 // of the tables that holdfast and Litestream write to
	schema   atomic.Uint32    // the schema cookie when those were read
	held     atomic.Bool      // see SetHeld

	indexMu   sync.Mutex
	index     *os.File // the -shm file
	main      *os.File
	wal       *os.File
	log       os.FileInfo // of that
	successor *os.File    // see Detach

	// indexMu guards these too. Neither returns to false.
	hadSecondWAL, wasEmptied bool

	watchMu     sync.Mutex
	first       checkpointState
	last        fingerprint
	overwritten atomic.Bool
}

// Marker says which database a file is, and how recent.
type Marker struct {
	Database string // empty if holdfast has never replicated the file
	Epoch    uint64
	Revision int64 // grows at each start, stop and Litestream checkpoint
}

// Open opens or creates a database. It leaves the contents, the journal mode and a seal unchanged.
// A connection to a sealed file can never write.
func Open(ctx context.Context, path string) (_ *DB, err error) {
	// SQLite would treat a one-byte file as an empty database and overwrite it.
	if info, err := os.Stat(path); err == nil && (!info.Mode().IsRegular() || info.Size() == 1) {
		return nil, fmt.Errorf("%s is %w: check the path", path, ErrNotDatabase)
	}
	d := &DB{path: path, resets: ResetGuard{path: path}}
	if d.pool, err = connect(path, "_pragma=wal_autocheckpoint(0)"+busyPragma); err != nil {
		return nil, err
	}
	if err := d.configure(ctx); err != nil {
		d.Close()
		return nil, explain(path, err)
	}
	return d, nil
}

func connect(path, query string) (*sql.DB, error) {
	return sql.Open("sqlite", (&url.URL{Scheme: "file", Path: path, RawQuery: query}).String())
}

func (d *DB) configure(ctx context.Context) (err error) {
	if d.conn, err = d.pool.Conn(ctx); err != nil {
		return err
	}
	// Litestream can resume without a snapshot only if the WAL outlives the last connection.
	err = d.conn.Raw(func(c any) error {
		d.resets.Attach(c.(sqlite.HookRegisterer))
		_, err := c.(sqlite.FileControl).FileControlPersistWAL("main", 1)
		return err
	})
	if err != nil {
		return err
	}
	if _, err = d.conn.ExecContext(ctx, "PRAGMA synchronous=FULL; SELECT count(*) FROM sqlite_schema"); err == nil {
		d.file, err = os.Stat(d.path)
	}
	return err
}

// Close closes the connection. It may be called again.
func (d *DB) Close() {
	d.closeConnection()
	for _, f := range []*os.File{d.index, d.main, d.wal, d.successor} {
		_ = f.Close()
	}
}

// closeConnection moves no commit into a file that was overwritten.
func (d *DB) closeConnection() {
	if d.Overwritten() {
		_ = shareFile(d.main)                                     // otherwise another program has a lock, which does the same
		defer lock(d.main, unix.F_UNLCK, sharedFirst, sharedSize) //nolint:errcheck // the file's close does that too
	}
	if d.conn != nil {
		_ = d.conn.Raw(func(c any) error {
			c.(sqlite.HookRegisterer).RegisterCommitHook(nil) // the driver would keep it for ever
			return nil
		})
		_ = d.conn.Close()
	}
	_ = d.pool.Close()
	d.resets.Close()
}

// Checkpoint moves the WAL's commits into the file if no other program has it open. The WAL stays.
func Checkpoint(ctx context.Context, path string) error {
	d, err := Open(ctx, path)
	if err != nil {
		return err
	}
	d.Close()
	return nil
}

// MergeWAL moves the WAL's commits into the file and empties the WAL, also beside other connections.
// It returns ErrLocked if a read transaction outlasts the busy timeout.
func MergeWAL(ctx context.Context, path string) error {
	d, err := Open(ctx, path)
	if err != nil {
		return err
	}
	defer d.Close()
	return d.checkpointAll()
}

// checkpointAll empties the WAL, or returns ErrLocked.
func (d *DB) checkpointAll() error {
	var busy, frames, moved int
	if err := d.conn.QueryRowContext(context.Background(), "PRAGMA wal_checkpoint(TRUNCATE)").Scan(&busy, &frames, &moved); err != nil {
		return explain(d.path, err)
	}
	if busy != 0 {
		return errLongReader(d.path)
	}
	return nil
}

// Marker reads the file's marker.
func (d *DB) Marker() (Marker, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.readMarker()
}

// Revision returns the highest revision that was read or written so far. It never waits.
func (d *DB) Revision() int64 { return d.revision.Load() }

// IsOwnPage reports whether holdfast's or Litestream's commits write to a page. It never waits.
func (d *DB) IsOwnPage(number uint32) bool {
	return number == 1 || number == d.ownPages[0].Load() || number == d.ownPages[1].Load()
}

// KnowsSchema reports whether IsOwnPage describes the schema that has this cookie. It never waits.
func (d *DB) KnowsSchema(cookie uint32) bool { return d.schema.Load() == cookie }

// MayBeCounter reports whether a page could be that of _litestream_seq: a table's leaf with only the row 1, which has one integer.
func MayBeCounter(page []byte) bool {
	const tableLeaf, cellCount, firstCell = 13, 3, 8
	if page[0] != tableLeaf || binary.BigEndian.Uint16(page[cellCount:]) != 1 {
		return false
	}
	cell := page[min(int(binary.BigEndian.Uint16(page[firstCell:])), len(page)):]
	return len(cell) > 4 && bytes.HasPrefix(cell[1:], []byte{1, 3, 0}) && cell[4] <= 9 // the row ID, and a header with NULL and an integer
}

// HasCommittedSince reports whether a commit of this connection may have become visible since a time. It never waits.
func (d *DB) HasCommittedSince(at time.Time) bool { return d.resets.isHeldSince(at) }

// Path returns that of the database file.
func (d *DB) Path() string { return d.path }

// readMarker also records the highest revision. The caller holds d.mu.
func (d *DB) readMarker() (m Marker, err error) {
	ctx := context.Background() // the driver discards a connection whose query was interrupted
	var marked, counted uint32
	var checkpoints, cookie int64
	err = d.conn.QueryRowContext(ctx, `SELECT coalesce(max(rootpage) FILTER (WHERE name = '_holdfast'), 0), coalesce(max(rootpage) FILTER (WHERE name = '_litestream_seq'), 0),
		(SELECT schema_version FROM pragma_schema_version) FROM sqlite_schema WHERE type = 'table'`).Scan(&marked, &counted, &cookie)
	d.ownPages[0].Store(marked)
	d.ownPages[1].Store(counted)
	d.schema.Store(uint32(cookie))
	if err == nil && marked > 0 {
		err = d.conn.QueryRowContext(ctx, "SELECT database, epoch, revision FROM _holdfast WHERE id = 1").Scan(&m.Database, &m.Epoch, &m.Revision)
	}
	if err == nil && counted > 0 {
		err = d.conn.QueryRowContext(ctx, "SELECT seq FROM _litestream_seq").Scan(&checkpoints)
	}
	m.Revision += checkpoints
	d.marked.Revision = max(d.marked.Revision, m.Revision)
	d.revision.Store(d.marked.Revision)
	if errors.Is(err, sql.ErrNoRows) {
		return m, nil
	}
	return m, explain(d.path, err)
}

// Empty reports whether the database has no objects but ours and Litestream's.
func (d *DB) Empty() bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	var others int
	err := d.conn.QueryRowContext(context.Background(), "SELECT count(*) FROM sqlite_schema WHERE name NOT IN ('_holdfast', '_litestream_seq', '_litestream_lock')").Scan(&others)
	return err == nil && others == 0
}

// IsBlank is DB.Empty for a file with its WAL, and changes neither.
func IsBlank(path string) bool {
	d, err := peek(path, "mode=ro")
	if err != nil {
		return false
	}
	defer d.Close()
	return d.Empty()
}

// CheckpointedRevision returns the revision of a file without its WAL, and changes neither.
func CheckpointedRevision(path string) (revision int64, err error) {
	m, err := CheckpointedMarker(path)
	return m.Revision, err
}

// CheckpointedMarker returns the marker of a file without its WAL, and changes neither.
func CheckpointedMarker(path string) (Marker, error) { return markerOf(path, "immutable=1&mode=ro") }

// PeekMarker returns the marker of a file with its WAL. Unlike a DB, it ends without a checkpoint.
func PeekMarker(path string) (Marker, error) { return markerOf(path, "mode=ro") }

func markerOf(path, query string) (Marker, error) {
	d, err := peek(path, query)
	if err != nil {
		return Marker{}, err
	}
	defer d.Close()
	return d.Marker()
}

func peek(path, query string) (d *DB, err error) {
	d = &DB{path: path}
	if d.pool, err = connect(path, query+busyPragma); err != nil {
		return nil, err
	}
	if d.conn, err = d.pool.Conn(context.Background()); err != nil {
		d.Close()
		return nil, err
	}
	return d, nil
}

// Litestream would create its tables itself, but a busy application can keep it from getting the write lock.
const createTables = `CREATE TABLE IF NOT EXISTS _holdfast (id INTEGER PRIMARY KEY, database TEXT NOT NULL, epoch INTEGER NOT NULL, revision INTEGER NOT NULL);
	CREATE TABLE IF NOT EXISTS _litestream_seq (id INTEGER PRIMARY KEY, seq INTEGER);
	CREATE TABLE IF NOT EXISTS _litestream_lock (id INTEGER)`

// PrepareWrites switches to WAL mode and checks that the database can be written.
func (d *DB) PrepareWrites() error {
	return d.write(func() error {
		// The switch is a commit. Its ResetGuard must be released before the next statement can build the WAL's index.
		if err := d.exec("PRAGMA journal_mode=WAL"); err != nil {
			return err
		}
		return d.exec("BEGIN IMMEDIATE; " + createTables + "; COMMIT")
	})
}

// Mark durably records the epoch in the file and raises its revision. It releases a pin.
func (d *DB) Mark(database string, epoch uint64) error {
	return d.write(func() error {
		d.interruptWriter()
		return d.briefly(func() error { return d.mark(database, epoch) })
	})
}

// interruptWriter waits a while for another program's transaction to end. It then keeps that program's
// next one out until it sleeps in its busy handler, so that this connection has its turn.
func (d *DB) interruptWriter() {
	if _, err := d.WAL(); err != nil || !d.Writer().Open {
		return
	}
	if retryBusy(busyTimeout, func() error { return seizeWriteLock(d.index, unix.F_RDLCK) }) == nil {
		time.Sleep(5 * time.Millisecond)
		_ = lock(d.index, unix.F_UNLCK, writeLock, 1) // it cannot fail on an open file
	}
}

// mark raises the revision above any seen, even if the tables were reset. The caller holds d.mu.
func (d *DB) mark(database string, epoch uint64) error {
	err := d.exec("BEGIN IMMEDIATE; "+createTables+`; REPLACE INTO _holdfast VALUES (1, ?1, ?2,
		1 + max(coalesce((SELECT revision FROM _holdfast WHERE id = 1), 0), ?3 - coalesce((SELECT seq FROM _litestream_seq), 0)))`,
		database, int64(epoch), d.marked.Revision)
	if err != nil {
		return err
	}
	if err := d.recordMode(); err != nil {
		return err
	}
	if err := d.commitWithHeader(); err != nil {
		return err
	}
	d.marked.Database, d.marked.Epoch = database, epoch
	_, err = d.readMarker()
	return err
}

// commitWithHeader ends a transaction and raises the file's change counter, so that a primary's file is never
// Header.Copied. In WAL mode, SQLite does that only if the header is written. The caller holds d.mu.
func (d *DB) commitWithHeader() error {
	var version int32
	if err := d.conn.QueryRowContext(context.Background(), "PRAGMA user_version").Scan(&version); err != nil {
		_ = d.exec("ROLLBACK")
		return explain(d.path, err)
	}
	return d.exec(fmt.Sprintf("PRAGMA user_version=%d; COMMIT", version))
}

// Repair repeats the last Mark if the application has dropped, emptied or rewound our
// tables or Litestream's, as schema tools do. It also records a new file mode. It waits only briefly for the write lock.
func (d *DB) Repair() (repaired bool, err error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.pinned || d.marked.Database == "" {
		return false, nil
	}
	m, err := d.readMarker()
	if err != nil {
		return false, err
	}
	intact := m == d.marked && d.exec("SELECT 1 FROM _litestream_seq, _litestream_lock") == nil
	if intact && d.recordedMode() == d.mode() {
		return false, nil
	}
	err = d.briefly(func() error { return d.mark(d.marked.Database, d.marked.Epoch) })
	return err == nil && !intact, err
}

// write retries because SQLite does not wait for every lock that a change of journal mode needs.
func (d *DB) write(attempt func() error) error {
	d.Unpin()
	d.mu.Lock()
	defer d.mu.Unlock()
	for deadline := time.Now().Add(busyTimeout); ; time.Sleep(10 * time.Millisecond) {
		if err := attempt(); !errors.Is(err, ErrLocked) {
			return err
		} else if time.Now().After(deadline) {
			return d.nameWriter(err)
		}
	}
}

// nameWriter replaces an ErrLocked with one that names the process with the write lock, if that is known.
func (d *DB) nameWriter(locked error) error {
	if _, err := d.WAL(); err == nil {
		if pid := d.Writer().PID; pid > 0 {
			return fmt.Errorf("%s is %w: end the write transaction of process %d", d.path, ErrLocked, pid)
		}
	}
	return locked
}

// exec rolls back after an error. The caller holds d.mu.
func (d *DB) exec(query string, args ...any) error {
	defer d.resets.Release()
	_, err := d.conn.ExecContext(context.Background(), query, args...)
	if err != nil {
		_, _ = d.conn.ExecContext(context.Background(), "ROLLBACK")
	}
	return explain(d.path, err)
}

// Pin holds a read transaction until Unpin. After a Mark, that keeps SQLite from reusing the WAL.
func (d *DB) Pin() error {
	d.mu.Lock()
	defer d.mu.Unlock()
	_, err := d.conn.ExecContext(context.Background(), "BEGIN; SELECT count(*) FROM sqlite_schema")
	d.pinned = true
	return explain(d.path, err)
}

// Retain marks the file and keeps SQLite from reusing the WAL until Unpin. While another process has the
// write lock, it leaves out the Mark if the file has that epoch already, and the pin holds without one.
func (d *DB) Retain(database string, epoch uint64) error {
	err := d.markBriefly(database, epoch)
	if errors.Is(err, ErrLocked) {
		if d.pinUnmarked(database, epoch) {
			return nil
		}
		err = d.Mark(database, epoch)
	}
	if err != nil {
		return err
	}
	return d.Pin()
}

func (d *DB) markBriefly(database string, epoch uint64) error {
	d.Unpin()
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.briefly(func() error { return d.mark(database, epoch) })
}

// pinUnmarked reports whether the file has the epoch, and a pin holds its WAL.
func (d *DB) pinUnmarked(database string, epoch uint64) bool {
	if d.Pin() != nil {
		return false
	}
	if m, err := d.Marker(); err != nil || m.Database != database || m.Epoch != epoch || !d.AwaitsCheckpoint() {
		return false
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	d.marked.Database, d.marked.Epoch = database, epoch
	return true
}

// Unpin ends the transaction of Pin, if any.
func (d *DB) Unpin() {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.pinned {
		_, _ = d.conn.ExecContext(context.Background(), "ROLLBACK")
		d.pinned = false
	}
}

func resultCode(err error) int {
	if e, ok := errors.AsType[*sqlite.Error](err); ok {
		return e.Code() & 0xff
	}
	return sqlite3.SQLITE_OK
}

func explain(path string, err error) error {
	if err == nil {
		return nil
	}
	switch resultCode(err) {
	case sqlite3.SQLITE_NOTADB:
		return fmt.Errorf("%s is %w, or is encrypted: check the path", path, ErrNotDatabase)
	case sqlite3.SQLITE_BUSY, sqlite3.SQLITE_LOCKED:
		return fmt.Errorf("%s is %w: end its transaction, and do not use locking_mode=EXCLUSIVE", path, ErrLocked)
	case sqlite3.SQLITE_CORRUPT:
		return fmt.Errorf("%s is %w: move it away and restore it (%w)", path, ErrCorrupt, err)
	case sqlite3.SQLITE_FULL, sqlite3.SQLITE_IOERR:
		return fmt.Errorf("%s: %w: check the disk and its free space", path, err)
	case sqlite3.SQLITE_READONLY, sqlite3.SQLITE_CANTOPEN:
		return fmt.Errorf("%s: %w: run as the user that owns the file and its directory", path, err)
	}
	return fmt.Errorf("%s: %w", path, err)
}
