package fuse_test

import (
	"context"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/testutil/pgtest"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// postgres is a server of the test's own. Its socket and log are not on the disk under test.
type postgres struct {
	*pgtest.Server
	acked atomic.Int64 // rows, by all loads
}

// newPostgres runs initdb in dir, with its flushes.
func newPostgres(t testing.TB, dir string) *postgres {
	t.Helper()
	needRoot(t)
	p := &postgres{Server: pgtest.New(t, pgtest.BinDir(t))}
	p.Data, p.Isolated = filepath.Join(dir, "pg"), true
	p.Init("--encoding=UTF8", "--locale=C")
	return p
}

func (p *postgres) start(settings ...string) {
	p.T.Helper()
	p.Start(append([]string{"lc_messages=C", "autovacuum=off"}, settings...)...)
}

func (p *postgres) connect() (*pgx.Conn, error) {
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	return pgx.Connect(ctx, p.DSN())
}

// load inserts rows from several connections until stop, and returns which ids
// were acknowledged.
func (p *postgres) load(first int64, stop <-chan struct{}) (wait func() []int64) {
	var wg sync.WaitGroup
	var next atomic.Int64
	next.Store(first)
	acked := make([][]int64, 4)
	for w := range acked {
		c, err := p.connect()
		must(p.T, err)
		wg.Go(func() {
			defer func() { _ = c.Close(context.Background()) }()
			ctx, cancel := context.WithCancel(context.Background())
			defer cancel()
			go func() {
				<-stop
				cancel()
			}()
			for {
				id := next.Add(1)
				if _, err := c.Exec(ctx, "insert into acks values ($1)", id); err != nil {
					return
				}
				acked[w] = append(acked[w], id)
				p.acked.Add(1)
			}
		})
	}
	return func() []int64 {
		wg.Wait()
		var all []int64
		for _, a := range acked {
			all = append(all, a...)
		}
		return all
	}
}

// works lets the load go on for a while, and until there is something to lose.
func (p *postgres) works(during time.Duration) {
	p.T.Helper()
	before := p.acked.Load()
	time.Sleep(during) // the load itself, not a wait for something
	waitFor(p.T, "rows to be acknowledged", func() bool { return p.acked.Load() >= before+20 })
}

// lost returns how many of the ids are not in the table.
func (p *postgres) lost(ids []int64) int {
	p.T.Helper()
	c, err := p.connect()
	must(p.T, err)
	defer func() { _ = c.Close(context.Background()) }()
	rows, err := c.Query(context.Background(), "select id from acks")
	must(p.T, err)
	there, err := pgx.CollectRows(rows, pgx.RowTo[int64])
	must(p.T, err)
	set := map[int64]bool{}
	for _, id := range there {
		set[id] = true
	}
	n := 0
	for _, id := range ids {
		if !set[id] {
			n++
		}
	}
	return n
}

// cutUnderLoad writes for a while, cuts the power, brings disk and server back,
// and returns how many rows were acknowledged and how many of them are lost.
func cutUnderLoad(t *testing.T, d *daemon, p *postgres, first int64, during time.Duration) (acked, lost int) {
	t.Helper()
	stop := make(chan struct{})
	wait := p.load(first, stop)
	p.works(during)
	_, err := d.Cut(d.ctx())
	must(t, err)
	p.Kill()
	close(stop)
	ids := wait()
	_, err = d.On(d.ctx())
	must(t, err)
	p.start()
	return len(ids), p.lost(ids)
}

func TestPostgresLosesNothing(t *testing.T) {
	all := []string{"lose-all"}
	if testenv.Long() {
		all = append(all, "random-sectors", "torn-write", "operation-prefix", "posix/lose-all", "posix/random-sectors", "posix/torn-write")
	}
	for _, crash := range all {
		t.Run(crash, func(t *testing.T) {
			profile, policy, ok := strings.Cut(crash, "/")
			if !ok {
				profile, policy = "", crash
			}
			d := prepare(t, "local-nvme", policy)
			d.cfg.Profile = profile
			d.start()
			p := newPostgres(t, d.mnt)
			d.fsync("") // initdb flushes what is in the directory, not the directory's own name
			p.start()
			p.Exec("create table acks (id bigint primary key)")
			for cut := range 3 {
				if cut == 1 {
					p.Exec("checkpoint")
				}
				acked, lost := cutUnderLoad(t, d, p, int64(cut)*1e6, 700*time.Millisecond)
				t.Logf("cut %d: %d rows acknowledged, %d lost", cut, acked, lost)
				if acked < 20 {
					t.Errorf("cut %d: only %d rows were acknowledged", cut, acked)
				}
				if lost != 0 {
					t.Errorf("cut %d: %d of %d acknowledged rows are lost", cut, lost, acked)
				}
			}
		})
	}
}

// TestPostgresOnALyingDisk is the control: the same experiment must show losses.
func TestPostgresOnALyingDisk(t *testing.T) {
	d := mount(t, "local-nvme", "lying")
	p := newPostgres(t, d.mnt)
	p.start()
	p.Exec("create table acks (id bigint primary key)")
	d.sync()
	acked, lost := cutUnderLoad(t, d, p, 0, 700*time.Millisecond)
	t.Logf("%d rows acknowledged, %d lost", acked, lost)
	if acked < 20 || lost == 0 {
		t.Errorf("of %d acknowledged rows %d are lost, want some", acked, lost)
	}
}
