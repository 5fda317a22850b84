package sqlite

import (
	"cmp"
	"context"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"time"

	"github.com/superfly/ltx"

	"github.com/holdfast-db/holdfast/internal/infra/bucket"
	"github.com/holdfast-db/holdfast/internal/sqlite/child"
	"github.com/holdfast-db/holdfast/internal/sqlite/dbfile"
	"github.com/holdfast-db/holdfast/internal/sqlite/errkind"
	"github.com/holdfast-db/holdfast/internal/sqlite/failover"
	"github.com/holdfast-db/holdfast/internal/sqlite/guard"
	"github.com/holdfast-db/holdfast/internal/sqlite/host"
	"github.com/holdfast-db/holdfast/internal/sqlite/localfile"
	"github.com/holdfast-db/holdfast/internal/sqlite/plan"
	"github.com/holdfast-db/holdfast/internal/sqlite/primary"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
	"github.com/holdfast-db/holdfast/internal/sqlite/role"
	"github.com/holdfast-db/holdfast/internal/sqlite/routine"
	"github.com/holdfast-db/holdfast/internal/sqlite/standby"
	"github.com/holdfast-db/holdfast/internal/sqlite/statedir"
	"github.com/holdfast-db/holdfast/internal/sys/timemath"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

const (
	simInterval = time.Second
	cronPause   = 600 * time.Millisecond   // at most
	commitEvery = 400*time.Millisecond + 1 // never at the same instant as one of holdfast's timers
)

// commit is an acknowledged transaction, and stands for the database up to it. nil is an empty database.
type commit struct {
	parent   *commit
	number   int
	unsynced bool // a power cut took it from its disk, as synchronous=NORMAL allows
	promise
}

func (c *commit) includes(other *commit) bool {
	for c != nil && other != nil && c.number > other.number {
		c = c.parent
	}
	return other == nil || c == other
}

// image is the content of a database file.
type image struct {
	head   *commit
	marker dbfile.Marker
}

// files is a host's disk.
type files struct {
	state               statedir.State
	exists              bool
	db                  image
	wal                 dbfile.WALPosition
	frames              map[dbfile.WALPosition]image // the file at each position
	upload              dbfile.WALPosition           // of the last one that a standby has applied
	unsynced            int                          // commits since the last fsync
	staged              replica.Position             // Litestream's last local file
	stagedAt            dbfile.WALPosition
	pending             stagedUpload
	sealed              bool
	end                 replica.Position // that the sealed file equals, if that is known
	kept                []image
	hasRun, wasReplaced bool   // see mayRunBeside
	root                string // of a directory, which replaces all the above
}

// boot is a host from power on to power off. Its fields are guarded by world.mu.
type boot struct {
	*simHost
	files
	powered context.Context
	cut     func()

	node      *node
	listening bool
	primary   *primary.Primary // the last one
	writer    primary.Writer   // likewise
	terminate func()           // SIGTERM
	app       *child.Lease     // nil while no application runs
	killed    time.Time
	paused    time.Time // zero unless holdfast has paused the application
	terms     guard.Terms
	started   int // the application's place in the history

	committing   *commit // of the application, at the gate
	processes    int
	lastCommit   walGrowth
	savedRoot    string // has what the power cut left, because the code of this boot goes on until it notices
	console      bool   // a program outside the application has the file open
	writesLocked bool   // by a primary that stops
	booted       bool   // holdfast has started once, so cron has too
}

// powerOn runs `holdfast sqlite run` under a service manager that restarts it.
func (h *simHost) powerOn() {
	b := &boot{simHost: h}
	b.powered, b.cut = context.WithCancel(h.ctx)
	var owner replica.Owner
	h.do(func() {
		h.boots, b.files = h.boots+1, h.boot.files
		b.kept, b.root = slices.Clone(b.kept), cmp.Or(h.boot.savedRoot, b.root)
		h.boot, owner = b, replica.Owner{Host: h.name, Node: b.state.Node, Instance: fmt.Sprint(h.name, "-", h.boots)}
	})
	if h.cron {
		h.running.Go(b.runCron)
	}
	h.running.Go(func() {
		for pause := h.upTo(time.Second); wait.Sleep(b.powered, pause); pause = time.Second {
			b.run(owner)
			var until time.Time
			b.do(func() { until = b.stoppedUntil })
			wait.Sleep(b.powered, time.Until(until))
		}
	})
}

func (b *boot) run(owner replica.Owner) {
	n := &node{host: &host.Host{Disk: simDisk{b}, Clock: b.clock}, promotions: make(chan standby.Request)}
	n.host.Settings = host.Settings{Interval: simInterval, MaxLag: time.Minute, Retention: time.Hour, FenceAfter: failover.MinLease, Stretch: true, MaxPause: host.DefaultMaxPause, Exec: "application", Async: b.async}
	n.options.policy = b.policy()
	n.host.Automatic = n.options.policy == role.Run
	if b.manual {
		n.host.FenceAfter, n.host.Stretch = 0, false
	}
	if b.fenceAfter > 0 {
		n.host.FenceAfter, n.host.Stretch = b.fenceAfter, false
	}
	if b.noExec {
		n.host.Exec = ""
	}
	n.host.Owner = localfile.NewOwner(b.name, bucket.Options{}, replica.New(b), b.logger())
	var last statedir.State
	var commitLog string
	b.do(func() {
		b.processes++
		last, commitLog = b.state, filepath.Join(b.logs, b.state.Node)
		n.host.LinkKey, n.host.LinkAddresses = fmt.Sprint(owner.Instance, "-", b.processes), []string{b.name}
	})
	n.host.Dial = b.dial(n.host.LinkKey)
	n.host.Dir, _ = statedir.NewVirtual(owner, last, func(data []byte) error {
		var saved statedir.State
		err := json.Unmarshal(data, &saved)
		b.change(func() { b.state = saved })
		return cmp.Or(err, b.powered.Err())
	})
	defer n.host.Dir.Handle.Close()
	if b.root != "" {
		if err := b.useDirectory(n); err != nil {
			panic(err)
		}
		defer n.host.Dir.Close()
		defer n.host.StampAtExit()
	}
	ctx, terminate := context.WithCancel(b.powered)
	defer terminate()
	n.prepareRoles(commitLog)
	b.do(func() { b.node, b.terminate, b.listening = n, terminate, true })
	defer b.do(func() { b.listening = false })
	n.host.SealAtStart(ctx)
	b.do(func() { b.booted = true })
	if n.options.follows() {
		defer routine.Background(ctx, n.host.WatchPrimary)()
		defer routine.Background(ctx, n.host.SendReports)()
	}
	_, cause := n.runRoles(ctx)
	n.host.Log.Info("exited", "error", cause.Err)
	switch {
	case cause.Err == nil, ctx.Err() != nil:
	case !b.manual:
		b.do(func() { b.violate("%s needs a person: %v", b.name, cause.Err) })
	case cause.Event == role.Stale: // a person follows the advice to move the file away
		b.change(func() {
			b.archived = append(b.archived, b.db)
			b.files = files{state: b.state, kept: b.kept}
		})
	case cause.Event == role.Superseded, cause.Event == role.Rival: // both advise `follow`. After any other error, the service manager tries again
		b.do(func() { b.rejoins = true })
	}
}

func (b *boot) policy() (p role.Policy) {
	b.do(func() {
		switch isFirst := b.name == "host0"; {
		case b.manual && isFirst && !b.rejoins:
			p = role.Replicate
		case b.manual:
			p = role.FollowAndRejoin
		case b.follows && !isFirst:
			p = role.Follow
		}
	})
	return p
}

// logger prints with HOLDFAST_SIM_LOG=1.
func (b *boot) logger() *slog.Logger {
	if os.Getenv("HOLDFAST_SIM_LOG") == "" {
		return slog.New(slog.DiscardHandler)
	}
	return slog.New(slog.NewTextHandler(os.Stderr, nil)).With("on", b.name)
}

// powerOff may lose the commits since the last fsync.
func (h *simHost) powerOff() {
	var saved string
	if h.scratch != "" {
		saved = h.boot.saveDisk()
	}
	h.do(func() {
		b := h.boot
		b.savedRoot = saved
		b.cut()
		b.app = nil
		for range h.random.IntN(min(b.unsynced, 3) + 1) {
			b.db.head.unsynced, b.db.head = true, b.db.head.parent
			b.wal.Frames--
		}
		b.unsynced = 0
	})
}

// change writes to the disk, unless the power is off.
func (b *boot) change(f func()) {
	b.do(func() {
		if b.powered.Err() == nil {
			f()
		}
	})
}

// writing reports whether the application runs. The caller holds world.mu.
func (b *boot) writing() bool {
	paused := !b.paused.IsZero() && !time.Now().Before(b.paused)
	return b.alive() && (b.unleased || !paused && b.clock() < b.terms.Until+killTime)
}

// alive reports whether the application runs or is paused. The caller holds world.mu.
func (b *boot) alive() bool {
	if b.app == nil || !b.killed.IsZero() && !time.Now().Before(b.killed) {
		return false
	}
	return b.unleased || b.clock() < b.terms.Until+b.terms.MaxPause+killTime
}

// signalTime is when a signal that holdfast sends now arrives: a frozen one sends nothing until it wakes. The caller holds world.mu.
func (b *boot) signalTime() time.Time { return timemath.Later(time.Now(), b.frozen) }

// simGuard is the guard of one application.
type simGuard struct {
	*boot
	lease *child.Lease
	start int // its place in the history
}

func (g simGuard) Pause() { g.do(func() { g.paused = g.signalTime() }) }

// Permit checks that an application goes on only if no other has started since its pause.
func (g simGuard) Permit(t guard.Terms) {
	g.change(func() {
		if g.app != g.lease || !g.alive() {
			return
		}
		before := g.writing()
		if t.Resumes != g.terms.Resumes {
			g.paused = time.Time{}
		}
		g.terms = t
		if before || !g.writing() {
			return
		}
		g.pauses++
		if g.start != len(g.starts) {
			g.violate("%s resumes its application after that of %s has started", g.name, g.starts[len(g.starts)-1].host.name)
		}
	})
}

func (b *boot) download(ctx context.Context, p replica.Position) (content image, at dbfile.WALPosition, err error) {
	err = b.node.host.Replica.Download(ctx, b.node.host.Replica.Increment(p).Key, func(body io.Reader) error {
		data, err := io.ReadAll(body)
		if err != nil {
			return err
		}
		var h ltx.Header
		err = h.UnmarshalBinary(data[:ltx.HeaderSize])
		b.do(func() { content, at = b.imageIn(data[ltx.HeaderSize:]), dbfile.PositionOf(h) })
		return err
	})
	return content, at, err
}

// pageOf returns the one page of a file, which names its image. The caller holds world.mu.
func (w *world) pageOf(db image) []byte {
	if _, known := w.imageIDs[db]; !known {
		w.imageIDs[db], w.images = uint32(len(w.images)), append(w.images, db)
	}
	return binary.BigEndian.AppendUint64(nil, uint64(w.imageIDs[db]))
}

func (w *world) imageIn(page []byte) image { return w.images[binary.BigEndian.Uint64(page)] }

// writeFrame ends a commit of the file. The caller holds world.mu.
func (b *boot) writeFrame() {
	if b.frames == nil {
		b.frames = map[dbfile.WALPosition]image{}
	}
	b.wal.Frames++
	b.frames[b.wal] = b.db
}

type simDisk struct{ *boot }

func (d simDisk) CheckPrograms(context.Context) error { return nil }
func (d simDisk) MoveAside() error                    { return nil }
func (d simDisk) OpenCopy(func()) host.StandbyCopy    { return simCopy{d.boot, d.node} }

func (d simDisk) Writable() (err error) {
	d.do(func() {
		if d.full {
			err = syscall.ENOSPC
		}
	})
	return err
}

func (d simDisk) Present() (exists bool) {
	d.do(func() { exists = d.exists })
	return exists
}

func (d simDisk) Inspect(_ context.Context, e *plan.Evidence) error {
	d.change(func() {
		d.exists, e.Marker, e.Empty, e.WAL, e.Sealed = true, d.db.marker, d.db.head == nil, d.wal, d.sealed
	})
	return d.powered.Err()
}

func (d simDisk) RequireEqual(ctx context.Context, p replica.Point) error {
	want, _, err := d.download(ctx, p.Position)
	d.do(func() {
		if p.TXID == 0 || err == nil && want != d.db {
			err = errkind.Refuse("the file differs from the replica")
		}
	})
	return err
}

func (d simDisk) LastUpload(epoch uint64) (at dbfile.WALPosition) {
	d.do(func() {
		if d.staged.Epoch == epoch {
			at = d.stagedAt
		}
	})
	return at
}

func (d simDisk) HasWriter() (console bool) {
	d.do(func() { console = d.console })
	return console
}

type simCopy struct {
	*boot
	s *node
}

func (c simCopy) Usable() bool {
	return simDisk{c.boot}.Present() && c.s.host.Dir.Role == replica.RoleStandby && !c.s.host.Dir.Discarded()
}
func (c simCopy) CheckFile(context.Context, bool) error { return c.powered.Err() }
func (c simCopy) Databases() int                        { return 1 }
func (c simCopy) CanLead(context.Context) error         { return nil }
func (c simCopy) LastVerified() time.Time               { return time.Time{} }
func (c simCopy) CheckReaders() error                   { return nil }
func (c simCopy) Hold() error                           { return nil }
func (c simCopy) Release()                              {}
func (c simCopy) Close()                                {}

func (c simCopy) Enter(epoch uint64) error {
	next := c.s.host.Dir.State
	next.Position.Epoch = epoch
	return c.s.host.Dir.Save(next)
}

// Bases has half of the promotions build on the bucket's files.
func (c simCopy) Bases(at replica.Position) map[string]*localfile.Base {
	if !c.alwaysBases && c.upTo(1) == 0 {
		return nil
	}
	return map[string]*localfile.Base{"": {Base: replica.Base{Position: at}}}
}

func (c simCopy) Advance(ctx context.Context, limit uint64) error {
	for next := c.s.host.Dir.Position; next.TXID < limit; {
		next.TXID++
		if err := c.update(ctx, c.s.host.Dir.Database, next); errors.Is(err, bucket.ErrNotFound) {
			break
		} else if err != nil {
			return err
		}
	}
	return nil
}

func (c simCopy) Restore(ctx context.Context, database string, p replica.Point) error {
	var takes time.Duration
	c.do(func() { c.restores, takes = c.restores+1, c.restoreTime })
	if !wait.Sleep(ctx, takes) {
		return ctx.Err()
	}
	return c.update(ctx, database, p.Position)
}

func (c simCopy) update(ctx context.Context, database string, at replica.Position) error {
	content, wal, err := c.download(ctx, at)
	if err != nil {
		return err
	}
	c.change(func() {
		if c.exists && !c.sealed {
			c.violate("%s overwrites a file that accepts writes", c.name)
		}
		c.exists, c.sealed, c.db, c.wal, c.unsynced = true, true, content, dbfile.WALPosition{}, 0
		c.staged, c.end, c.upload = replica.Position{}, replica.Position{}, wal
	})
	return c.s.host.Dir.Save(statedir.State{Role: replica.RoleStandby, Database: database, Position: at})
}

// commit adds a transaction that passes no gate to the file. The caller holds world.mu.
func (b *boot) commit() { b.add(&commit{parent: b.db.head, number: b.nextNumber()}) }

func (w *world) nextNumber() int {
	w.numbers++
	return w.numbers
}

func (b *boot) add(c *commit) {
	b.db.head = c
	b.commits, b.unsynced = append(b.commits, c), b.unsynced+1
	b.writeFrame()
}

// Spawn checks that the file has every commit that was replicated, confirmed or acknowledged.
func (w *simWriter) Spawn() (*child.Process, error) {
	w.change(func() {
		if w.isOvertaken() || w.reloadsUnaware(w.p) {
			return
		}
		w.replaceLoneHosts()
		if !w.db.head.includes(w.replicated) {
			w.violate("%s starts in epoch %d without the replicated commit %d", w.name, w.p.Epoch().Number, w.replicated.number)
		}
		if !w.db.head.includes(w.confirmed) {
			w.violate("%s starts without commit %d, which a sync has confirmed", w.name, w.confirmed.number)
		}
		w.requireAcknowledged()
	})
	return w.startApplication(w.p, func(start int) {
		if c := w.commitBehindGate(w.p, start); c != nil {
			w.syncAfter(func() { w.confirm(c) })
		}
	})
}

// requireAcknowledged compares the file with what a standby has promised, and with what plain Litestream would have kept.
// The caller holds world.mu.
func (b *boot) requireAcknowledged() {
	present := map[*commit]bool{}
	for c := b.db.head; c != nil; c = c.parent {
		present[c] = true
	}
	for _, c := range b.commits {
		if !present[c] && c.isOwed(c.unsynced) && !b.excused {
			b.violate("%s starts without the acknowledged commit %d (%+v)", b.name, c.number, c.promise)
		}
		if !present[c] {
			c.promise = promise{}
		}
	}
	b.excused = false
}

// reloadsUnaware reports whether a primary without a lease restarts its application after another host has replaced it.
// It would have kept running anyway, so it keeps its place in the history, and may still acknowledge nothing. The caller holds world.mu.
func (b *boot) reloadsUnaware(p *primary.Primary) bool {
	return b.unleased && b.app == p.Lease && b.starts[len(b.starts)-1].host != b.simHost
}

// startApplication checks that no other application runs, and then calls transact at its pace.
func (b *boot) startApplication(p *primary.Primary, transact func(start int)) (*child.Process, error) {
	var killed time.Time
	b.do(func() { killed = b.killed })
	wait.Sleep(b.powered, time.Until(killed)) // a frozen holdfast gets no further with a reload than its kill
	g, terms := simGuard{boot: b, lease: p.Lease}, p.Lease.Terms()
	if terms.Until > 0 && b.clock() >= terms.Until {
		return nil, errors.New("the lease has ended")
	}
	b.change(func() {
		if b.reloadsUnaware(p) {
			g.start = -b.nextNumber()
			b.started, b.killed = g.start, time.Time{}
			return
		}
		b.replaceLoneHosts()
		for _, other := range b.hosts {
			if other.boot.writing() && !b.unleased && !b.mayRunBeside(other.boot) {
				b.violate("%s starts its application while that of %s writes", b.name, other.name)
			}
		}
		epoch := p.Epoch().Number
		var previous uint64
		if n := len(b.starts); n > 0 {
			previous = b.starts[n-1].epoch
		}
		if epoch < previous && !b.isOvertaken() {
			b.violate("epoch %d runs after epoch %d", epoch, previous)
		}
		if terms.Until == 0 && !b.manual {
			b.violate("%s starts its application without a lease", b.name)
		}
		b.app, b.terms, b.killed, b.paused = p.Lease, terms, time.Time{}, time.Time{}
		b.hasRun = true
		b.starts = append(b.starts, start{b.simHost, epoch, time.Now(), b.beats[fmt.Sprintf("holdfast/heartbeats/%010d.json", previous)]})
		g.start, b.started = len(b.starts), len(b.starts)
	})
	b.running.Go(func() {
		for alive := true; alive && wait.Sleep(b.powered, commitEvery); {
			var commits bool
			b.do(func() {
				alive = b.started == g.start && b.alive()
				commits = alive && b.writing() && !b.full
			})
			if commits {
				transact(g.start)
			}
		}
	})
	return child.NewProcess(0, func() { b.do(func() { b.killed = b.signalTime() }) }, g), b.powered.Err()
}
