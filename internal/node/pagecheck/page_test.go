package pagecheck

import (
	"bytes"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/postgres"
)

// heapPage returns a page with one row and a correct checksum. End-to-end tests check the
// checksum against PostgreSQL's.
func heapPage(block uint32, lsn uint32, row string) []byte {
	b := make([]byte, pageSize)
	upper := pageSize - 24 - len(row)
	order.PutUint32(b[4:], lsn)
	order.PutUint16(b[12:], headerSize+4)
	order.PutUint16(b[14:], uint16(upper))
	order.PutUint16(b[16:], pageSize)
	order.PutUint32(b[headerSize:], uint32(upper)|itemNormal<<15|uint32(24+len(row))<<17)
	b[upper+tupleHoff] = 24
	copy(b[upper+24:], row)
	order.PutUint16(b[8:], postgres.PageChecksum(b, block))
	return b
}

func TestSummarize(t *testing.T) {
	good := heapPage(7, 100, "row")
	hinted := bytes.Clone(good)
	hinted[pageSize-7] |= 1 // the infomask
	deleted, frozen := bytes.Clone(good), bytes.Clone(good)
	deleted[pageSize-27+4], frozen[pageSize-27+tupleMask+1] = 9, 3
	for _, b := range [][]byte{hinted, deleted, frozen} {
		order.PutUint16(b[8:], postgres.PageChecksum(b, 7))
	}
	for _, c := range []struct {
		name      string
		data      []byte
		block     uint32
		checksums bool
		state     api.PageState
		same      bool
	}{
		{"intact", good, 7, true, valid, true},
		{"misplaced", good, 8, true, badChecksum, false},
		{"hint bit", hinted, 7, true, valid, true},
		{"deleted row", deleted, 7, true, valid, false},
		{"frozen row", frozen, 7, true, valid, false},
		{"other row", heapPage(7, 100, "raw"), 7, true, valid, false},
		{"zeros", zeroPage[:], 7, true, zeroed, false},
		{"zeroed header", append(make([]byte, 512), good[512:]...), 7, true, badHeader, false},
		{"garbage without checksums", bytes.Repeat([]byte{0xAB}, pageSize), 7, false, badHeader, false},
	} {
		if p := summarize(c.data, c.block, c.checksums); p.State != c.state || (p == summarize(good, 7, true)) != c.same {
			t.Errorf("%s: %+v", c.name, p)
		}
	}
}

func TestJudge(t *testing.T) {
	const redo = 1000
	of := func(p api.Page) sample { return sample{chunk: chunk{Pages: []api.Page{p}}, Redo: redo} }
	version := func(lsn cluster.LSN, content uint32) sample {
		return of(api.Page{State: valid, LSN: lsn, Content: content, Logged: true})
	}
	good, other, zero := version(500, 1), version(600, 2), of(api.Page{State: zeroed})
	kin := func(lsn cluster.LSN, content uint32) sample {
		return of(api.Page{State: valid, LSN: lsn, Content: content, Identity: 7, Logged: true})
	}
	lagging := sample{chunk: good.chunk, Redo: 550}
	for _, c := range []struct {
		name  string
		local sample
		peers []sample
		want  api.PageProblem
	}{
		{"equal", good, []sample{good, good}, ""},
		{"only the LSN differs", good, []sample{version(600, 1)}, ""},
		{"a peer has a later version", good, []sample{version(redo+1, 2)}, ""},
		{"a peer has not written ours", other, []sample{lagging}, ""},
		{"not written here yet", zero, []sample{version(redo+1, 1)}, ""},
		{"extended without WAL", zero, []sample{of(api.Page{State: valid})}, ""},
		{"a peer is damaged", good, []sample{zero, of(api.Page{State: badChecksum})}, ""},
		{"a peer is outvoted", good, []sample{other, good}, ""},
		{"zeroed", zero, []sample{zero, good}, api.PageZeroed},
		{"truncated", sample{Redo: redo}, []sample{good}, api.PageTruncated},
		{"no file", sample{chunk: chunk{NoFile: true}, Redo: redo}, nil, api.PageMissing},
		{"foreign", other, []sample{good, good}, api.PageOutvoted},
		{"one against one", other, []sample{good}, api.PageDisputed},
		{"a lost write", kin(500, 1), []sample{kin(600, 2)}, api.PageOutdated},
		{"a write that two members lost", kin(500, 1), []sample{kin(500, 1), kin(600, 2)}, api.PageOutdated},
		{"the only one with that write", kin(600, 2), []sample{kin(500, 1), kin(500, 1)}, ""},
		{"three versions", other, []sample{good, version(700, 3)}, api.PageDisputed},
		{"of another cluster", version(9000, 2), nil, api.PageFuture},
	} {
		e := evidence{local: c.local, peers: c.peers, walEnd: 2 * redo, replicated: true}
		if got, _ := e.judge(0); got != c.want {
			t.Errorf("%s: got %q, want %q", c.name, got, c.want)
		}
		e.replicated = false
		if e.localProblem(0) != "" {
			t.Errorf("%s: a dropped relation counts as damaged", c.name)
		}
	}
}

