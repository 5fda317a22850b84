// Package sqlite runs a SQLite database as a primary or a standby. Litestream
// uploads and restores it; this package adds epochs, fencing, promotion and lag
// alarms. DESIGN.md explains why it is safe.
package sqlite

import (
	"context"
	"crypto/rand"
	"errors"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"sync/atomic"
	"time"

	"github.com/holdfast-db/holdfast/internal/infra/bucket"
	"github.com/holdfast-db/holdfast/internal/infra/notify"
	"github.com/holdfast-db/holdfast/internal/sqlite/failover"
	"github.com/holdfast-db/holdfast/internal/sqlite/guard"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// LagMargin is what the default MaxLag adds to the interval.
const LagMargin = 5 * time.Second

// Options configures a primary or a standby.
type Options struct {
	Path   string
	Bucket bucket.Options
	Log    *slog.Logger
	Settings
}

// Settings are the options that hold for a host, whichever file is concerned.
type Settings struct {
	Litestream  string        // path of the program
	Interval    time.Duration // between uploads, and between a standby's polls
	MaxLag      time.Duration // raises an alarm
	Retention   time.Duration
	FenceAfter  time.Duration       // stop the application when the bucket is unreachable this long; 0 never
	Stretch     bool                // FenceAfter is the default, which a slow bucket may lengthen
	PeerAddress string              // of Listen, for other hosts; enables promises
	StopTimeout time.Duration       // from SIGTERM to SIGKILL
	Exec        string              // shell command that runs while this host is the primary
	Precede     func() (end func()) // see priority.Precede; optional
	HealthURL   string              // of the application; optional
	Listen      string
	Token       string // for /metrics
	Notify      notify.Settings
	Force       bool   // make the local file the newest state
	Rejoin      bool   // make a superseded primary a standby
	Started     func() // called once other programs may use the file; optional

	Environ        []string
	Stdin          io.Reader
	Stdout, Stderr io.Writer

	automatic bool  // set by Run
	follows   bool  // set by Run and Follow
	inherited state // of a state directory that was deleted
}

// node is a host: the one process that manages a database file or a directory, in any role.
type node struct {
	Settings
	*fileOwner
	disk    disk
	clock   failover.Clock
	askPeer func(ctx context.Context, address string, request []byte) ([]byte, error)

	health     atomic.Pointer[func() Health] // of the current role
	promotions chan promotionRequest
	observer   *failover.Observer
	upstream   upstream
	notices    *notifications
	claims     int  // made by this process
	contacted  bool // the bucket has answered once

	asked     atomic.Int64  // on clock, when the primary last asked for a promise; 0 if it never has
	joined    atomic.Bool   // the bucket holds this host's database, so the host may report itself
	reported  atomic.Bool   // the bucket has its report as a standby
	fit       atomic.Bool   // as a standby, it could take over when it last checked
	stretched time.Duration // the lease for a slow bucket; 0 otherwise
	probe     diskProbe
	tidyNow   signal

	stoppedCleanly bool // its last run as the primary ended with every commit in the bucket
}

// Replicate runs the database as the primary until ctx ends, the application
// exits or another host is promoted. It restores a missing file first.
func Replicate(ctx context.Context, o Options) error {
	return run(ctx, o, func(n *node) error {
		n.createDirectory()
		n.notices.tellOutage(ctx)
		return n.lead(ctx, n.replicate)
	})
}

// createDirectory creates the file:// bucket of a new database.
func (n *node) createDirectory() {
	if dir := n.Bucket.Directory(); dir != "" && (n.dir.Role == "" || n.Force) {
		_ = os.Mkdir(dir, 0o700) // the first request explains a missing directory
	}
}

// Follow keeps a standby up to date, and runs it as the primary once it is promoted.
func Follow(ctx context.Context, o Options) error {
	o.follows = true
	return run(ctx, o, func(n *node) error {
		if n.disk.present() && n.dir.Role == "" {
			return refuse("%s exists and is not a standby: move it away, or choose another path", n.shown)
		}
		for {
			start := n.follow
			if exists(n.Path) && n.dir.Role == rolePrimary {
				start = n.replicate
			}
			err := n.lead(ctx, start)
			if !n.Rejoin || !errors.Is(err, errSuperseded) {
				return err
			}
			n.reportHealth(starting)
			if err := n.rejoin(ctx); err != nil {
				return err
			}
		}
	})
}

// run holds the lock and serves requests while role runs. If the state directory is deleted
// meanwhile, it starts again with the state that it had.
func run(ctx context.Context, o Options, role func(*node) error) error {
	keepState := func(n *node) error {
		err := role(n)
		if o.inherited = n.dir.state; errors.Is(err, errCopied) {
			o.inherited.Node = rand.Text()
		} else if errors.Is(err, errStateLost) && wait.Sleep(ctx, restartDelay) { // a script may be about to put a directory there
			_ = os.MkdirAll(filepath.Dir(n.Path), 0o750)
		}
		return err
	}
	for {
		err := eitherLayout(o, func(o Options) error { return runLocked(ctx, o, keepState) })
		if !errors.Is(err, errStateLost) && !errors.Is(err, errCopied) {
			return err
		}
		o.Log.Warn("starting again", "reason", err)
		o.Force = false // it was meant for the files of the first start
	}
}

// eitherLayout calls f again with a directory if the path is free and the bucket turns out to hold one.
func eitherLayout(o Options, f func(Options) error) error {
	err := f(o)
	if errors.Is(err, replica.ErrDirectory) && !exists(o.Path) {
		o.Path += "/"
		err = f(o)
	}
	return err
}

func runLocked(ctx context.Context, o Options, role func(*node) error) (err error) {
	n, err := newNode(ctx, o)
	if err != nil {
		return err
	}
	if err := n.checkGuard(); err != nil {
		return err
	}
	defer n.directory.create()()
	if err := n.lock(ctx); err != nil {
		return err
	}
	defer n.dir.close()
	if err := n.dir.inherit(n.inherited); err != nil {
		return err
	}
	n.sealAtStart(ctx)
	defer n.stampAtExit()
	n.observer = failover.NewObserver(n.replica, n.clock, n.identity(), n.FenceAfter)
	n.reportHealth(starting)
	n.notices = newNotifications(n)
	stop, err := n.serve(ctx)
	if err != nil {
		return err
	}
	defer stop()
	defer n.notices.flush(ctx)
	defer background(ctx, n.notices.run)()
	if n.follows {
		defer background(ctx, n.sendReports)()
		defer background(ctx, n.watchPrimary)()
	}
	if n.automatic {
		defer background(ctx, n.tidy)()
	}
	n.reportStarted()
	err = role(n)
	n.notices.tellCrashLoop(ctx)
	return err
}

// checkGuard says at the start what could keep the application running without a lease.
func (n *node) checkGuard() error {
	if n.Exec == "" {
		return nil
	}
	if !guard.Possible() {
		return invalid("holdfast cannot find the application's processes: mount the /proc of this PID namespace")
	}
	for _, gap := range guard.Gaps(n.Exec, n.Environ) {
		n.Log.Warn("cannot guarantee that the application stops", "reason", gap)
	}
	return nil
}

// lock takes the state directory. A deployment may start this process before the last one has ended.
func (n *node) lock(ctx context.Context) (err error) {
	for logged := false; ; logged = true {
		wasStopping := isStopping(n.Path)
		if n.dir, err = lockStateDir(n.Path); n.automatic && errors.Is(err, errStateDamaged) { // the file is then judged as a stranger's
			n.Log.Warn("removing a damaged state file", "error", err)
			_ = removeState(n.Path)
			n.dir, err = lockStateDir(n.Path)
		}
		if !errors.Is(err, errManaged) || ctx.Err() != nil || !n.automatic && !wasStopping && !isStopping(n.Path) {
			return err
		}
		if !logged {
			n.Log.Info("waiting for another holdfast process to end", "path", n.shown)
			n.reportStarted() // that process looks after the file
		}
	}
}

func newNode(ctx context.Context, o Options) (*node, error) {
	path, err := resolvePath(o.Path)
	if err != nil {
		return nil, err
	}
	access, err := o.Bucket.Resolved(ctx) // Litestream has other defaults
	if err != nil {
		return nil, invalid("%w", err)
	}
	r, err := replica.Open(ctx, access)
	if err != nil {
		return nil, invalid("%w", err)
	}
	n := &node{Settings: o.Settings, clock: guard.Clock, askPeer: postToPeer, tidyNow: newSignal(), promotions: make(chan promotionRequest)}
	n.fileOwner, n.disk = newFileOwner(path, access, r, o.Log), localDisk{n}
	n.mayOffload, n.reportStray = n.joined.Load, func(path string) { n.notices.foundStrayWrite(path) }
	return n, checkLitestream(ctx, n.Litestream)
}

func (n *node) reportStarted() {
	if n.Started != nil {
		n.Started()
	}
}

func (n *node) reportHealth(f func() Health) { n.health.Store(&f) }
