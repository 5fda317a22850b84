// Package sqlite has the commands that run a SQLite database, and the loop in which a host takes
// and changes its role. DESIGN.md lists the packages below it, and explains why the whole is safe.
package sqlite

import (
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
	"github.com/holdfast-db/holdfast/internal/sqlite/localfile"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
	"github.com/holdfast-db/holdfast/internal/sqlite/role"
	"github.com/holdfast-db/holdfast/internal/sqlite/routine"
	"github.com/holdfast-db/holdfast/internal/sqlite/shipping"
	"github.com/holdfast-db/holdfast/internal/sqlite/standby"
	"github.com/holdfast-db/holdfast/internal/sqlite/statedir"
	"github.com/holdfast-db/holdfast/internal/sys/fileops"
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

	policy    role.Policy
	promotion *stoppedPromotion      // the first step, if there is one
	replaced  *localfile.Replacement // that is to be adopted
	inherited statedir.State         // of a state directory that was deleted
}

func (o *Options) follows() bool { return o.policy != role.Replicate }

// node is one process of a host, from the lock of its state directory on.
type node struct {
	host       *host.Host
	options    Options
	promotions chan standby.Request
	rehearsed  bool   // it has shown that it could replace the process that has the lock
	stopPorts  func() // nil until it listens
}

// Run takes whichever role is free, and changes it by itself: it is the primary, or a standby
// that replaces a dead primary. It needs Exec and FenceAfter. It returns when ctx ends, when
// the application exits, or after an error that waiting cannot fix.
func Run(ctx context.Context, o Options) error {
	o.policy, o.Automatic = role.Run, true
	return run(ctx, o)
}

// Replicate runs the database as the primary until ctx ends, the application
// exits or another host is promoted. It restores a missing file first.
func Replicate(ctx context.Context, o Options) error {
	o.policy = role.Replicate
	return run(ctx, o)
}

// Follow keeps a standby up to date, and runs it as the primary once it is promoted.
func Follow(ctx context.Context, o Options) error {
	o.policy = role.Follow
	if o.Rejoin {
		o.policy = role.FollowAndRejoin
	}
	return run(ctx, o)
}

// run holds the lock and serves requests while the roles run. If the state directory is deleted
// meanwhile, it starts again with the state that it had.
func run(ctx context.Context, o Options) error {
	for {
		var restarts bool
		var cause role.Outcome
		err := eitherLayout(o, func(first Options) error {
			return runLocked(ctx, first, func(n *node) error {
				if err := n.prepareStart(ctx); err != nil {
					return err
				}
				if restarts, cause = n.runRoles(ctx); restarts {
					return n.prepareRestart(ctx, cause.Event, &o)
				}
				return cause.Err
			})
		})
		if err != nil || !restarts {
			return err
		}
		o.Log.Warn("starting again", "reason", cause.Err)
	}
}

// prepareStart does what comes before the first step.
func (n *node) prepareStart(ctx context.Context) error {
	n.adoptReplacement(ctx)
	if n.options.follows() && !n.host.Automatic {
		if n.host.Disk.Present() && n.host.Dir.Role == "" {
			return errkind.Refuse("%s exists and is not a standby: move it away, or choose another path", n.host.Shown)
		}
		return nil
	}
	if dir := n.host.Bucket.Directory(); dir != "" && (n.host.Dir.Role == "" || n.host.Force) { // the file:// bucket of a new database
		_ = os.Mkdir(dir, 0o700) // the first request explains a missing directory
	}
	return nil
}

// prepareRestart sets the options of the next start.
func (n *node) prepareRestart(ctx context.Context, cause role.Event, next *Options) error {
	next.inherited, next.promotion, next.replaced = n.host.Dir.State, nil, nil
	next.Force = cause == role.Replaced       // otherwise it was meant for the files of the first start
	next.inherited.Lone = statedir.Solitude{} // Litestream's local files may be gone
	switch cause {
	case role.Replaced:
		next.replaced = n.host.Replacement
		return n.host.RemoveRestoredState()
	case role.StateCopied:
		next.inherited.Node = rand.Text()
	default:
		if wait.Sleep(ctx, time.Second) { // a script may be about to put a directory there
			_ = os.MkdirAll(filepath.Dir(n.host.Path), 0o750)
		}
	}
	return nil
}

// eitherLayout calls f again with a directory if the path is free and the bucket turns out to hold one.
func eitherLayout(o Options, f func(Options) error) error {
	err := f(o)
	if errors.Is(err, replica.ErrDirectory) && !fileops.MayExist(o.Path) {
		o.Path += "/"
		err = f(o)
	}
	return err
}

