package capture

import (
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/holdfast-db/holdfast/internal/sqlite/commitlog"
	"github.com/holdfast-db/holdfast/internal/sqlite/dbfile"
	"github.com/holdfast-db/holdfast/internal/sqlite/gate"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// modelStandby is a dbfile.Sink that verifies each change as a standby does, and keeps the state after each.
type modelStandby struct {
	checker  commitlog.Checker
	sequence uint64
	record   commitlog.Record
	origin   dbfile.Origin
	next     pages
	states   []pages
	bypassed int // changes
}

func (s *modelStandby) state() pages { return s.states[len(s.states)-1] }

func (s *modelStandby) add(r commitlog.Record) error {
	s.sequence++
	r.Sequence = s.sequence
	return s.checker.Add(&r)
}

func (s *modelStandby) Begin(c dbfile.Change, origin dbfile.Origin) {
	s.record, s.origin, s.next = commitlog.Record{Header: commitlog.Header{Kind: commitlog.Pages, First: true}}, origin, maps.Clone(s.state())
}

func (s *modelStandby) Frame(f dbfile.Frame) error {
	s.record.AddFrame(f)
	s.next[f.Number] = string(f.Page)
	return nil
}

func (s *modelStandby) Finish(c dbfile.Change) error {
	s.record.Last, s.record.Change, s.states = true, c, append(s.states, s.next)
	if s.origin == dbfile.Bypassed {
		s.bypassed++
	}
	return s.add(s.record)
}

func (s *modelStandby) Undo() error {
	s.states = s.states[:len(s.states)-1]
	return s.add(commitlog.Record{Header: commitlog.Header{Kind: commitlog.Undo}})
}

// rig has a walWriter's calls pass the kernel's gate to a Tail, or go around it as those of another program do.
type rig struct {
	*testing.T
	*walWriter
	tail  *dbfile.Tail
	gated chan func()

	mu       sync.Mutex // while the Tail is used
	standby  *modelStandby
	givenUp  error   // why the session has ended
	possible []pages // what the standby may have now
	unread   bool    // another program has committed since the last poll
}

func newRig(t *testing.T, w *walWriter, firstFrame int64) *rig {
	r, path := &rig{T: t, walWriter: w, gated: make(chan func())}, filepath.Join(testenv.Memory(t), "app.db")
	for suffix, file := range map[string]**os.File{"": &w.db, "-wal": &w.wal, "-shm": &w.index} {
		f, err := os.Create(path + suffix)
		r.check(err)
		t.Cleanup(func() { _ = f.Close() })
		*file = f
	}
	w.contents = pages{}
	for number := range uint32(databasePages) {
		w.contents[number+1] = w.newPage(number + 1)
	}
	w.restart(true)
	w.published = walEnd{firstFrame, w.writeWALHeader()} // the earlier frames are a hole, which nothing reads
	w.publish()
	r.tail = dbfile.NewTail(path)
	r.check(r.tail.Open())
	t.Cleanup(r.tail.Close)
	r.check(startGate(r.gated, r.admit))
	t.Cleanup(func() { close(r.gated) })
	r.beginSession()
	return r
}

func (r *rig) check(err error) {
	r.Helper()
	if err != nil {
		r.Fatal(err)
	}
}

func (r *rig) beginSession() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.standby, r.givenUp, r.unread = &modelStandby{states: []pages{maps.Clone(r.contents)}}, nil, false
	r.possible = []pages{r.contents}
	r.check(r.tail.Skip(r.standby))
}

func (r *rig) use(read func() error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.givenUp == nil {
		r.givenUp = read()
	}
}

func (r *rig) admit(w gate.Write) bool {
	r.use(func() error {
		if w.Problem != "" {
			return errors.New(w.Problem)
		}
		_, err := r.tail.Offer(dbfile.Pending{Offset: w.Offset, Data: w.Data, Completes: w.Completes}, r.standby)
		return err
	})
	return true
}

func (r *rig) poll() { r.use(func() error { return r.tail.Poll(r.standby) }) }

// requireOneOf stands for a failover at this moment.
func (r *rig) requireOneOf(what string, states ...pages) {
	r.Helper()
	r.use(func() error {
		if !slices.ContainsFunc(states, func(p pages) bool { return maps.Equal(p, r.standby.state()) }) {
			r.Errorf("the standby has a wrong state %s", what)
		}
		return nil
	})
	if r.Failed() {
		r.FailNow()
	}
}

// writes returns the writer's write. The call with the number failAt is its last, and may or may not reach the file.
func (r *rig) writes(gated bool, failAt int) func(func(), int64, int) bool {
	return func(call func(), offset int64, size int) bool {
		before := make([]byte, size)
		_, _ = r.wal.ReadAt(before, offset)
		if done := make(chan struct{}); gated {
			r.gated <- func() { call(); close(done) }
			<-done
		} else {
			call()
		}
		failAt--
		if failAt == 0 && r.random.IntN(2) == 0 {
			_, _ = r.wal.WriteAt(before, offset)
		}
		if r.random.IntN(20) == 0 {
			r.poll()
		}
		r.requireOneOf("during a transaction", r.possible...)
		return failAt != 0
	}
}

