package sqlite

import (
	"cmp"
	"context"
	"database/sql"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing/synctest"
	"time"

	"github.com/holdfast-db/holdfast/internal/infra/bucket"
	"github.com/holdfast-db/holdfast/internal/sqlite/child"
	"github.com/holdfast-db/holdfast/internal/sqlite/gate"
	"github.com/holdfast-db/holdfast/internal/sqlite/host"
	"github.com/holdfast-db/holdfast/internal/sqlite/layout"
	"github.com/holdfast-db/holdfast/internal/sqlite/localfile"
	"github.com/holdfast-db/holdfast/internal/sqlite/primary"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
	"github.com/holdfast-db/holdfast/internal/sqlite/replicator"
	"github.com/holdfast-db/holdfast/internal/sqlite/shipping"
	"github.com/holdfast-db/holdfast/internal/sqlite/statedir"
	"github.com/holdfast-db/holdfast/internal/sys/fileops"
)

// In a world with directories, each host has real SQLite files, and runs the shipped code for the catalog,
// the members and their copies. Only Litestream and the application are replaced.

// uploadEvery is the number of rows of which one refers to a file.
const uploadEvery = 5

// row is an acknowledged commit to one database of a directory.
type row struct {
	file      string
	at        time.Time
	run       *child.Lease // of its application
	confirmed time.Time    // when its primary first counted it as replicated
	unsynced  bool         // a power cut took it from its disk
	deleted   bool         // with its database
	upload    string       // the file that was closed before its commit, if any
	promise
}

// realDisk is the shipped host.LocalDisk on a disk that can be full.
type realDisk struct {
	host.LocalDisk
	b *boot
}

func (d realDisk) Writable() error                     { return simDisk{d.b}.Writable() }
func (d realDisk) CheckPrograms(context.Context) error { return nil } // there are none

func (d realDisk) FlushWALs() error { return simDisk{d.b}.FlushWALs() }

// realSource is the shipped source. Its flush keeps saveDisk from losing a commit.
type realSource struct {
	shipping.Source
	b *boot
}

func (s realSource) Flush() error { return simDisk{s.b}.FlushWALs() }

func (w realWriter) Capture() shipping.Source { return realSource{w.Writer.Capture(), w.b} }

// pass stands for a write that the kernel holds at the gate. A simulated commit passes it afterwards, because a lock would stop the clock.
func (w realWriter) pass(path string, offset int64, data []byte) bool {
	id, _ := gate.IdentifyFile(path) // a new file has none yet
	return w.p.Admit(gate.Write{File: id, Path: path, Offset: offset, Data: data})
}

func (d realDisk) OpenWriter(ctx context.Context, p *primary.Primary, c replicator.Config) (primary.Writer, error) {
	c.Litestream = &simLitestream{replica: c.Host.Replica}
	w, err := primary.OpenLocalWriter(ctx, p, c)
	if err != nil {
		return nil, err
	}
	return realWriter{w, p, c.Host, d.b}, nil
}

// realWriter is the shipped writer with the simulator's application.
type realWriter struct {
	primary.Writer
	p    *primary.Primary
	host *host.Host
	b    *boot
}

func (w realWriter) Start(auditPeriod time.Duration) (func() error, error) {
	w.b.do(func() { w.b.primary, w.b.writer = w.p, w })
	return w.Writer.Start(auditPeriod)
}

// useDirectory gives n the host's files.
func (b *boot) useDirectory(n *node) (err error) {
	n.host.Owner, n.host.Retention = localfile.NewOwner(layout.CatalogOf(b.root), bucket.Options{}, n.host.Replica, n.host.Log), time.Hour
	n.host.FilePoll = 100 * time.Millisecond
	n.host.MayOffload, n.host.AfterStep = func() bool { return false }, b.afterStep
	n.host.ReportStray = func(path string) { b.change(func() { b.violate("%s takes %s for modified", b.name, path) }) }
	n.host.Disk = realDisk{host.LocalDisk{Host: n.host}, b}
	n.host.Directory.Create()
	if n.host.Dir, err = statedir.Lock(n.host.Path); err == nil {
		n.host.Dir.Owner.Host = b.name
	}
	return err
}

