package sqlite

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/infra/bucket"
	"github.com/holdfast-db/holdfast/internal/sqlite/failover"
	"github.com/holdfast-db/holdfast/internal/sqlite/statedir"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// The simulator runs the shipped role loop of Run in a synctest bubble. This file replaces
// the bucket and the clocks, and simhost_test.go the disk and the writer.

const killTime = 200 * time.Millisecond // from the guard's deadline, which is 200 ms after the end of the lease, to the kill

// network is a host's route to the bucket.
type network struct {
	latency                  time.Duration
	refuse, hang, writesOnly bool
	loseReplies              bool // of writes, which take effect
	deaf                     bool // reads get no reply either
	onlyUploads              bool // those of Litestream pass, and every other request hangs
	noUploads                bool // those are refused, and every other request passes
	onlyRecords              bool // only the records of the standby pass
	noDeletes                bool
	lateCurrent              time.Duration // a record that calls the standby current gets no answer, and arrives this much later
	late                     time.Duration // a write that hangs arrives up to this much later
}

type world struct {
	began   time.Time
	running sync.WaitGroup
	ctx     context.Context

	mu         sync.Mutex
	random     *rand.Rand
	objects    map[string][]byte
	keys       []string // of objects, sorted
	hosts      []*simHost
	starts     []start
	images     []image // an LTX object and a record each name one of these
	imageIDs   map[image]uint32
	commits    []*commit            // every one that was acknowledged
	replicated *commit              // the last one that reached an open epoch, or that its primary counted, while its application ran
	beats      map[string]time.Time // when a heartbeat last arrived, by key
	violations []string

	async, apart, checksAsync, follows bool          // see setup
	fenceAfter                         time.Duration // likewise
	manual, noExec                     bool          // likewise
	logs                               string        // has the hosts' commit logs
	numbers                            int           // of commits, also of those that have failed
	protected                          int           // commits that were acknowledged beside a current standby
	excused                            bool          // a person has given up what the next primary lacks
	unleased                           bool          // no guard stops an application
	archived                           []image       // the kept files of disks that were replaced

	syncs         bool    // the application syncs after each commit
	confirmed     *commit // the last one for which that has succeeded
	confirmations int
	pauses        int // of applications that went on afterwards

	cron, brokenSeals, alwaysBases bool          // see setup
	outside, refused               int           // commits of other programs than the application
	restores                       int           // of a whole abstract file
	restoreTime                    time.Duration // of each
	stepsToCrash                   int           // of the plan, on any host
	crashes                        chan crashPoint

	// Only a world with directories has these.
	scratch   string
	databases []string // that the application writes to
	created   int
	rows      []*row // by their IDs
}

type start struct {
	host     *simHost
	epoch    uint64
	at       time.Time
	lastBeat time.Time // when one of the previous epoch last arrived
}

type simHost struct {
	*world
	name string
	rate float64 // of its clock

	// Guarded by world.mu.
	network      network
	frozen       time.Time // holdfast is paused until then; the application and the watchdog run
	full         bool      // its disk
	misreads     int       // the number of its next uploads in which Litestream leaves the last commit out
	peers        network   // its route to the other hosts
	hadStandby   bool      // a commit has waited for one, so no exception for a lone host holds
	rejoins      bool      // a person has replaced its `replicate` by `follow --rejoin`
	stoppedUntil time.Time // holdfast does not start before then
	boots        int
	disks        int // that were replaced
	boot         *boot
}

// setup says how the hosts run.
type setup struct {
	directory   bool
	async       bool          // every host runs with --async
	checksAsync bool          // and the oracle expects no loss all the same
	apart       bool          // the hosts cannot reach each other
	follows     bool          // every host but the first runs `follow`
	manual      bool          // the first runs `replicate`, the others `follow --rejoin`, and all have the defaults of those
	fenceAfter  time.Duration // an explicit one
	noExec      bool          // and none has --exec
	cron        bool          // a job on each host keeps committing
	brokenSeals bool          // and does so despite a seal
	syncs       bool
	alwaysBases bool // no promotion of an abstract file uploads a snapshot
}

func simulate(t *testing.T, seed uint64, hosts int, s setup) *world {
	ctx, cancel := context.WithCancel(t.Context())
	w := &world{began: time.Now(), ctx: ctx, random: rand.New(rand.NewPCG(seed, 1)), objects: map[string][]byte{}, beats: map[string]time.Time{}, imageIDs: map[image]uint32{}}
	w.cron, w.brokenSeals, w.alwaysBases, w.crashes = s.cron, s.brokenSeals, s.alwaysBases, make(chan crashPoint)
	w.syncs, w.async, w.apart, w.checksAsync, w.follows, w.logs = s.syncs, s.async, s.apart, s.checksAsync, s.follows, testenv.Memory(t)
	w.manual, w.noExec, w.unleased = s.manual, s.noExec, s.manual
	w.fenceAfter = s.fenceAfter
	if s.directory {
		w.scratch, w.databases = testenv.Memory(t), []string{"app.db", "queue.db"}
	}
	t.Cleanup(func() { cancel(); w.running.Wait(); time.Sleep(time.Minute) })
	for range hosts {
		w.addHost()
	}
	return w
}

func (w *world) addHost() (h *simHost) {
	w.do(func() {
		h = &simHost{world: w, name: fmt.Sprint("host", len(w.hosts)), rate: 0.996 + 0.008*w.random.Float64(), network: healthy, peers: w.usualPeers()}
		h.boot = &boot{simHost: h, files: files{state: statedir.State{Node: h.name}}}
		if w.scratch != "" {
			h.boot.root = filepath.Join(w.scratch, h.name)
		}
		w.hosts = append(w.hosts, h)
	})
	h.powerOn()
	return h
}

