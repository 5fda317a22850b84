package rebuild_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"sync/atomic"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/archive/basebackup"
	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/cluster/change"
	"github.com/holdfast-db/holdfast/internal/node/instance/datadir"
	"github.com/holdfast-db/holdfast/internal/node/instance/diskspace"
	"github.com/holdfast-db/holdfast/internal/node/instance/instancetest"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgname"
	"github.com/holdfast-db/holdfast/internal/postgres/wal"
	"github.com/holdfast-db/holdfast/internal/sys/fileops"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// repairs are peers whose agents reach each other through pipes.
type repairs struct {
	*instancetest.Peers
	epoch     cluster.Epoch
	traffic   atomic.Int64
	redundant bool
	// cut, if set, sees each read of a request that is no probe, and of its response. An error ends the connection.
	cut func(response bool, offset int, err error) error
}

type tap struct {
	io.Reader
	offset int
	saw    func(n, offset int, err error) error
}

func (t *tap) Read(p []byte) (int, error) {
	n, err := t.Reader.Read(p[:min(len(p), 512)])
	if cut := t.saw(n, t.offset, err); cut != nil {
		return 0, cut
	}
	t.offset += n
	return n, err
}

func newRepairs(t *testing.T, names ...cluster.NodeID) *repairs {
	r := &repairs{Peers: instancetest.NewPeers(t, names...), epoch: 1, redundant: true}
	for _, i := range r.All {
		i.Rebuilder.Agent().Copies, i.Rebuilder.Agent().Repair = r.copies, r.exchange
	}
	return r
}

// copies names a further synchronous standby while r.redundant is set.
func (r *repairs) copies() (c change.Copies) {
	if r.redundant {
		c.Sound = []cluster.Member{{Node: "other", Incarnation: 1}}
		c.State.S = c.Sound
	}
	return c
}

func (r *repairs) exchange(ctx context.Context, of cluster.NodeID, request io.Reader) (io.ReadCloser, error) {
	_, isProbe := request.(*bytes.Reader)
	watch := func(in io.Reader, response bool) io.Reader {
		return &tap{Reader: in, saw: func(n, offset int, err error) error {
			r.traffic.Add(int64(n))
			if r.cut == nil || isProbe {
				return nil
			}
			return r.cut(response, offset, err)
		}}
	}
	body, err := io.ReadAll(watch(request, false))
	if err != nil {
		return nil, err
	}
	out, w := io.Pipe()
	go func() { _, _ = r.All[of].ServeRepair(ctx, bytes.NewReader(body), w), w.Close() }()
	return struct {
		io.Reader
		io.Closer
	}{watch(out, true), out}, nil
}

const repairRowsSQL = `SELECT concat_ws(' ', (SELECT sum(hashtext(x::text)) FROM public.big x), (SELECT sum(hashtext(x::text)) FROM public.there x),
	(SELECT count(*) || '/' || coalesce(sum(id), 0) FROM public.t))`

// fill gives a the tables of repairRowsSQL and an unlogged one.
func (r *repairs) fill() {
	space := filepath.Join(filepath.Dir(r.All["a"].Cfg.DataDir), "space")
	r.check(r.All["a"].Env.MakeDir(space, 0o700))
	r.Exec("a", "CREATE TABLESPACE space LOCATION '"+space+"'")
	r.Exec("a", `CREATE EXTENSION amcheck SCHEMA public; CREATE TABLE public.there TABLESPACE space AS SELECT n, md5(n::text) FROM generate_series(1, 40000) n;
		CREATE UNLOGGED TABLE public.scratch (n int PRIMARY KEY); INSERT INTO public.scratch VALUES (1);
		CREATE TABLE public.big (n int PRIMARY KEY, v text) WITH (autovacuum_enabled = off)`)
}

