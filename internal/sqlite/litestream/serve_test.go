package litestream

import (
	"context"
	"database/sql"
	"database/sql/driver"
	"errors"
	"log/slog"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"
	"modernc.org/sqlite"

	"github.com/holdfast-db/holdfast/internal/infra/bucket"
	"github.com/holdfast-db/holdfast/internal/sqlite/dbfile"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
)

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// afterCheckpoint is a log handler that runs between Litestream's checkpoint and the commit that follows it.
type afterCheckpoint func()

func (afterCheckpoint) Enabled(context.Context, slog.Level) bool { return true }
func (h afterCheckpoint) WithAttrs([]slog.Attr) slog.Handler     { return h }
func (h afterCheckpoint) WithGroup(string) slog.Handler          { return h }

func (h afterCheckpoint) Handle(_ context.Context, r slog.Record) error {
	if r.Message == "checkpoint" {
		h()
	}
	return nil
}

// server is shared, because the driver cannot forget a connection hook.
var server = sync.OnceValue(newServer)

var lastID atomic.Uint64

// served is a database that the server has open, with an application's connection.
type served struct {
	*database
	t       *testing.T
	id      uint64
	path    string
	app     *sql.DB
	replica *replica.Replica
	verdict *error // of the primary's check
}

func serve(t *testing.T, name string) served {
	dir := t.TempDir()
	s := served{t: t, id: lastID.Add(1), path: filepath.Join(dir, name), verdict: new(error)}
	var err error
	s.replica, err = replica.Open(t.Context(), bucket.Options{URL: "file://" + t.TempDir()})
	check(t, err)
	s.app = sql.OpenDB(unhooked{(&url.URL{Scheme: "file", Path: s.path}).String()})
	t.Cleanup(func() { _ = s.app.Close() })
	s.exec("PRAGMA journal_mode=WAL; CREATE TABLE t (v)")
	s.database, err = openDatabase(Spec{Path: s.path, StateDir: dir, Epoch: 1}, s.replica, time.Hour, func(context.Context) error { return *s.verdict })
	check(t, err)
	s.first.Do(func() {}) // no compaction in the background
	s.db.MinCheckpointPageN = 1
	server().mu.Lock()
	server().databases[s.id] = s.database
	server().mu.Unlock()
	t.Cleanup(func() { check(t, server().Close(s.id, nil)) })
	check(t, s.stage())
	return s
}

// unhooked connects as another process would.
type unhooked struct{ uri string }

func (u unhooked) Driver() driver.Driver                        { return &sqlite.Driver{} }
func (u unhooked) Connect(context.Context) (driver.Conn, error) { return u.Driver().Open(u.uri) }

func (s served) exec(statement string) {
	s.t.Helper()
	_, err := s.app.ExecContext(s.t.Context(), statement)
	check(s.t, err)
}

func (s served) upload() (uint64, error) {
	var reply SyncReply
	err := server().Sync(SyncRequest{ID: s.id, Upload: true}, &reply)
	if reply.Error != "" {
		s.t.Fatal(reply.Error)
	}
	return reply.TXID, err
}

// Each database has its own guard: neither the checkpoint of a neighbour nor its guard counts.
func TestCommitDoesNotResetTheWALDuringAnotherCheckpoint(t *testing.T) {
	const checkpointLock, walSalt = 121, 16
	pair := []served{serve(t, "a.db"), serve(t, "b?%41#.db")}
	var indexes []*os.File
	for _, s := range pair {
		index, err := os.OpenFile(s.path+"-shm", os.O_RDWR, 0)
		check(t, err)
		defer index.Close()
		indexes = append(indexes, index)
	}
	setLock := func(i int, kind int16) {
		check(t, unix.FcntlFlock(indexes[i].Fd(), unix.F_OFD_SETLK, &unix.Flock_t{Type: kind, Start: checkpointLock, Len: 1}))
	}
	for i, s := range pair {
		salt := func() string {
			wal, err := os.ReadFile(s.path + "-wal")
			check(t, err)
			return string(wal[walSalt:][:8])
		}
		for _, checkpointed := range []int{1 - i, i, 1 - i} {
			s.db.SetLogger(slog.New(afterCheckpoint(func() { setLock(checkpointed, unix.F_WRLCK) })))
			s.exec("INSERT INTO t VALUES (1)")
			before := salt()
			check(t, s.stage())
			if reset := salt() != before; reset == (checkpointed == i) {
				t.Errorf("database %d, while another program checkpoints database %d: the WAL was reset: %t", i, checkpointed, reset)
			}
			for j := range pair {
				setLock(j, unix.F_WRLCK) // which the guard must have released
				setLock(j, unix.F_UNLCK)
			}
		}
	}
}

func TestAnyNameIsUploaded(t *testing.T) {
	for _, name := range []string{"plain.db", "what?.db", "a#b", "50%.db", "%41.db", "with space", "\xff.db"} {
		s := serve(t, name)
		s.exec("INSERT INTO t VALUES (1)")
		txid, err := s.upload()
		check(t, err)
		if end, err := s.replica.End(t.Context(), 1); err != nil || txid < 2 || end.TXID != txid {
			t.Errorf("%q: it reports transaction %d, and the bucket ends at %+v: %v", name, txid, end, err)
		}
	}
}

// A later stream of the database may build on the last upload.
func TestCloseUploadsNothingAndSparesTheOthers(t *testing.T) {
	closed, other := serve(t, "a.db"), serve(t, "b.db")
	last, err := closed.upload()
	check(t, err)
	closed.exec("INSERT INTO t VALUES (1)")
	check(t, server().Close(closed.id, nil))
	if _, err := closed.upload(); !errors.Is(err, errClosed) {
		t.Errorf("a closed database answers %v", err)
	}
	if end, err := closed.replica.End(t.Context(), 1); err != nil || end.TXID != last {
		t.Errorf("the bucket ends at %+v, want transaction %d: %v", end, last, err)
	}
	if txid, err := other.upload(); err != nil || txid == 0 {
		t.Errorf("the other database is at transaction %d: %v", txid, err)
	}
}

// atPage is a log handler that runs when a snapshot reads a page.
type atPage func()

func (atPage) Enabled(context.Context, slog.Level) bool { return true }
func (h atPage) WithAttrs([]slog.Attr) slog.Handler     { return h }
func (h atPage) WithGroup(string) slog.Handler          { return h }

func (h atPage) Handle(_ context.Context, r slog.Record) error {
	if strings.HasPrefix(r.Message, "encode page") {
		h()
	}
	return nil
}

func TestSnapshotIsCheckedAfterItsLastPage(t *testing.T) {
	s := serve(t, "a.db")
	_, err := s.upload()
	check(t, err)
	s.db.SetLogger(slog.New(atPage(func() { *s.verdict = dbfile.ErrReplaced })))
	if _, err := s.db.Snapshot(t.Context()); !errors.Is(err, dbfile.ErrReplaced) {
		t.Errorf("the snapshot ends with %v", err)
	}
	if files, err := s.replica.Level(t.Context(), 1, replica.SnapshotLevel, 0); err != nil || len(files) > 0 {
		t.Errorf("the bucket has the snapshots %v: %v", files, err)
	}
}