func runLocked(ctx context.Context, o Options, roles func(*node) error) (err error) {
	n, err := newNode(ctx, o)
	if err != nil {
		return err
	}
	n.host.Replacement = o.replaced
	if err := n.checkGuard(); err != nil {
		return err
	}
	defer n.host.Directory.Create()()
	if n.host.Automatic {
		n.prepareSharing(ctx)
	}
	defer n.closePorts()
	defer n.host.Guest.End()
	if err := n.lock(ctx); err != nil {
		if n.host.Automatic && ctx.Err() != nil { // a deploy has removed the new version
			return nil
		}
		return err
	}
	defer n.host.Dir.Close()
	defer n.closePorts() // before the next process can have the lock
	n.outlastGuests()
	if err := n.host.Dir.Inherit(o.inherited); err != nil {
		return err
	}
	if !n.host.Guest.HasApplication() { // that is paused, and must never read a seal
		n.host.SealAtStart(ctx)
	}
	defer n.host.StampAtExit()
	n.prepareRoles(n.host.Dir.Path(statedir.CommitLogDir))
	n.host.Notices = n.host.NewNotifications()
	if !n.host.Guest.HasApplication() {
		n.host.Guest.End()
	}
	stop, err := n.serve(ctx)
	if err != nil {
		return err
	}
	defer stop()
	defer n.host.Notices.Flush(ctx)
	defer routine.Background(ctx, n.host.Notices.Run)()
	if o.follows() {
		defer routine.Background(ctx, n.host.SendReports)()
		defer routine.Background(ctx, n.host.WatchPrimary)()
	}
	if n.host.Automatic {
		defer routine.Background(ctx, n.host.Tidy)()
	}
	defer routine.Background(ctx, n.reportStartedWithRole)()
	err = roles(n)
	n.host.Notices.TellCrashLoop(ctx)
	return err
}

// prepareRoles follows the lock of the state directory.
func (n *node) prepareRoles(commitLog string) {
	n.host.Observer = failover.NewObserver(n.host.Replica, n.host.Clock, n.host.Dir.Node, n.host.FenceAfter)
	n.host.Receiver = shipping.NewReceiver(commitLog, n.host.Clock)
	n.host.Newcomer.Store(n.host.Dir.Role == "")
	n.host.ReportHealth(health.Starting)
}

// checkGuard says at the start what could keep the application running without a lease.
func (n *node) checkGuard() error {
	if n.host.Exec == "" {
		return nil
	}
	if !guard.Possible() {
		return errkind.Invalid("holdfast cannot find the application's processes: mount the /proc of this PID namespace")
	}
	for _, gap := range guard.Gaps(n.host.Exec, n.host.Environ) {
		n.host.Log.Warn("cannot guarantee that the application stops", "reason", gap)
	}
	return nil
}

// lock takes the state directory. A deployment may start this process before the last one has ended,
// and under `run` it is that one's guest meanwhile.
func (n *node) lock(ctx context.Context) (err error) {
	var told string
	for logged := false; ; logged = true {
		wasStopping := statedir.IsStopping(n.host.Path)
		if n.host.Dir, err = statedir.Lock(n.host.Path); n.host.Automatic && errors.Is(err, statedir.ErrDamaged) { // the file is then judged as a stranger's
			n.host.Log.Warn("removing a damaged state file", "error", err)
			_ = statedir.RemoveState(n.host.Path)
			n.host.Dir, err = statedir.Lock(n.host.Path)
		}
		if !errors.Is(err, statedir.ErrManaged) || ctx.Err() != nil || !n.host.Automatic && !wasStopping && !statedir.IsStopping(n.host.Path) {
			return err
		}
		if !logged {
			n.host.Log.Info("waiting for another holdfast process to end", "path", n.host.Shown)
			n.reportStarted() // that process looks after the file
		}
		if !n.host.Automatic {
			continue
		}
		cause := n.visit(ctx)
		if ctx.Err() != nil {
			return ctx.Err()
		}
		if cause != nil && cause.Error() != told {
			told = cause.Error()
			n.host.Log.Warn("cannot run the application beside that process", "reason", cause)
		}
	}
}

func newNode(ctx context.Context, o Options) (*node, error) {
	h, err := host.New(ctx, o.Path, o.Bucket, o.Settings, o.Log)
	if err != nil {
		return nil, err
	}
	return &node{host: h, options: o, promotions: make(chan standby.Request)}, nil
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
		h := n.host.CurrentHealth()
		return h.Ready || h.Role == replica.RoleStandby
	}
	for began := time.Now(); n.host.Exec == "" && !hasRole() && time.Since(began) < patience && wait.Sleep(ctx, 20*time.Millisecond); {
		continue
	}
	n.reportStarted()
}