func (r *repairs) grow(rows int) {
	r.Exec("a", fmt.Sprintf("INSERT INTO public.big SELECT n, encode(sha512(n::text::bytea), 'base64') FROM generate_series(1, %d) n", rows))
	r.Exec("a", "CHECKPOINT") // without a new one, a standby that stops does not write its pages
}

func (r *repairs) check(err error) {
	r.T.Helper()
	if err != nil {
		r.T.Fatal(err)
	}
}

func (r *repairs) catchUp(name, primary cluster.NodeID) {
	r.T.Helper()
	r.epoch++
	r.Follow(name, primary, r.epoch)
	r.Exec(primary, "INSERT INTO public.t (v) VALUES ('flushes the WAL')")
	end := r.Query(primary, "SELECT pg_current_wal_flush_lsn()::text")
	r.Until(func() error {
		if r.Query(name, "SELECT (pg_last_wal_replay_lsn() >= '"+end+"')::text") != "true" {
			return instancetest.ErrNotYet
		}
		return nil
	})
}

// prove promotes a rebuilt standby, compares its rows and runs pg_amcheck. It then writes there, so
// that the next repair starts from a diverged timeline and a filled unlogged table.
func (r *repairs) prove(name, primary cluster.NodeID) {
	r.T.Helper()
	i := r.All[name]
	if left, _ := filepath.Glob(i.Cfg.DataDir + ".holdfast-*"); len(left) > 1 { // the tablespace
		r.T.Errorf("%v are left", left)
	}
	r.catchUp(name, primary)
	seen, _ := r.Recruit(name)
	r.Do(name, func(id uint64) cluster.Effect {
		return cluster.Promote{ID: id, Timeline: cluster.Timeline(r.epoch), Fork: seen.End}
	})
	r.Do(name, func(id uint64) cluster.Effect { return cluster.SetSSN{ID: id, SSN: cluster.SSN{}} })
	if got, want := r.Query(name, repairRowsSQL), r.Query(primary, repairRowsSQL); got != want {
		r.T.Errorf("%s has the rows %s, and %s has %s", name, got, primary, want)
	}
	if n := r.Query(name, "SELECT count(*)::text FROM public.scratch"); n != "0" {
		r.T.Errorf("the unlogged table has %s rows", n)
	}
	if i.Env.Major < 14 { // which added pg_amcheck
		r.Exec(name, "SELECT public.bt_index_parent_check(indexrelid, true) FROM pg_index")
	} else if out, err := exec.Command(filepath.Join(i.Cfg.BinDir, "pg_amcheck"), "-h", i.Cfg.RunDir, "-p", strconv.Itoa(i.Cfg.Port), "-U", pgname.RoleAgent,
		"--heapallindexed", "postgres").CombinedOutput(); err != nil {
		r.T.Errorf("pg_amcheck: %v: %s", err, out)
	}
	r.Exec(name, "INSERT INTO public.scratch VALUES (2); DELETE FROM public.big WHERE n < 50; UPDATE public.there SET md5 = '' WHERE n = 7")
}

func (r *repairs) stop(name cluster.NodeID) {
	r.Do(name, func(id uint64) cluster.Effect { return cluster.StopPostgres{ID: id} })
}

// repair rebuilds a node, and checks that less than a tenth of the database was sent.
func (r *repairs) repair(name, from cluster.NodeID) {
	r.T.Helper()
	r.traffic.Store(0)
	r.Clone(name, from)
	size, _ := strconv.ParseInt(r.Query(from, "SELECT sum(pg_database_size(oid))::text FROM pg_database"), 10, 64)
	if sent := r.traffic.Load(); sent == 0 || sent > size/10 {
		r.T.Errorf("the repair sent %d bytes of %d", sent, size)
	}
}

