// Package sqlite has the commands that run a SQLite database, and the loop in which a host takes
// and changes its role. DESIGN.md lists the packages below it, and explains why the whole is safe.
package sqlite

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"time"

	"github.com/holdfast-db/holdfast/internal/infra/bucket"
	"github.com/holdfast-db/holdfast/internal/sqlite/errkind"
	"github.com/holdfast-db/holdfast/internal/sqlite/failover"
	"github.com/holdfast-db/holdfast/internal/sqlite/guard"
	"github.com/holdfast-db/holdfast/internal/sqlite/health"
	"github.com/holdfast-db/holdfast/internal/sqlite/host"
	"github.com/holdfast-db/holdfast/internal/sqlite/layout"
	"github.com/holdfast-db/holdfast/internal/sqlite/primary"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
	"github.com/holdfast-db/holdfast/internal/sqlite/routine"
	"github.com/holdfast-db/holdfast/internal/sqlite/shipping"
	"github.com/holdfast-db/holdfast/internal/sqlite/standby"
	"github.com/holdfast-db/holdfast/internal/sqlite/statedir"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// Options configures a primary or a standby.
type Options struct {
	Path   string
	Bucket bucket.Options
	Log    *slog.Logger
	host.Settings

	Listen string
	// StandbyListen is the application's address, at which a standby of Run answers a deploy's health check. It is optional.
	StandbyListen string
	Rejoin        bool   // make a superseded primary a standby
	Started       func() // called once other programs may use the file; optional

	follows   bool           // set by Run and Follow
	replaced  bool           // the application has just replaced its databases
	inherited statedir.State // of a state directory that was deleted
}

// node is the role loop of one host.
type node struct {
	*host.Host
	options    Options
	promotions chan standby.Request
	contacted  bool   // the bucket has answered once
	rehearsed  bool   // it has shown that it could replace the process that has the lock
	stopPorts  func() // nil until it listens
}

// Replicate runs the database as the primary until ctx ends, the application
// exits or another host is promoted. It restores a missing file first.
func Replicate(ctx context.Context, o Options) error {
	return run(ctx, o, func(n *node) error {
		n.createDirectory()
		n.tellOutage(ctx)
		return n.lead(ctx, n.replicate)
	})
}

// createDirectory creates the file:// bucket of a new database.
func (n *node) createDirectory() {
	if dir := n.Bucket.Directory(); dir != "" && (n.Dir.Role == "" || n.Force) {
		_ = os.Mkdir(dir, 0o700) // the first request explains a missing directory
	}
}

// Follow keeps a standby up to date, and runs it as the primary once it is promoted.
func Follow(ctx context.Context, o Options) error {
	o.follows = true
	return run(ctx, o, func(n *node) error { return n.runFollow(ctx) })
}

func (n *node) runFollow(ctx context.Context) error {
	if n.Disk.Present() && n.Dir.Role == "" {
		return errkind.Refuse("%s exists and is not a standby: move it away, or choose another path", n.Shown)
	}
	for {
		start := n.follow
		if n.Disk.Present() && n.Dir.Role == replica.RolePrimary {
			start = n.replicate
		}
		err := n.lead(ctx, start)
		if !n.options.Rejoin || !errors.Is(err, host.ErrSuperseded) {
			return err
		}
		n.ReportHealth(health.Starting)
		if err := n.rejoin(ctx); err != nil {
			return err
		}
	}
}

// run holds the lock and serves requests while role runs. If the state directory is deleted
// meanwhile, it starts again with the state that it had.
func run(ctx context.Context, o Options, role func(*node) error) error {
	keepState := func(n *node) error {
		n.adoptReplacement(ctx)
		err := role(n)
		o.inherited = n.Dir.State
		if errors.Is(err, primary.ErrStateReplaced) {
			return cmp.Or(n.RemoveRestoredState(), err)
		}
		if errors.Is(err, host.ErrCopied) {
			o.inherited.Node = rand.Text()
		} else if errors.Is(err, statedir.ErrLost) && wait.Sleep(ctx, time.Second) { // a script may be about to put a directory there
			_ = os.MkdirAll(filepath.Dir(n.Path), 0o750)
		}
		return err
	}
	for {
		err := eitherLayout(o, func(o Options) error { return runLocked(ctx, o, keepState) })
		o.replaced = errors.Is(err, primary.ErrStateReplaced)
		if !errors.Is(err, statedir.ErrLost) && !errors.Is(err, host.ErrCopied) && !o.replaced {
			return err
		}
		o.Log.Warn("starting again", "reason", err)
		o.Force = o.replaced // otherwise it was meant for the files of the first start
	}
}

