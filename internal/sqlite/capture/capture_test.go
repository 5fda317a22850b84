package capture

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/holdfast-db/holdfast/internal/infra/bucket"
	"github.com/holdfast-db/holdfast/internal/sqlite/bypass"
	"github.com/holdfast-db/holdfast/internal/sqlite/commitlog"
	"github.com/holdfast-db/holdfast/internal/sqlite/dbfile"
	"github.com/holdfast-db/holdfast/internal/sqlite/gate"
	"github.com/holdfast-db/holdfast/internal/sqlite/guard"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
	"github.com/holdfast-db/holdfast/internal/sqlite/shipping"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// pair is a real SQLite behind the kernel's gate, streamed to a real commit log. Copies of the file stand for the bucket.
type pair struct {
	*testing.T
	dir, path string
	pageSize  int
	sender    *shipping.Sender
	files     *Files
	receiver  *shipping.Receiver
	gated     chan func()            // runs on the thread behind the gate
	failing   atomic.Bool            // the next commit fails after the standby has it
	restore   atomic.Pointer[func()] // the descriptors after that

	mu      sync.Mutex // while a statement or an upload runs
	uploads []upload
}

type upload struct {
	data  []byte
	wal   dbfile.WALPosition
	pages uint32
}

func (u upload) describe(pageSize int) commitlog.Upload {
	return commitlog.Upload{At: u.wal, Pages: u.pages, Sum: func(number uint32) (uint32, error) {
		return dbfile.PageSum(number, u.data[int(number-1)*pageSize:][:pageSize]), nil
	}}
}

// Begin, Frame, Finish and Undo make an upload a dbfile.Sink.
func (u *upload) Begin(dbfile.Change, dbfile.Origin) {}
func (u *upload) Undo() error                        { return nil }

func (u *upload) Frame(f dbfile.Frame) error {
	number, page := f.Number, f.Page
	end := int(number) * len(page)
	u.data = append(u.data, make([]byte, max(0, end-len(u.data)))...)
	copy(u.data[end-len(page):], page)
	return nil
}

func (u *upload) Finish(c dbfile.Change) error {
	u.wal, u.pages = c.To, c.Pages
	return nil
}

func (p *pair) check(err error) {
	p.Helper()
	if err != nil {
		p.Fatal(err)
	}
}

type noLease struct{}

func (noLease) Renew(time.Duration)   {}
func (noLease) Shorten(time.Duration) {}

// newPair streams one database, or a directory that has it.
func newPair(t *testing.T, pageSize int, directory bool) *pair {
	p := &pair{T: t, dir: testenv.Memory(t), pageSize: pageSize, gated: make(chan func())}
	p.check(os.Mkdir(filepath.Join(p.dir, "storage"), 0o700))
	p.path = filepath.Join(p.dir, "storage", "app.db")
	p.check(p.open(p.path).exec(fmt.Sprintf("PRAGMA page_size=%d; PRAGMA journal_mode=WAL; CREATE TABLE t (id INTEGER PRIMARY KEY, value BLOB)", pageSize)))
	db, err := dbfile.Open(t.Context(), p.path)
	p.check(err)
	bucketTail := dbfile.NewTail(p.path)
	p.check(bucketTail.Open())
	r, err := replica.Open(t.Context(), bucket.Options{URL: "file://" + testenv.Memory(t)})
	p.check(err)
	p.check(r.WriteReport(t.Context(), replica.Report{Node: "b", Key: "key"}))

	config, name := Config{Root: p.path, Bypassed: func(bypass.Commit) {}, Unreplicable: func() error { return nil }, Cover: func(error) {}}, ""
	if directory {
		config.Root, config.Directory, name = filepath.Dir(p.path), true, "app.db"
	}
	config.Members = func() []string { return []string{name} }
	config.Active, config.Adopt = config.Members, func(string) {}
	config.Member = func(n string) *dbfile.DB { return map[string]*dbfile.DB{name: db}[n] }
	files := New(config)
	p.files = files
	p.sender = shipping.NewSender(shipping.Config{
		Replica: r, Clock: guard.Clock, Log: slog.New(slog.NewTextHandler(t.Output(), nil)), Instance: "a", Lease: noLease{}, Changed: func() {},
		RequireNoClaim: func(context.Context) error { return nil },
		Accept:         func(context.Context) error { return nil },
		Secure:         func(context.Context) (replica.Position, error) { return p.upload(bucketTail) },
	})
	p.sender.Start(files)
	p.receiver = shipping.NewReceiver(filepath.Join(p.dir, "commits"), guard.Clock)
	p.receiver.Peer = shipping.Peer{
		Node: "b", Rank: func() shipping.Rank { return shipping.TakesOver }, Primary: func() *replica.Link { return &replica.Link{} },
		Dial: func(context.Context, *replica.Link) (net.Conn, error) {
			near, far := net.Pipe()
			go func() {
				p.sender.Serve(far, "key")
				_ = far.Close()
			}()
			return near, nil
		},
	}
	p.receiver.Start(t.Context())
	p.check(startGate(p.gated, p.admit))
	t.Cleanup(func() {
		close(p.gated)
		p.receiver.Close()
		p.sender.Close()
		db.Close()
		files.Close()
		bucketTail.Close()
	})
	p.awaitCurrent()
	return p
}