// damage gives a stopped node every kind of wrong file. Where the size stays, so does the time.
func (r *repairs) damage(name cluster.NodeID) {
	dir := r.All[name].Cfg.DataDir
	path := func(relation string) string {
		return filepath.Join(dir, r.Query("a", "SELECT pg_relation_filepath('"+relation+"')"))
	}
	big, there := path("public.big"), path("public.there")
	info, err := os.Stat(big)
	r.check(err)
	heap, err := os.ReadFile(big)
	other, otherErr := os.ReadFile(there)
	r.check(errors.Join(err, otherErr))
	const page = 8192
	copy(heap[3*page:4*page], other[3*page:]) // a foreign block, with a valid checksum
	clear(heap[4*page : 5*page])
	heap[6*page-20] ^= 1
	row := 6*page + (int(heap[6*page+24]) | int(heap[6*page+25]&0x7f)<<8)
	heap[row+21] = heap[row+21]&^1 | 2 // a hint bit says that its transaction aborted
	r.check(errors.Join(os.WriteFile(big, append(heap, other[:page+100]...), 0), os.WriteFile(path("public.big_pkey"), other[:5*page], 0),
		os.Truncate(there, 9*page+7), os.Remove(path("pg_proc")), os.Chtimes(big, time.Time{}, info.ModTime()),
		r.All[name].Env.WriteDurable(big+".1", other[:page]), r.All[name].Env.MakeDir(filepath.Join(dir, "base", "999"), 0o700)))
}

func (r *repairs) inode(name cluster.NodeID) os.FileInfo {
	f, err := os.Open(filepath.Join(r.All[name].Cfg.DataDir, r.Query("a", "SELECT pg_relation_filepath('public.big')")))
	r.check(err)
	r.T.Cleanup(func() { _ = f.Close() }) // so that no other file gets its number
	info, err := f.Stat()
	r.check(err)
	return info
}

// wantUnusable checks that neither the agent nor pg_ctl starts what a repair left.
func (r *repairs) wantUnusable(name cluster.NodeID) {
	r.T.Helper()
	i := r.All[name]
	if d, _ := r.Try(name, func(id uint64) cluster.Effect { return cluster.StartPrimary{ID: id} }); d.OK {
		r.T.Fatal("the agent started the directory")
	}
	for _, dir := range []string{i.Cfg.DataDir, i.Staging.NewDir()} {
		if _, err := i.Env.Output(i.Env.Command(r.T.Context(), "pg_ctl", "start", "-D", dir)); err == nil || fileops.Exists(dir+"/PG_VERSION") || fileops.Exists(dir+"/global/pg_control") {
			r.T.Fatalf("pg_ctl start in %s: %v", dir, err)
		}
	}
}

var errCut = errors.New("the connection was cut")

func (r *repairs) failToRepair(name, from cluster.NodeID, cut func(response bool, offset int, err error) error) {
	r.T.Helper()
	r.cut = cut
	if d, _ := r.Try(name, func(id uint64) cluster.Effect { return cluster.Reclone{ID: id, Upstream: r.Member(from)} }); d.OK {
		r.T.Fatal("the repair was not interrupted")
	}
	r.cut = nil
}

func cutAt(inResponse bool, at int) func(bool, int, error) error {
	return func(response bool, offset int, _ error) error {
		if response == inResponse && offset >= at {
			return errCut
		}
		return nil
	}
}

// cancelClone stops a clone once reached holds. It reports false if the clone ended first.
func (r *repairs) cancelClone(name, from cluster.NodeID, reached func() bool) bool {
	ctx, cancel := context.WithCancel(r.T.Context())
	defer cancel()
	go func() {
		for ctx.Err() == nil && !reached() {
			time.Sleep(200 * time.Microsecond)
		}
		cancel()
	}()
	return r.All[name].Rebuilder.Reclone(ctx, cluster.Reclone{Upstream: r.Member(from)}) != nil
}