func (w *world) usualPeers() network {
	if w.apart {
		return network{refuse: true}
	}
	return healthy
}

func (w *world) do(f func()) {
	w.mu.Lock()
	defer w.mu.Unlock()
	f()
}

func (w *world) upTo(d time.Duration) (drawn time.Duration) {
	w.do(func() { drawn = time.Duration(w.random.Int64N(int64(d) + 1)) })
	return drawn
}

func (h *simHost) clock() failover.Instant {
	return time.Hour + time.Duration(float64(time.Since(h.began))*h.rate)
}

// violate records a broken promise. The caller holds w.mu.
func (w *world) violate(format string, args ...any) {
	w.violations = append(w.violations, fmt.Sprintf("after %s: ", time.Since(w.began))+fmt.Sprintf(format, args...))
}

func (w *world) history() (starts []start) {
	w.do(func() { starts = slices.Clone(w.starts) })
	return starts
}

func (w *world) writers() (all []*simHost) {
	w.do(func() {
		all = slices.DeleteFunc(slices.Clone(w.hosts), func(h *simHost) bool { return !h.boot.writing() })
	})
	return all
}

// uploadKey marks the context of a request by Litestream.
type uploadKey struct{}

// recordKey marks that of a record of the standby.
type recordKey struct{}

// request delays a request, and runs effect if and when it reaches the bucket.
func (b *boot) request(ctx context.Context, write bool, effect func()) error {
	thaw := func() {
		var until time.Time
		b.do(func() { until = b.frozen })
		wait.Sleep(b.powered, time.Until(until))
	}
	thaw()
	defer thaw()
	var n network
	b.do(func() { n = b.network })
	if n.writesOnly && !write {
		n = network{latency: n.latency}
	}
	n.hang = n.hang || n.onlyUploads && ctx.Value(uploadKey{}) == nil || n.onlyRecords && ctx.Value(recordKey{}) == nil
	n.refuse = n.refuse || n.noUploads && ctx.Value(uploadKey{}) != nil
	switch {
	case ctx.Err() != nil:
		return ctx.Err()
	case b.powered.Err() != nil:
		return errors.New("the host is off")
	case n.refuse:
		wait.Sleep(ctx, n.latency)
		return errors.New("connection refused")
	case n.hang:
		if write && n.late > 0 {
			time.AfterFunc(b.upTo(n.late), func() { b.do(effect) })
		}
	default:
		delay := b.upTo(n.latency)
		if write {
			time.AfterFunc(delay, func() { b.do(effect) }) // even if the sender has given up
		} else if wait.Sleep(ctx, delay) {
			b.do(effect)
		}
		if write {
			wait.Sleep(ctx, delay+1)
		}
		if wait.Sleep(ctx, n.latency-delay) && (!write || !n.loseReplies) && !n.deaf {
			return nil
		}
	}
	select {
	case <-ctx.Done():
		return ctx.Err()
	case <-b.powered.Done():
		return errors.New("the host is off")
	}
}

func (b *boot) URL() string { return "s3://simulated" }

func (b *boot) Put(ctx context.Context, key string, body io.Reader) error {
	data, _ := io.ReadAll(body)
	if strings.HasSuffix(key, ".ltx") {
		ctx = context.WithValue(ctx, uploadKey{}, true)
	} else if strings.HasPrefix(key, "holdfast/standbys/") {
		ctx = context.WithValue(ctx, recordKey{}, true)
	}
	var late time.Duration
	b.do(func() { late = b.network.lateCurrent })
	if late > 0 && ctx.Value(recordKey{}) != nil && bytes.Contains(data, []byte(`"current"`)) {
		time.AfterFunc(late, func() { b.do(func() { b.store(key, data) }) })
		<-ctx.Done()
		return ctx.Err()
	}
	return b.request(ctx, true, func() { b.store(key, data) })
}

// store adds an object. The caller holds w.mu.
func (w *world) store(key string, data []byte) {
	if i, found := slices.BinarySearch(w.keys, key); !found {
		w.keys = slices.Insert(w.keys, i, key)
	}
	w.objects[key] = data
	if strings.Contains(key, "/heartbeats/") {
		w.beats[key] = time.Now()
	}
}

func (b *boot) Delete(ctx context.Context, keys ...string) error {
	ctx, cancel := context.WithTimeout(ctx, 30*time.Second)
	defer cancel()
	return b.request(ctx, true, func() {
		if b.network.noDeletes {
			return
		}
		for _, key := range keys {
			delete(b.objects, key)
		}
		b.keys = slices.DeleteFunc(b.keys, func(key string) bool { return b.objects[key] == nil })
	})
}

func (b *boot) Get(ctx context.Context, key string) (io.ReadCloser, error) {
	var data []byte
	if err := b.request(ctx, false, func() { data = b.objects[key] }); err != nil {
		return nil, err
	} else if data == nil {
		return nil, bucket.ErrNotFound
	}
	return io.NopCloser(bytes.NewReader(data)), nil
}

func (b *boot) ListFirst(ctx context.Context, prefix, after string, n int) ([]bucket.Object, error) {
	objects, err := b.List(ctx, prefix, after)
	return objects[:min(n, len(objects))], err
}

func (b *boot) List(ctx context.Context, prefix, after string) (objects []bucket.Object, err error) {
	err = b.request(ctx, false, func() {
		for i, _ := slices.BinarySearch(b.keys, max(prefix, after+"\x00")); i < len(b.keys) && strings.HasPrefix(b.keys[i], prefix); i++ {
			objects = append(objects, bucket.Object{Key: b.keys[i], Size: int64(len(b.objects[b.keys[i]]))})
		}
	})
	return objects, err
}