// writeRowOutside is writeOutside for a directory. It never waits for a lock, because that would stop the simulated clock.
func (b *boot) writeRowOutside() {
	var id int
	var running bool
	b.change(func() { id, running = len(b.rows), b.booted })
	if !running {
		return
	}
	db, _ := sql.Open("sqlite", "file:"+filepath.Join(b.root, "app.db")+"?mode=rw&_pragma=wal_autocheckpoint(0)&_pragma=synchronous(off)")
	_, err := db.ExecContext(context.Background(), "INSERT INTO t VALUES (?)", id)
	_ = db.Close()
	b.do(func() {
		if err == nil {
			b.rows = append(b.rows, &row{file: "app.db", at: time.Now()})
			b.outside++
			b.lastCommit = walGrowth{}
		} else if strings.Contains(err.Error(), "readonly database") {
			b.refused++
		}
	})
}

// Spawn requires every row that an earlier primary has counted as replicated.
func (w realWriter) Spawn() (*child.Process, error) {
	b, present := w.b, rowsIn(w.b.root, false)
	b.change(func() {
		for id, r := range b.rows {
			if contents, _ := os.ReadFile(filepath.Join(b.root, r.upload)); r.upload != "" && present[id] && string(contents) != r.upload {
				b.violate("%s starts with row %d of %s, but without its file", b.name, id, r.file)
				break
			}
			if !r.confirmed.IsZero() && !r.deleted && !present[id] {
				b.violate("%s starts in epoch %d without row %d of %s, committed after %s and replicated after %s", b.name, w.p.Epoch().Number, id, r.file, r.at.Sub(b.began), r.confirmed.Sub(b.began))
				break
			}
			if r.isOwed(r.unsynced) && !r.deleted && !present[id] {
				b.violate("%s starts without the acknowledged commit %d of %s (%+v)", b.name, id, r.file, r.promise)
				break
			}
		}
	})
	return b.startApplication(w.p, w.transact)
}

// transact commits a row to one of the databases, which it creates if need be.
func (w realWriter) transact(start int) {
	b := w.b
	var through time.Time
	var id int
	var name string
	if h := w.host.CurrentHealth(); h.Role == replica.RolePrimary && h.Ready {
		through = time.Now().Add(-replica.Seconds(h.Lag) - 100*time.Millisecond) // the lag knows of a commit only after a sample
	}
	b.do(func() {
		for _, r := range b.rows {
			if r.confirmed.IsZero() && r.run == w.p.Lease && r.at.Before(through) {
				r.confirmed = time.Now()
			}
		}
		name = b.databases[b.random.IntN(len(b.databases))]
	})
	path := filepath.Join(b.root, name)
	inWALMode := fileops.MayExist(path + "-wal")
	if !inWALMode && !w.pass(path, 0, append([]byte("SQLite format 3\x00"), make([]byte, simPageSize-16)...)) {
		return
	}
	runs := func() bool { return b.started == start && b.writing() && b.powered.Err() == nil }
	var running bool
	b.do(func() { id, running = len(b.rows), runs() && slices.Contains(b.databases, name) })
	if !running {
		return
	}
	var upload string
	if id%uploadEvery == 0 {
		upload = fmt.Sprint("upload-", id)
		_ = os.WriteFile(filepath.Join(b.root, upload), []byte(upload), 0o644) // the next start would miss it
	}
	before := layout.FileSize(path + "-wal")
	statements := "CREATE TABLE IF NOT EXISTS t (id INTEGER PRIMARY KEY); INSERT INTO t VALUES (?);"
	if name == "app.db" { // large enough for a base
		statements += fmt.Sprintf("CREATE TABLE IF NOT EXISTS ballast AS SELECT zeroblob(%d);", 1<<20)
	}
	err := query(path, func(db *sql.DB) error {
		_, err := db.ExecContext(context.Background(), "BEGIN IMMEDIATE;"+statements+"COMMIT", id)
		return err
	})
	b.do(func() {
		if err != nil {
			b.violate("a commit to %s on %s failed: %v", name, b.name, err)
			return
		}
		b.rows = append(b.rows, &row{file: name, at: time.Now(), run: w.p.Lease, upload: upload})
		b.lastCommit = walGrowth{b.rows[id], before, layout.FileSize(path + "-wal")}
	})
	if err == nil && (!fileops.MayExist(path+"-wal") || w.pass(path+"-wal", 1, nil)) && w.p.Confirm(b.powered) {
		b.do(func() {
			if runs() {
				b.acknowledge(&b.rows[id].promise)
			}
		})
		b.syncAfter(func() { b.rows[id].confirmed = cmp.Or(b.rows[id].confirmed, time.Now()) })
	}
}

// walGrowth is what a commit added to its WAL file.
type walGrowth struct {
	row           *row
	before, after int64
}