func TestRepair(t *testing.T) {
	t.Parallel()
	r := newRepairs(t, "a", "b")
	r.Begin("a")
	r.fill()
	b := r.All["b"]
	r.Clone("b", "a")
	r.catchUp("b", "a")
	r.grow(100000)
	r.catchUp("b", "a")
	r.Query("a", repairRowsSQL)
	r.stop("b")
	r.damage("b")
	before, was := r.inode("b"), b.Incarnation()
	for _, cut := range []func(bool, int, error) error{cutAt(false, 0), cutAt(false, 30000), cutAt(true, 0), cutAt(true, 150000)} {
		r.failToRepair("b", "a", cut)
		r.wantUnusable("b")
	}
	stop := r.Load("a")
	r.Clone("b", "a")
	stop()
	if !os.SameFile(before, r.inode("b")) || b.Incarnation() == was {
		t.Error("want the same files under a new incarnation")
	}
	r.prove("b", "a")

	// The only other copy stays whole until its replacement is complete, and its WAL is saved.
	r.redundant, was = false, b.Incarnation()
	r.failToRepair("b", "a", cutAt(true, 1000))
	if datadir.IncarnationIn(b.Cfg.DataDir) != was || !os.SameFile(before, r.inode("b")) || fileops.Exists(b.Staging.NewDir()) {
		t.Fatal("want the old directory alone")
	}
	r.repair("b", "a")
	if notes, _ := filepath.Glob(filepath.Join(b.WALFiles.SavedDir(), "*", "note.json")); len(notes) != 2 {
		t.Errorf("want the WAL of both former directories, got %v", notes)
	}
	r.prove("b", "a")
}

// streamAcrossTimelines does what a repair must if its source's last restartpoint precedes a failover.
func (r *repairs) streamAcrossTimelines(promoted cluster.NodeID) {
	i, ctx := r.All[promoted], r.T.Context()
	_, history, err := i.Identity(ctx)
	r.check(err)
	last, dir := history[len(history)-1], filepath.Join(r.All["a"].Cfg.RunDir, "wal")
	r.check(errors.Join(r.All["a"].Env.MakeDir(dir, 0o700), r.All["a"].Env.MakeDir(dir+"/archive_status", 0o700)))
	end, err := wal.ParseLSN(r.Query(promoted, "SELECT pg_current_wal_flush_lsn()::text"))
	r.check(err)
	r.check(r.All["a"].Rebuilder.ReceiveWAL(ctx, promoted, dir, basebackup.Start{LSN: wal.LSN(last.Fork), Timeline: 1, SegmentSize: 16 << 20}, end))
	segment := wal.SegmentAt(last.Timeline, end-1, 16<<20)
	for name, length := range map[string]wal.LSN{segment.Name(): end - segment.Start, wal.HistoryName(last.Timeline): 10} {
		got, gotErr := os.ReadFile(filepath.Join(dir, name))
		want, wantErr := os.ReadFile(filepath.Join(i.Cfg.DataDir, "pg_wal", name))
		r.check(errors.Join(gotErr, wantErr))
		if len(got) != len(want) || !bytes.Equal(got[:length], want[:length]) {
			r.T.Errorf("%s differs from the source's", name)
		}
	}
}

