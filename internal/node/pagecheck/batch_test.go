package pagecheck

import (
	"context"
	"encoding/json"
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/alarm"
	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/testutil/pgtest"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// pair is two members with copies of one data directory. They ask the original server for the catalog.
type pair struct {
	local, peer *Service
	files       map[string]api.Fork // of the tables small, large and last
	requests    atomic.Int64
}

func newPair(t *testing.T) *pair {
	pg := pgtest.Start(t, "fsync=off")
	pg.Exec("CREATE TABLE small AS SELECT generate_series(1, 1000)", "CREATE TABLE large AS SELECT generate_series(1, 70000)", "CREATE TABLE last AS SELECT 1")
	connect := func(ctx context.Context) (*pgx.Conn, error) { return pgx.Connect(ctx, pg.DSN()) }
	p := &pair{files: map[string]api.Fork{}}
	c, err := connect(t.Context())
	must(t, err)
	for _, table := range []string{"small", "large", "last"} {
		var path string
		must(t, c.QueryRow(t.Context(), "SELECT pg_relation_filepath($1::text)", table).Scan(&path))
		p.files[table] = api.Fork(path)
	}
	must(t, c.Close(t.Context()))
	pg.Stop()
	member := func() *Service {
		dir, log := t.TempDir(), slog.New(slog.DiscardHandler)
		for _, name := range []string{"base", "global"} {
			must(t, os.CopyFS(filepath.Join(dir, name), os.DirFS(filepath.Join(pg.Data, name))))
		}
		st := func() State {
			return State{Incarnation: 1, Running: true, Serving: true, End: 1 << 40, Peers: []Peer{{Node: "b", Serving: true}}}
		}
		return New(Options{DataDir: dir, StateDir: t.TempDir(), Log: log, Alarms: alarm.NewBoard(log), Connect: connect, State: st, Send: p.send,
			AsPostgres: func(read func() error) error { return read() }, Report: func(cluster.Pages) {}}, config.PageCheckPolicy{Rate: 1 << 40})
	}
	p.local, p.peer = member(), member()
	pg.Start("fsync=off")
	return p
}

func (p *pair) send(ctx context.Context, _ cluster.NodeID, req Request) (out Response, err error) {
	p.requests.Add(1)
	text, err := json.Marshal(p.peer.Serve(ctx, req))
	if err != nil {
		return out, err
	}
	err = json.Unmarshal(text, &out)
	return out, err
}

// check runs a complete check on the local member.
func (p *pair) check(t *testing.T) api.PageStatus {
	t.Helper()
	p.requests.Store(0)
	_, err := p.local.start(t.Context(), 0)
	must(t, err)
	_, err = p.local.runDueWork(t.Context())
	must(t, err)
	return p.local.Status()
}

func TestCheckAsksInBatches(t *testing.T) {
	p := newPair(t)
	clean := p.check(t)
	batches := 2 * (clean.Last.Bytes/pageSize/maxBatchPages + 1) // empty files count too
	if n := p.requests.Load(); n > batches || len(clean.Damage) > 0 || len(clean.Last.NotCompared) > 0 {
		t.Errorf("%d requests, want at most %d; status %+v", n, batches, clean)
	}

	// Only the peer's copy reveals these. The second lies beyond the chunks that the file's size suggests.
	must(t, os.Truncate(p.local.dir.file(p.files["small"], 0), 2*pageSize))
	must(t, os.Truncate(p.local.dir.file(p.files["large"], 0), chunkBlocks*pageSize))
	must(t, p.local.dir.write(p.files["last"], map[uint32][]byte{0: zeroPage[:]}, 0))
	want := []api.PageFinding{
		{File: p.files["small"], Block: 2, Problem: api.PageTruncated},
		{File: p.files["large"], Block: chunkBlocks, Through: 2 * chunkBlocks, Problem: api.PageTruncated},
		{File: p.files["last"], Problem: api.PageZeroed},
	}
	got := p.check(t).Damage
	for _, w := range want {
		same := func(f api.PageFinding) bool {
			return f.File == w.File && f.Block == w.Block && f.Problem == w.Problem && f.Through >= w.Through
		}
		if len(got) != len(want) || !slices.ContainsFunc(got, same) {
			t.Errorf("got %+v, want %+v", got, w)
		}
	}
}

func TestPeerCannotReadOneFile(t *testing.T) {
	p := newPair(t)
	path := p.peer.dir.file(p.files["small"], 0)
	must(t, os.Remove(path))
	must(t, os.Symlink(path, path))
	must(t, p.local.dir.write(p.files["last"], map[uint32][]byte{0: zeroPage[:]}, 0))
	if st := p.check(t); len(st.Damage) != 1 || !slices.Equal(st.Last.NotCompared, []cluster.NodeID{"b"}) {
		t.Errorf("want the damage in a later file, and b as not compared: %+v", st)
	}
}

func TestChecksShareOnlyReadsSinceTheirStart(t *testing.T) {
	p := newPair(t)
	s, at := p.local, []Cursor{{Fork: p.files["last"]}}
	read := func(since time.Time, state api.PageState, cost int) {
		t.Helper()
		samples, got, err := s.readBatch(at, maxBatchPages, since)
		if err != nil || samples[0].page(0).State != state || got != cost {
			t.Fatalf("got %+v at a cost of %d (%v), want state %d at %d", samples, got, err, state, cost)
		}
	}
	began := time.Now().Add(-time.Second)
	read(began, valid, 1)
	must(t, s.dir.write(at[0].Fork, map[uint32][]byte{0: zeroPage[:]}, 0))
	read(began, valid, 0)
	read(time.Now(), zeroed, 1)
	s.State = func() State { return State{Incarnation: 1, Serving: true, Timeline: 2} }
	read(began, zeroed, 1)

	samples, _, err := s.readBatch([]Cursor{{Fork: "global/pg_control"}}, maxBatchPages, began)
	if err != nil || samples[0].failure == nil {
		t.Errorf("a file that is no relation: %+v, %v", samples, err)
	}
}

func TestPack(t *testing.T) {
	want := []sample{
		{chunk: chunk{Pages: []api.Page{{State: valid, LSN: 1<<40 + 1, Content: 2, Identity: 3, Logged: true}, {State: zeroed}}}, Redo: 1 << 41, Busy: true},
		{chunk: chunk{Pages: []api.Page{}}, failure: errPeerCannotRead},
	}
	packed := pack(want)
	if got, err := unpack(packed); err != nil || !reflect.DeepEqual(got, want) {
		t.Errorf("got %+v, %v", got, err)
	}
	for _, b := range [][]byte{nil, packed[:1], packed[:5], packed[:20], append([]byte{packedVersion + 1}, packed[1:]...)} {
		if _, err := unpack(b); !errors.Is(err, errPackedSamples) {
			t.Errorf("%x: %v", b, err)
		}
	}
}

func TestBatchSeesInitForksAndLaterSegments(t *testing.T) {
	p := newPair(t)
	s, unlogged, cut := p.local, p.files["small"], p.files["last"]
	must(t, s.dir.write(unlogged+"_init", nil, 0))
	must(t, s.dir.write(cut, map[uint32][]byte{segmentBlocks: zeroPage[:]}, segmentBlocks))
	chunks := append([]Cursor{{Fork: unlogged}, {Fork: cut}}, slices.Repeat([]Cursor{{Fork: p.files["large"]}}, manyChunks)...)
	samples, _, err := s.readBatch(chunks, maxBatchPages, time.Now())
	must(t, err)
	if !samples[0].Unlogged || samples[1].page(1).State != cutOff || samples[2].Unlogged {
		t.Errorf("got %+v", samples[:2])
	}
}