func query(path string, use func(*sql.DB) error) error {
	db, err := sql.Open("sqlite", "file:"+path+"?_pragma=busy_timeout(5000)&_pragma=wal_autocheckpoint(0)&_pragma=synchronous(off)")
	if err != nil {
		return err
	}
	return errors.Join(use(db), db.Close())
}

// rowsIn returns the rows in a directory's databases, and optionally those in its kept files. It reads copies, because a host may have locked them.
func rowsIn(root string, kept bool) map[int]bool {
	present := map[int]bool{}
	scratch, _ := os.MkdirTemp(filepath.Dir(root), "read")
	defer func() { _ = os.RemoveAll(scratch) }()
	entries, _ := os.ReadDir(root)
	entries = slices.DeleteFunc(entries, func(e os.DirEntry) bool {
		return e.IsDir() || strings.HasPrefix(e.Name(), "upload-") || strings.HasSuffix(e.Name(), "-shm") || !kept && layout.KeptName.MatchString(e.Name())
	})
	for _, e := range entries {
		data, _ := os.ReadFile(filepath.Join(root, e.Name()))
		_ = os.WriteFile(filepath.Join(scratch, e.Name()), data, 0o600)
	}
	for _, e := range entries {
		if path := filepath.Join(scratch, e.Name()); layout.IsDatabase(path) {
			_ = query(path, func(db *sql.DB) error { // a database without the table has no rows
				var ids string
				err := db.QueryRowContext(context.Background(), "SELECT group_concat(id, ' ') FROM t").Scan(&ids)
				for field := range strings.FieldsSeq(ids) {
					id, _ := strconv.Atoi(field)
					present[id] = true
				}
				return err
			})
		}
	}
	return present
}

// saveDisk returns a copy of the directory as a power cut leaves it, which may lack the last commit.
func (b *boot) saveDisk() string {
	synctest.Wait()
	image := fmt.Sprint(b.root, "+")
	if err := os.CopyFS(image, os.DirFS(b.root)); err != nil && fileops.MayExist(b.root) {
		panic(err)
	}
	b.do(func() {
		if last := b.lastCommit; last.row != nil && last.before > 0 && b.random.IntN(2) == 0 {
			if wal := filepath.Join(image, last.row.file+"-wal"); last.after > last.before && layout.FileSize(wal) == last.after {
				last.row.unsynced = os.Truncate(wal, last.before) == nil
			}
		}
	})
	return image
}

// changeDatabases has the application create a database, or delete its newest one if it runs on h. The next fault follows soon.
func (w *world) changeDatabases(h *simHost) {
	synctest.Wait()
	w.do(func() {
		switch last := len(w.databases) - 1; {
		case last < 3 && w.random.IntN(2) == 0:
			w.created++
			w.databases = append(w.databases, fmt.Sprintf("tenant%d.db", w.created))
		case last > 1 && h.boot.writing():
			name := w.databases[last]
			w.databases = w.databases[:last]
			for _, r := range w.rows {
				r.deleted = r.deleted || r.file == name
			}
			_ = localfile.RemoveDatabase(filepath.Join(h.boot.root, name))
		}
	})
	time.Sleep(w.upTo(4 * time.Second))
}

// checkRows is checkCommits for directories. The caller holds w.mu.
func (w *world) checkRows() {
	kept := map[int]bool{}
	primary := rowsIn(w.starts[len(w.starts)-1].host.boot.root, false)
	for _, h := range w.hosts {
		maps.Copy(kept, rowsIn(h.boot.root, true))
		if h.boot.powered.Err() != nil || h.network != healthy {
			continue
		}
		own := rowsIn(h.boot.root, false)
		for id, r := range w.rows {
			if own[id] != primary[id] && time.Since(r.at) > 10*time.Second {
				w.violate("%s and the primary differ in row %d of %s", h.name, id, r.file)
				break
			}
		}
	}
	for id, r := range w.rows {
		if !kept[id] && !r.unsynced && !r.deleted {
			w.violate("row %d of %s is in no file", id, r.file)
			break
		}
	}
}

// lostRows counts the acknowledged rows that a host lacks. The caller holds w.mu.
func (w *world) lostRows(h *simHost) (n int) {
	if w.scratch == "" {
		return 0
	}
	present := rowsIn(h.boot.root, false)
	for id, r := range w.rows {
		if !present[id] && !r.deleted {
			n++
		}
	}
	return n
}