func TestDamageRemains(t *testing.T) {
	zero, good := sample{chunk: chunk{Pages: []api.Page{{State: zeroed}}}, Redo: 9}, sample{chunk: chunk{Pages: []api.Page{{State: valid, LSN: 5, Content: 1, Logged: true}}}, Redo: 9}
	gone := sample{Redo: 9}
	for _, c := range []struct {
		name    string
		was     api.PageFinding
		e       evidence
		remains bool
	}{
		{"peers are silent", api.PageFinding{Problem: api.PageTruncated}, evidence{local: gone, replicated: true}, true},
		{"peers have the same hole", api.PageFinding{Problem: api.PageZeroed, Page: zero.page(0)}, evidence{local: zero, peers: []sample{zero}, replicated: true}, true},
		{"vacuum truncated it", api.PageFinding{Problem: api.PageZeroed, Page: zero.page(0)}, evidence{local: gone, peers: []sample{gone}, replicated: true}, false},
		{"repaired", api.PageFinding{Problem: api.PageZeroed, Page: zero.page(0)}, evidence{local: good, replicated: true}, false},
		{"dropped", api.PageFinding{Problem: api.PageTruncated}, evidence{local: gone}, false},
	} {
		if _, got := c.e.stillDamaged(c.was, 2); got != c.remains {
			t.Errorf("%s: remains is %t", c.name, got)
		}
	}
}

func TestOverwritten(t *testing.T) {
	chain := []cluster.Branch{{Timeline: 1}, {Timeline: 2, Fork: 900}}
	hole := api.PageFinding{Problem: api.PageZeroed, PrimaryTimeline: 1, PrimaryWALEnd: 500}
	at := func(lsn cluster.LSN) evidence {
		return evidence{local: sample{chunk: chunk{Pages: []api.Page{{State: valid, LSN: lsn, Identity: 7}}}}, replicated: true}
	}
	for _, c := range []struct {
		name string
		f    api.PageFinding
		e    evidence
		want bool
	}{
		{"reused", hole, at(600), true},
		{"truncated by vacuum", api.PageFinding{Problem: api.PageZeroed, PrimaryTimeline: 2, PrimaryWALEnd: 950}, evidence{replicated: true}, true},
		{"truncated by the next primary", hole, evidence{replicated: true}, false},
		{"repaired", hole, at(400), false},
		{"replayed from the next primary", hole, at(950), false},
		{"on a standby", api.PageFinding{Problem: api.PageZeroed}, at(600), false},
		{"dropped", hole, evidence{}, false},
		{"unreadable, so written from a buffer", api.PageFinding{Problem: api.PageChecksum, PrimaryTimeline: 1, PrimaryWALEnd: 500}, at(600), false},
		{"written from a good buffer", api.PageFinding{Problem: api.PageZeroed, PrimaryTimeline: 1, PrimaryWALEnd: 500, SoundPageIdentity: 7}, at(600), false},
	} {
		if got := c.e.showsOverwrite(c.f, chain); got != c.want {
			t.Errorf("%s: got %t", c.name, got)
		}
	}
}