// dirty draws distinct pages, some of which keep their contents.
func (r *rig) dirty(most int) (frames []walFrame) {
	for _, n := range r.random.Perm(databasePages)[:1+r.random.IntN(most)] {
		f := walFrame{number: uint32(n + 1), page: r.newPage(uint32(n + 1))}
		if r.random.IntN(6) == 0 {
			f.page = r.result(nil)[f.number]
		}
		frames = append(frames, f)
	}
	return frames
}

// transact runs one transaction. One that repeats the seed of a failed one writes the same frames.
func (r *rig) transact(gated bool, failAt int, seed uint64) (committed bool) {
	outer := r.random
	r.random = rand.New(rand.NewPCG(seed, 128))
	defer func() { r.random = outer }()
	r.write = r.writes(gated, failAt)
	r.begin()
	defer r.lock(unix.F_UNLCK)
	start := r.end.sum
	for savepoint, spills := r.end, max(0, r.random.IntN(10)-5); spills > 0; spills-- {
		if r.random.IntN(2) == 0 {
			savepoint = r.end
		}
		if !r.flush(r.dirty(databasePages/2)) || !r.flush(r.dirty(4)) {
			return false
		}
		if r.random.IntN(3) == 0 {
			r.rollBackTo(savepoint)
		}
	}
	if r.random.IntN(8) == 0 { // a rollback
		return false
	}
	last := r.dirty(3)
	last[len(last)-1].size = databasePages
	after := r.result(last)
	r.possible = append(r.possible, after)
	if !r.commit(last, start) {
		return false
	}
	// A frame without a checksum that follows a ROLLBACK TO cannot show that its page came first. No SQLite writes both.
	if gated && (!r.isBroken || r.order != pageFirst && r.order != mixed && r.order != vectoredHalves) {
		r.requireOneOf("when a commit returns", after)
		r.possible = []pages{after}
	}
	r.contents, r.published, r.unread = after, r.end, r.unread || !gated
	r.commits++
	r.publish()
	return true
}

// step takes one random step, and returns the reasons for which it may end the session.
func (r *rig) step() (excuses []error) {
	seed := r.random.Uint64()
	switch n := r.random.IntN(12); {
	case n == 0 && r.published.frames > 0:
		r.restart(r.random.IntN(3) == 0)
	case n == 1:
		r.poll()
		r.requireOneOf("after a poll", r.contents)
		r.possible, r.unread = []pages{r.contents}, r.unread && r.givenUp != nil
	case n == 2:
		r.transact(false, -1, seed)
	case n == 3 || n == 4:
		if !r.transact(true, 1+r.random.IntN(7), seed) && n == 3 {
			r.transact(r.random.IntN(4) > 0, -1, seed)
		}
	default:
		r.transact(true, -1, seed)
	}
	if r.unread {
		excuses = append(excuses, dbfile.ErrMissedCommits)
	}
	if r.keepsRepair {
		excuses = append(excuses, dbfile.ErrBrokenWAL)
	}
	return excuses
}

// However a program writes its frames, the standby has each commit when that returns, and never a state that was no commit.
func TestGateNeedsNoOrderOfWrites(t *testing.T) {
	const pageSizes = 8
	first := testenv.FirstSeed(t, 0)
	var commits, bypassed, sessions int
	for seed := first; seed < first+testenv.Rounds[uint64](uint64(orders)*pageSizes, 5000); seed++ {
		t.Run(fmt.Sprint("seed-", seed), func(t *testing.T) {
			random := rand.New(rand.NewPCG(seed, 1))
			w := &walWriter{
				random: random, order: order(seed % uint64(orders)), pageSize: 512 << (seed % pageSizes),
				bigEndian: random.IntN(3) == 0, pads: random.IntN(4) == 0, keepsRepair: random.IntN(3) == 0,
			}
			firstFrame := int64(1)
			if random.IntN(4) == 0 { // just below 4 GiB
				firstFrame = 1<<32/int64(24+w.pageSize) - 5
			}
			r := newRig(t, w, firstFrame)
			for range 60 {
				excuses := r.step()
				if r.isBroken && r.published == r.end {
					r.poll()
					if r.givenUp == nil {
						t.Fatal("a broken chain was published, and the session goes on")
					}
				}
				if r.givenUp == nil {
					continue
				}
				if !slices.ContainsFunc(excuses, func(e error) bool { return errors.Is(r.givenUp, e) }) {
					t.Fatalf("the session has ended: %v", r.givenUp)
				}
				sessions, bypassed = sessions+1, bypassed+r.standby.bypassed
				for r.restart(true); !r.transact(false, -1, random.Uint64()) || r.isBroken; {
					r.restart(true)
				}
				r.beginSession()
			}
			commits, bypassed = commits+int(w.commits), bypassed+r.standby.bypassed
		})
	}
	t.Logf("%d commits, %d of them by another program, and %d sessions that had to end", commits, bypassed, sessions)
}
