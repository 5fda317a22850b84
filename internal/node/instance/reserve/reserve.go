// Package reserve keeps a member's disks from filling. It frees WAL, refuses the application's
// writes, and says what takes the space. DESIGN.md has the stages.
package reserve

import (
	"context"
	"os"
	"path/filepath"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/instance/diskspace"
	"github.com/holdfast-db/holdfast/internal/node/instance/observed"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgconf"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgenv"
	"github.com/holdfast-db/holdfast/internal/node/instance/postmaster"
	"github.com/holdfast-db/holdfast/internal/node/instance/session"
	"github.com/holdfast-db/holdfast/internal/postgres/wal"
	"github.com/holdfast-db/holdfast/internal/sys/pulse"
)

const (
	idleInterval = time.Second
	nearInterval = 50 * time.Millisecond
	nearSpace    = 2 << 30     // above the level SpaceLow: more than a disk writes in idleInterval
	trimFor      = time.Minute // after the last reason to
)

// Keeper watches the disks of the data directory and the WAL.
type Keeper struct {
	*pgenv.Env
	config     *pgconf.Config
	observed   *observed.State
	postmaster *postmaster.Postmaster
	sessions   *session.Sessions

	mu      sync.Mutex
	view    cluster.SpaceView
	now     state
	changed chan struct{} // closed at the next change of the level
}

// state is the result of one measurement.
type state struct {
	own     cluster.Space
	view    cluster.SpaceView // with own, which the core may not have yet
	disk    diskspace.Disk    // the one that is closer to its reserve
	path    string            // on that disk
	walDisk diskspace.Disk
	shared  bool // the data directory is on walDisk
	trims   bool
}

func (s state) refuses() bool { return s.view.Level == cluster.SpaceReserve }

// New does no I/O.
func New(en *pgenv.Env, config *pgconf.Config, seen *observed.State, pm *postmaster.Postmaster, ss *session.Sessions) *Keeper {
	return &Keeper{Env: en, config: config, observed: seen, postmaster: pm, sessions: ss, changed: make(chan struct{})}
}

// Level returns this member's level without waiting for a disk.
func (k *Keeper) Level() cluster.Space {
	s, _ := k.state()
	return s.own
}

// SetView passes on what the core knows of the other members.
func (k *Keeper) SetView(v cluster.SpaceView) {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.view = v
}

func (k *Keeper) state() (s state, changed <-chan struct{}) {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.now, k.changed
}

// repeat calls round until ctx ends: after the pause that it returns, or at a change of the level.
func (k *Keeper) repeat(ctx context.Context, round func(context.Context, state) time.Duration) {
	for ctx.Err() == nil {
		s, changed := k.state()
		select {
		case <-ctx.Done():
		case <-changed:
		case <-time.After(round(ctx, s)):
		}
	}
}

// server reports whether a managed server runs, and in which role.
func (k *Keeper) server() (running, primary bool) {
	seen, of := k.observed.Last()
	running = of != nil && of == k.postmaster.Current() && of.Managed && !k.Converting()
	return running, running && seen.Primary
}

// Run works until ctx ends. It blocks while a disk hangs, so do not wait for it.
func (k *Keeper) Run(ctx context.Context) {
	go k.repeat(ctx, (&trimmer{Keeper: k}).round)
	go k.repeat(ctx, newRefuser(k).round)
	go k.repeat(ctx, (&reporter{Keeper: k}).round)
	stop, spare := &brake{Keeper: k}, &ballast{Keeper: k}
	var s state
	var trimUntil time.Time
	if k.config.Space().RefuseWrites { // as the previous agent process left it
		s.own = cluster.SpaceReserve
	}
	for every := time.Duration(1); pulse.Sleep(ctx, every); {
		data, ok := k.measure(&s)
		every = idleInterval
		if !ok {
			continue
		}
		if s.view.Level != cluster.SpaceAmple || s.disk.Free < s.disk.Low()+nearSpace {
			every = nearInterval
		}
		if s.view.Level != cluster.SpaceAmple || s.shared && k.walCrowds(data) {
			trimUntil = time.Now().Add(trimFor)
		}
		s.trims = time.Now().Before(trimUntil)
		k.apply(pgconf.SpaceSettings{TrimWAL: s.trims, RefuseWrites: s.refuses()})
		k.publish(s)
		stop.check(ctx, s)
		spare.check(data)
	}
}