func TestRepairCases(t *testing.T) {
	testenv.SkipUnlessLong(t)
	t.Parallel()
	r := newRepairs(t, "a", "b", "c")
	r.Begin("a")
	r.fill()
	a, b := r.All["a"], r.All["b"]
	r.stop("a")
	_, err := a.Env.Output(a.Env.Command(t.Context(), "pg_checksums", "--disable", "-D", a.Cfg.DataDir))
	r.check(err)
	r.Do("a", func(id uint64) cluster.Effect { return cluster.StartPrimary{ID: id} })
	r.Do("a", func(id uint64) cluster.Effect { return cluster.SetSSN{ID: id, SSN: cluster.SSN{}} })
	r.Clone("b", "a")
	r.catchUp("b", "a")
	r.grow(300000)
	r.catchUp("b", "a")
	r.Query("a", repairRowsSQL)

	t.Log("damage without checksums, and hint bits on every page")
	r.stop("b")
	r.damage("b")
	r.repair("b", "a")
	r.prove("b", "a")

	t.Log("a clone is stopped near its end, and resumed")
	c := r.All["c"]
	if !r.cancelClone("c", "a", func() bool { return diskspace.TreeSize(filepath.Join(c.Staging.NewDir(), "base")) > 30<<20 }) {
		t.Fatal("the clone was not interrupted")
	}
	kept := diskspace.TreeSize(filepath.Join(c.Staging.NewDir(), "base"))
	r.traffic.Store(0)
	r.Clone("c", "a")
	if kept < 30<<20 || r.traffic.Load() == 0 {
		t.Errorf("%d bytes were kept, and the repair sent %d", kept, r.traffic.Load())
	}
	r.prove("c", "a")

	t.Log("a repair is stopped in each phase")
	for _, phase := range []string{"", "reading the local files", "fetching the pages that differ", "flushing to disk"} {
		if r.cancelClone("b", "a", func() bool { p := b.Copying(); return p != nil && p.Phase == phase }) && !b.Data.HasDataDir() && !fileops.Exists(b.Staging.NewDir()+"/PG_VERSION") {
			r.wantUnusable("b")
		}
	}
	r.repair("b", "a")
	r.prove("b", "a")

	r.streamAcrossTimelines("b")

	t.Log("the source is on a later timeline, and then a standby")
	r.repair("c", "b")
	r.catchUp("c", "b")
	r.Do("a", func(id uint64) cluster.Effect {
		return cluster.Reclone{ID: id, Upstream: r.Member("b"), Source: r.Member("c")}
	})
	r.prove("a", "b")

	for _, full := range []func(){
		func() { r.check(c.SetFullCopy(true)) },
		func() { c.Rebuilder.FailRepairs() },
		func() {
			c.Rebuilder.Agent().Repair = func(context.Context, cluster.NodeID, io.Reader) (io.ReadCloser, error) {
				return nil, errors.ErrUnsupported
			}
		},
	} {
		r.repair("c", "b")
		full()
		r.traffic.Store(0)
		r.Clone("c", "b")
		if r.traffic.Load() != 0 {
			t.Error("want a full copy")
		}
	}
	r.prove("c", "b")
}

// A standby's files have zeros for the new pages that it has replayed but not yet written.
func TestRepairFromAStandbyThatHasNotWrittenAPage(t *testing.T) {
	t.Parallel()
	r := newRepairs(t, "a", "b", "c")
	r.Begin("a", "b", "c")
	kept := filepath.Join(r.All["c"].Cfg.StateDir, "replaced-pages")
	for _, onChain := range []bool{true, false} {
		r.Exec("b", "SELECT pg_wal_replay_resume()")
		r.catchUp("b", "a")
		r.Exec("b", "CHECKPOINT") // so that the backup finds no new restartpoint, which would write the pages
		r.Exec("a", "INSERT INTO public.t (v) SELECT repeat('x', 1000) FROM generate_series(1, 30)")
		r.catchUp("b", "a")
		r.Exec("b", "SELECT pg_wal_replay_pause()")
		r.Exec("a", "CHECKPOINT")
		r.catchUp("c", "a")
		r.Exec("c", "CHECKPOINT")
		r.Do("c", func(id uint64) cluster.Effect {
			return cluster.Reclone{ID: id, Upstream: r.Member("a"), Source: r.Member("b"), OnChain: onChain}
		})
		if fileops.Exists(kept) == onChain {
			t.Errorf("with OnChain = %t, pages were kept: %t", onChain, onChain)
		}
		r.catchUp("c", "a")
		const rows = "SELECT count(*)::text FROM public.t"
		if got, want := r.Query("c", rows), r.Query("a", rows); got != want {
			t.Fatalf("c has %s rows of %s", got, want)
		}
	}
}