// startGate runs each job on a thread behind a gate, until the channel is closed.
func startGate(jobs <-chan func(), admit gate.Admit) error {
	started := make(chan error, 2)
	go func() {
		started <- gate.Start(func(g *gate.Gate) {
			defer g.Listener.Close()
			started <- nil
			go g.Serve(admit)
			for work := range jobs {
				work()
			}
		})
	}()
	return <-started
}

// admit makes a commit fail on demand, by replacing the descriptors of the WAL with one that only reads.
func (p *pair) admit(w gate.Write) bool {
	before := p.files.Gated()
	session, ok := p.sender.AwaitLease()
	ok = ok && session.Redeem(p.files.Record(session, w))
	if p.files.Gated() == before || !p.failing.Swap(false) {
		return ok
	}
	readOnly, _ := unix.Open(p.path+"-wal", unix.O_RDONLY, 0)
	saved := map[int]int{}
	for fd := range 256 {
		flags, _ := unix.FcntlInt(uintptr(fd), unix.F_GETFL, 0)
		if target, _ := os.Readlink(fmt.Sprint("/proc/self/fd/", fd)); target == p.path+"-wal" && flags&unix.O_ACCMODE == unix.O_RDWR {
			saved[fd], _ = unix.FcntlInt(uintptr(fd), unix.F_DUPFD, 256)
			_ = unix.Dup3(readOnly, fd, 0)
		}
	}
	restore := func() {
		for fd, original := range saved {
			_ = unix.Dup3(original, fd, 0)
			_ = unix.Close(original)
		}
		_ = unix.Close(readOnly)
	}
	p.restore.Store(&restore)
	return ok
}

func (p *pair) awaitCurrent() {
	p.Helper()
	ctx, cancel := context.WithTimeout(p.Context(), time.Minute)
	defer cancel()
	p.check(wait.Until(ctx, time.Millisecond, p.sender.HasCurrentStandby))
}

func (p *pair) upload(tail *dbfile.Tail) (replica.Position, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	var u upload
	if err := tail.SendWhole(&u); err != nil {
		return replica.Position{}, err
	}
	if u.wal.Frames == 0 { // Litestream commits after a checkpoint, so it never uploads an empty WAL
		return replica.Position{}, dbfile.ErrNoCommit
	}
	p.uploads = append(p.uploads, u)
	return replica.Position{Epoch: 1, TXID: uint64(len(p.uploads))}, nil
}

type connection struct {
	*sql.DB
	p *pair
}

func (p *pair) open(path string) connection {
	db, err := sql.Open("sqlite", "file:"+path+"?_pragma=busy_timeout(10000)&_pragma=cache_size(10)&_pragma=synchronous(off)")
	p.check(err)
	db.SetMaxOpenConns(1)
	p.Cleanup(func() { _ = db.Close() })
	return connection{db, p}
}

func (c connection) exec(query string) error {
	c.p.mu.Lock()
	defer c.p.mu.Unlock()
	_, err := c.ExecContext(context.Background(), query)
	return err
}

func (c connection) execGated(query string) error {
	result := make(chan error)
	c.p.gated <- func() { result <- c.exec(query) }
	return <-result
}

func (c connection) digest() (digest string) {
	c.p.Helper()
	c.p.check(c.QueryRowContext(c.p.Context(), `SELECT (SELECT * FROM pragma_integrity_check) || count(*) || ' ' ||
		coalesce(group_concat(id || hex(substr(value, 1, 4)) || length(value)), '') FROM t`).Scan(&digest))
	return digest
}

// failOver returns the digest of the database that a standby would have, if the bucket ended with one of its uploads.
func (p *pair) failOver(name string, random *rand.Rand) string {
	p.Helper()
	p.mu.Lock()
	defer p.mu.Unlock()
	log, err := commitlog.Open(p.receiver.Dir, p.receiver.State().Log)
	for try := 0; try < 10 && errors.Is(err, os.ErrNotExist); try++ { // unlike in a failover, the receiver still removes segments
		log, err = commitlog.Open(p.receiver.Dir, p.receiver.State().Log)
	}
	p.check(err)
	defer log.Close()
	var all map[string]commitlog.Changes
	at := replica.Position{Epoch: 1, TXID: uint64(random.IntN(len(p.uploads)))}
	for all == nil { // the log refuses those before its first mark
		at.TXID++
		all, _ = log.After(at)
	}
	base := p.uploads[at.TXID-1]
	checker, err := log.Check()
	p.check(err)
	p.check(checker.Compare(at, map[string]commitlog.Upload{"": base.describe(p.pageSize)}))
	if name == "new.db" {
		base = upload{}
	}
	path := filepath.Join(p.dir, "standby.db")
	p.check(os.WriteFile(path, base.data, 0o600))
	file, err := os.OpenFile(path, os.O_WRONLY, 0)
	p.check(err)
	defer file.Close()
	if changes := all[name]; len(changes) > 0 {
		changes, err = changes.Missing(base.wal)
		p.check(err)
		p.check(changes.Apply(dbfile.NewFile{File: file}))
	}
	standby := p.open(path + "?immutable=1&")
	defer func() { _ = standby.Close() }()
	return standby.digest()
}