// measure updates s, and returns the data directory's disk. ok is false if a size is unknown.
func (k *Keeper) measure(s *state) (data diskspace.Disk, ok bool) {
	var dataErr, walErr error
	data.Free, data.Size, dataErr = diskspace.StatFor(k.DataDir)
	s.walDisk.Free, s.walDisk.Size, walErr = diskspace.StatFor(k.walDir())
	if dataErr != nil || walErr != nil || data.Size == 0 || s.walDisk.Size == 0 {
		return data, false
	}
	s.disk, s.path = data, k.DataDir
	s.shared = sameDisk(k.DataDir, k.walDir())
	if !s.shared && s.walDisk.Free-s.walDisk.Reserve() < data.Free-data.Reserve() {
		s.disk, s.path = s.walDisk, k.walDir()
	}
	s.own = max(data.Level(s.own), s.walDisk.Level(s.own))
	k.mu.Lock()
	defer k.mu.Unlock()
	s.view = k.view
	if s.view.Of == k.Self || s.own >= s.view.Level {
		s.view.Level, s.view.Of = s.own, k.Self
	}
	return data, true
}

// walCrowds reports whether the WAL takes more of a shared disk than is left for the tables.
// Postgres never removes a recycled segment, so trimming has to begin while writes can use them up.
func (k *Keeper) walCrowds(data diskspace.Disk) bool {
	usable := data.Free - data.Reserve()
	return data.Size-data.Free > usable && size(k.segments()) > usable // the first test spares the listing
}

// sameDisk is true for paths that do not exist yet.
func sameDisk(a, b string) bool {
	var x, y unix.Stat_t
	return unix.Stat(a, &x) != nil || unix.Stat(b, &y) != nil || x.Dev == y.Dev
}

func (k *Keeper) walDir() string { return filepath.Join(k.DataDir, "pg_wal") }

// segments lists pg_wal, and reads the size of one file only.
func (k *Keeper) segments() (all []wal.Segment) {
	entries, _ := os.ReadDir(k.walDir())
	var segmentSize uint64
	for _, e := range entries {
		if !wal.ValidSegmentSize(segmentSize) && len(e.Name()) == 24 {
			if info, err := e.Info(); err == nil {
				segmentSize = uint64(info.Size())
			}
		}
		if s, ok := wal.ParseSegment(e.Name(), segmentSize); ok {
			all = append(all, s)
		}
	}
	return all
}

func size(segments []wal.Segment) (total int64) {
	for _, s := range segments {
		total += int64(s.Size())
	}
	return total
}

func (k *Keeper) apply(want pgconf.SpaceSettings) {
	if k.config.Space() == want {
		return
	}
	if err := k.config.EditPermit(func(p *pgconf.Permit) { p.Space = want }); err != nil {
		k.Log.Warn("cannot change the settings for a nearly full disk", "error", err)
		return
	}
	k.postmaster.Reload()
}

func (k *Keeper) publish(s state) {
	k.mu.Lock()
	was := k.now
	k.now = s
	if s.view.Level != was.view.Level || s.trims != was.trims {
		close(k.changed)
		k.changed = make(chan struct{})
	}
	k.mu.Unlock()
	if s.own != was.own {
		k.PollNow()
	}
	if s.refuses() && !was.refuses() {
		k.Log.Warn("only the disk's reserve is left", "member", s.view.Of, "own_free_mb", s.disk.Free>>20)
	} else if was.refuses() && !s.refuses() {
		k.Log.Info("the disk has space again", "free_mb", s.disk.Free>>20)
	}
}