func TestReadSegments(t *testing.T) {
	d := dataDir{t.TempDir(), func(fn func() error) error { return fn() }}
	const f = api.Fork("pg_tblspc/9/PG_15_1/5/77")
	for _, block := range []uint32{0, segmentBlocks + chunkBlocks} {
		if err := d.write(f, map[uint32][]byte{block: heapPage(block, 5, "x")}, block); err != nil {
			t.Fatal(err)
		}
	}
	partial := append(heapPage(0, 5, "x"), heapPage(1, 5, "x")[:700]...)
	if err := os.WriteFile(filepath.Join(d.path, "pg_tblspc/9/PG_15_1/5/78"), partial, 0o600); err != nil {
		t.Fatal(err)
	}
	for at, want := range map[Cursor][]api.PageState{
		{f, 0}:                           {valid, cutOff},
		{f, segmentBlocks + chunkBlocks}: {valid, absent},
		{"pg_tblspc/9/PG_15_1/5/78", 0}:  {valid, cutOff},
	} {
		c, err := d.read(at.Fork, at.Block, true, false)
		if got := []api.PageState{c.page(0).State, c.page(1).State}; err != nil || !slices.Equal(got, want) {
			t.Errorf("%v: got %v, %v", at, got, err)
		}
	}
	if sizes, err := d.forks("PG_15_1"); err != nil || len(sizes) != 2 || sizes[f] != (chunkBlocks+2)*pageSize {
		t.Errorf("forks: %v, %v", sizes, err)
	}
}

func TestLimiter(t *testing.T) {
	var l limiter
	var pause time.Duration
	began := time.Now()
	for range 100 {
		pause = l.take(1e6, 10e6)
	}
	if total := time.Since(began) + pause; total < 9900*time.Millisecond || pause > 10*time.Second {
		t.Errorf("100 MB at 10 MB/s end after %s", total)
	}
}

var logLines = map[string]Cursor{
	`ERROR:  invalid page in block 300 of relation base/5/16384`:                               {"base/5/16384", 256},
	`ERROR:  invalid page in block 3 of relation "global/1260_vm"`:                             {"global/1260_vm", 0},
	`WARNING:  checksum verification failed in file "./base/5/9.2", block 130: calculated 1AB`: {"base/5/9", 2*segmentBlocks + 128},
	`ERROR:  could not read block 131200 in file "base/5/9.1": read only 0 of 8192 bytes`:      {"base/5/9", segmentBlocks + 128},
	`ERROR:  16 invalid pages among blocks 300..315 of relation "base/5/16384"`:                {"base/5/16384", 256},
	`WARNING:  ignoring checksum failure in block 300 of relation "base/5/16384"`:              {"base/5/16384", 256},
	`WARNING:  ignoring 2 checksum failures among blocks 1..4 of relation "base/5/9"`:          {"base/5/9", 0},
	`ERROR:  index "i" contains unexpected zero page at block 1`:                               {},
	`WARNING:  page verification failed, calculated checksum 1 but expected 2`:                 {},
	`PANIC:  corrupted page pointers: lower = 0, upper = 0, special = 0`:                       {},
	`ERROR:  found xmin 700 from before relfrozenxid 800`:                                      {},
}

func TestParseHint(t *testing.T) {
	for line, want := range logLines {
		if got, suspect := parseHint(line); got != want || !suspect {
			t.Errorf("%s: got %v, %t", line, got, suspect)
		}
	}
	if _, suspect := parseHint(`LOG:  statement: SELECT 'invalid page in block 1'`); suspect {
		t.Error("a logged statement is a hint")
	}
}

func FuzzParseHint(f *testing.F) {
	for line := range logLines {
		f.Add(line)
	}
	f.Fuzz(func(t *testing.T, line string) {
		if at, _ := parseHint(line); at.Fork != "" {
			forkIDs(at.Fork)
			if !validFork(at.Fork) || !filepath.IsLocal(string(at.Fork)) || at.Block%chunkBlocks != 0 {
				t.Errorf("got %v", at)
			}
		}
	})
}

func FuzzSummarize(f *testing.F) {
	f.Add(heapPage(0, 5, "row")[:64], heapPage(0, 5, "row")[pageSize-64:])
	f.Fuzz(func(_ *testing.T, head, tail []byte) {
		b := make([]byte, pageSize)
		copy(b, head)
		copy(b[max(0, pageSize-len(tail)):], tail)
		summarize(b, 0, false)
	})
}

func FuzzParseState(f *testing.F) {
	f.Add([]byte(`{"format":1,"running":{"at":{"fork":"base/1/2","block":128}},"findings":[{"file":"base/1/2","problem":"zeroed"}]}`))
	f.Fuzz(func(_ *testing.T, text []byte) {
		if x, err := parseState(text); err == nil {
			for _, finding := range x.Findings {
				if finding.Problem != api.PageCatalog {
					forkIDs(finding.File)
				}
			}
		}
	})
}

func BenchmarkSummarize(b *testing.B) {
	page := heapPage(0, 5, string(make([]byte, 8000)))
	b.SetBytes(pageSize)
	for b.Loop() {
		summarize(page, 0, true)
	}
}