func insert(rows, size int) string {
	return fmt.Sprintf("INSERT INTO t (value) WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < %d) SELECT randomblob(%d) FROM n;", rows, size)
}

// statement draws one. The small cache makes the large ones overwrite their own frames.
func statement(random *rand.Rand) string {
	large := insert(40, 3000) + "UPDATE t SET value = randomblob(length(value)) WHERE id % 3 = 0;"
	all := []string{
		insert(1, 20), insert(1, 20), insert(1, 20), insert(3, 5000),
		"BEGIN;" + large + "COMMIT",
		"BEGIN;" + large + "ROLLBACK",
		"BEGIN;" + insert(1, 10) + "SAVEPOINT s;" + large + "ROLLBACK TO s;" + insert(1, 10) + "COMMIT",
		"DELETE FROM t WHERE id % 4 > 0", "VACUUM",
		insert(1, 10) + "PRAGMA wal_checkpoint(PASSIVE);" + insert(20, 3000),
		insert(1, 10) + "PRAGMA wal_checkpoint(TRUNCATE);" + insert(1, 10),
		"PRAGMA wal_checkpoint(RESTART)", "PRAGMA journal_size_limit = 0", "PRAGMA wal_autocheckpoint = 20",
	}
	return all[random.IntN(len(all))]
}

// Whatever SQLite does, the standby has each commit when it returns, and an ordinary application never ends the session.
func TestStandbyHasEachCommitWhenItReturns(t *testing.T) {
	first := testenv.FirstSeed(t, 0)
	for seed := first; seed < first+testenv.Rounds[uint64](6, 300); seed++ {
		t.Run(fmt.Sprint("seed-", seed), func(t *testing.T) {
			random := rand.New(rand.NewPCG(seed, 113))
			p := newPair(t, []int{4096, 512, 65536}[seed%3], false)
			application, cron, bucketTail := p.open(p.path), p.open(p.path), dbfile.NewTail(p.path)
			p.check(bucketTail.Open())
			withCron, session := seed/3%2 == 1, p.receiver.State().Log
			for range 80 {
				query := statement(random)
				switch n := random.IntN(12); {
				case n == 0:
					_, _ = p.upload(bucketTail)
					continue
				case n == 1:
					p.failing.Store(true)
					if application.execGated(insert(2, 100)) == nil {
						p.failing.Store(false) // the standby was given up
						break
					}
					(*p.restore.Load())()
					if random.IntN(2) == 0 {
						p.check(application.execGated(insert(1, 10)))
					} else {
						p.sender.Confirm(t.Context())
					}
				case n < 5 && withCron:
					p.check(cron.exec(query))
					p.check(application.execGated(insert(1, 10)))
				default:
					p.check(application.execGated(query))
				}
				if log := p.receiver.State().Log; log != session || !p.sender.HasCurrentStandby() {
					if !withCron {
						t.Fatalf("the session has ended at %s", query)
					}
					p.check(application.execGated(insert(1, 10)))
					p.awaitCurrent()
					session = p.receiver.State().Log
				}
				if got, want := p.failOver("", random), application.digest(); got != want {
					t.Fatalf("after %s\nthe standby has %.200s\nthe primary has %.200s", query, got, want)
				}
			}
		})
	}
}

func TestNewDatabaseIsStreamedFromItsFirstCommit(t *testing.T) {
	p, random := newPair(t, 4096, true), rand.New(rand.NewPCG(1, 1))
	session := p.receiver.State().Log
	for _, query := range []string{"PRAGMA journal_mode=WAL; CREATE TABLE t (id INTEGER PRIMARY KEY, value BLOB)", insert(30, 3000), insert(1, 1)} {
		db := p.open(filepath.Join(filepath.Dir(p.path), "new.db"))
		p.check(db.execGated(query))
		if got, want := p.failOver("new.db", random), db.digest(); got != want || p.receiver.State().Log != session {
			t.Fatalf("after %s, the standby has %.200s, and the primary %.200s", query, got, want)
		}
		p.gated <- func() { _ = db.Close() } // which deletes the WAL
	}
}

func TestCommitWithARollbackJournalEndsTheSessionFirst(t *testing.T) {
	p := newPair(t, 4096, true)
	for name, ends := range map[string]bool{"scratch.tmp": false, "../outside.db": false, "new.db": true} {
		p.awaitCurrent()
		db := p.open(filepath.Join(filepath.Dir(p.path), name))
		var ended bool
		done := make(chan error)
		p.gated <- func() {
			p.mu.Lock() // no other session can become current meanwhile
			defer p.mu.Unlock()
			_, err := db.ExecContext(context.Background(), "CREATE TABLE t (x)")
			ended = !p.sender.HasCurrentStandby()
			done <- err
		}
		p.check(<-done)
		if ended != ends {
			t.Errorf("%s: the session has ended: %t", name, ended)
		}
	}
}