// eitherLayout calls f again with a directory if the path is free and the bucket turns out to hold one.
func eitherLayout(o Options, f func(Options) error) error {
	err := f(o)
	if errors.Is(err, replica.ErrDirectory) && !layout.Exists(o.Path) {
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
	n.AdoptsReplacement = o.replaced
	if err := n.checkGuard(); err != nil {
		return err
	}
	defer n.Directory.Create()()
	if n.Automatic {
		n.prepareSharing(ctx)
	}
	defer n.closePorts()
	defer n.Guest.End()
	if err := n.lock(ctx); err != nil {
		if n.Automatic && ctx.Err() != nil { // a deploy has removed the new version
			return nil
		}
		return err
	}
	defer n.Dir.Close()
	defer n.closePorts() // before the next process can have the lock
	n.outlastGuests()
	if err := n.Dir.Inherit(o.inherited); err != nil {
		return err
	}
	if !n.Guest.HasApplication() { // that is paused, and must never read a seal
		n.SealAtStart(ctx)
	}
	defer n.StampAtExit()
	n.prepareRoles(n.Dir.Path(statedir.CommitLogDir))
	n.Notices = n.NewNotifications()
	if !n.Guest.HasApplication() {
		n.Guest.End()
	}
	stop, err := n.serve(ctx)
	if err != nil {
		return err
	}
	defer stop()
	defer n.Notices.Flush(ctx)
	defer routine.Background(ctx, n.Notices.Run)()
	if o.follows {
		defer routine.Background(ctx, n.SendReports)()
		defer routine.Background(ctx, n.WatchPrimary)()
	}
	if n.Automatic {
		defer routine.Background(ctx, n.Tidy)()
	}
	defer routine.Background(ctx, n.reportStartedWithRole)()
	err = role(n)
	n.Notices.TellCrashLoop(ctx)
	return err
}

// prepareRoles follows the lock of the state directory.
func (n *node) prepareRoles(commitLog string) {
	n.Observer = failover.NewObserver(n.Replica, n.Clock, n.Dir.Node, n.FenceAfter)
	n.Receiver = shipping.NewReceiver(commitLog, n.Clock)
	n.Newcomer.Store(n.Dir.Role == "")
	n.ReportHealth(health.Starting)
}

// checkGuard says at the start what could keep the application running without a lease.
func (n *node) checkGuard() error {
	if n.Exec == "" {
		return nil
	}
	if !guard.Possible() {
		return errkind.Invalid("holdfast cannot find the application's processes: mount the /proc of this PID namespace")
	}
	for _, gap := range guard.Gaps(n.Exec, n.Environ) {
		n.Log.Warn("cannot guarantee that the application stops", "reason", gap)
	}
	return nil
}

// lock takes the state directory. A deployment may start this process before the last one has ended,
// and under `run` it is that one's guest meanwhile.
func (n *node) lock(ctx context.Context) (err error) {
	var told string
	for logged := false; ; logged = true {
		wasStopping := statedir.IsStopping(n.Path)
		if n.Dir, err = statedir.Lock(n.Path); n.Automatic && errors.Is(err, statedir.ErrDamaged) { // the file is then judged as a stranger's
			n.Log.Warn("removing a damaged state file", "error", err)
			_ = statedir.RemoveState(n.Path)
			n.Dir, err = statedir.Lock(n.Path)
		}
		if !errors.Is(err, statedir.ErrManaged) || ctx.Err() != nil || !n.Automatic && !wasStopping && !statedir.IsStopping(n.Path) {
			return err
		}
		if !logged {
			n.Log.Info("waiting for another holdfast process to end", "path", n.Shown)
			n.reportStarted() // that process looks after the file
		}
		if !n.Automatic {
			continue
		}
		cause := n.visit(ctx)
		if ctx.Err() != nil {
			return ctx.Err()
		}
		if cause != nil && cause.Error() != told {
			told = cause.Error()
			n.Log.Warn("cannot run the application beside that process", "reason", cause)
		}
	}
}

func newNode(ctx context.Context, o Options) (*node, error) {
	h, err := host.New(ctx, o.Path, o.Bucket, o.Settings, o.Log)
	if err != nil {
		return nil, err
	}
	return &node{Host: h, options: o, promotions: make(chan standby.Request)}, nil
}

func (n *node) reportStarted() {
	if n.options.Started != nil {
		n.options.Started()
	}
}

// reportStartedWithRole holds back an application that holdfast does not start, which could not write if it met the seal.
func (n *node) reportStartedWithRole(ctx context.Context) {
	const patience = 15 * time.Second
	hasRole := func() bool {
		h := n.CurrentHealth()
		return h.Ready || h.Role == replica.RoleStandby
	}
	for began := time.Now(); n.Exec == "" && !hasRole() && time.Since(began) < patience && wait.Sleep(ctx, 20*time.Millisecond); {
		continue
	}
	n.reportStarted()
}

func (n *node) follow(ctx context.Context) error {
	if !n.Automatic && n.resumeSession(ctx) {
		n.awaitBucketWhileNeeded(ctx)
	}
	n.Guest.End()
	n.openStandIn(ctx)
	return standby.Run(ctx, n.Host, n.promotions)
}
