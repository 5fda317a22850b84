package instance

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/instance/proc"
	"github.com/holdfast-db/holdfast/internal/postgres/wal"
	"github.com/holdfast-db/holdfast/internal/sys/priority"
)

// postmaster starts, finds, signals and stops the Postgres process. It uses no SQL.
type postmaster struct {
	*env
	config *pgConfig

	onExit func() // runs after an exit, before the server counts as stopped

	procMu sync.Mutex // orders starts and stops
	srv    *server    // last started or discovered

	mu      sync.Mutex
	blocked string // processes that delay a stop

	lastCrash atomic.Pointer[Crash]
	oomKills  oomWatch
}

// newPostmaster does no I/O.
func newPostmaster(en *env, config *pgConfig) *postmaster {
	return &postmaster{env: en, config: config}
}

// server is one postmaster process on the data directory.
type server struct {
	proc.Process
	managed      bool // started by this or an earlier agent process
	exited       chan struct{}
	logOffset    int64       // log size at its start; -1 if unknown
	syncVerified atomic.Bool // commits are known to wait for the standbys in the SSN
	noXIDs       atomic.Bool // the last probe was refused a transaction ID

	stopSent atomic.Bool // the agent is stopping it, and may kill it

	limits atomic.Pointer[serverLimits] // nil until known
	zeroed atomic.Pointer[bool]         // see hasZeroedCatalog; nil until a login is refused
}

// hasExited does not block.
func (s *server) hasExited() bool {
	select {
	case <-s.exited:
		return true
	default:
		return false
	}
}

// current returns the running server, or nil.
func (pm *postmaster) current() *server {
	pm.procMu.Lock()
	defer pm.procMu.Unlock()
	return pm.currentLocked()
}

// currentLocked is current for a caller that holds procMu.
func (pm *postmaster) currentLocked() *server {
	if pm.srv == nil || pm.srv.hasExited() {
		return nil
	}
	return pm.srv
}

// runningPID returns the process ID of the running server, managed or not, or 0.
func (pm *postmaster) runningPID() int {
	if s := pm.current(); s != nil {
		return s.PID
	}
	return 0
}

// launch forks the postmaster and does not wait for it to be ready. It checks ctx under
// procMu, so a cancelled start cannot follow the stop that cancelled it. The data directory is
// not touched under procMu.
func (pm *postmaster) launch(ctx context.Context) (started *server, err error) {
	walSync := pm.config.walSyncMethod() // reads the data directory, so call it before locking
	limits := startLimits(pm.env)        // likewise
	ssn := pm.config.wantedSSN()
	pm.procMu.Lock()
	defer pm.procMu.Unlock()
	if ctx.Err() != nil {
		return nil, context.Cause(ctx)
	}
	if pm.currentLocked() != nil {
		return nil, errors.New("a server is already running")
	}
	mark := strconv.FormatInt(time.Now().UnixNano(), 36)
	// Write the marker first, so that the server is recognized even if the agent dies now.
	if err := pm.writeVolatile(pm.startMarkerPath(), []byte(mark)); err != nil {
		return nil, err
	}
	if err := pm.writeListenConf(); err != nil {
		return nil, err
	}
	defer func() {
		if started == nil {
			_ = os.Remove(pm.listenConfPath())
		}
	}()
	log, err := os.OpenFile(pm.logPath(), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		return nil, err
	}
	defer log.Close()
	at, err := log.Seek(0, io.SeekEnd)
	if err != nil {
		return nil, err
	}
	lock, err := pm.lockServer()
	if err != nil {
		return nil, err
	}
	defer lock.Close()
	null, err := os.Open(os.DevNull)
	if err != nil {
		return nil, err
	}
	defer null.Close()
	path := filepath.Join(pm.cfg.BinDir, "postgres")
	args := []string{path, "-D", pm.cfg.DataDir}
	for name, value := range commandLineSettings {
		args = append(args, "-c", name+"="+value(pm.env))
	}
	args = append(args, "-c", "wal_sync_method="+walSync)
	args = append(args, limits.args()...)
	pidfd := -1
	levels, _ := priority.Current()
	pid, err := syscall.ForkExec(path, args, &syscall.ProcAttr{
		// The postmaster inherits the agent's OOM protection, but its backends must not.
		Dir: "/", Env: append(pm.serverEnv(), proc.StartMarkerEnv+"="+mark, "PG_OOM_ADJUST_FILE=/proc/self/oom_score_adj", "PG_OOM_ADJUST_VALUE="+strconv.Itoa(levels.Supervised.OOMScore)),
		Files: []uintptr{null.Fd(), log.Fd(), log.Fd(), lock.Fd()},
		Sys:   &syscall.SysProcAttr{Setsid: true, Credential: pm.user.credential(), PidFD: &pidfd},
	})
	if err != nil {
		return nil, fmt.Errorf("start %s: %w", path, err)
	}
	lowerServer(pm.cfg.DataDir, pid)
	p, err := identifyChild(pid)
	if err != nil {
		_ = unix.Close(pidfd)
		return nil, err
	}
	s := &server{Process: p, managed: true, exited: make(chan struct{}), logOffset: at}
	s.limits.Store(limits)
	if ssn != "" && ssn == pm.config.wantedSSN() { // an SSN set at startup needs no verification
		if err := pm.markSyncVerified(pm.ctx, s); err != nil {
			pm.log.Warn("cannot mark synchronous replication as verified", "error", err)
		}
	}
	pm.srv = s
	pm.watchExit(s, pidfd)
	return s, nil
}

// listenConf repeats the listen settings of the command line. Without it every reload would
// report a pending restart, because the durable configuration differs.
func (pm *postmaster) listenConf() string {
	var b strings.Builder
	b.WriteString("# Written by holdfast for the server that runs now.\n")
	for _, name := range []string{"listen_addresses", "port", "unix_socket_directories", "unix_socket_permissions", "cluster_name"} {
		fmt.Fprintf(&b, "%s = %s\n", name, quoteValue(commandLineSettings[name](pm.env)))
	}
	return b.String()
}

func (pm *postmaster) writeListenConf() error {
	return pm.writeVolatile(pm.listenConfPath(), []byte(pm.listenConf()))
}

// errLocked means that processes of an earlier managed start still exist.
var errLocked = errors.New("processes of the previous server are still running")

// lockServer takes the file lock that all processes of a managed start inherit. It reveals a
// postmaster that has not yet changed into its data directory.
func (pm *postmaster) lockServer() (*os.File, error) {
	var f *os.File
	err := pm.user.as(func() (err error) {
		f, err = os.OpenFile(pm.lockPath(), os.O_RDWR|os.O_CREATE, 0o600)
		return err
	})
	if err != nil {
		return nil, err
	}
	if err := unix.Flock(int(f.Fd()), unix.LOCK_EX|unix.LOCK_NB); err != nil {
		f.Close()
		if errors.Is(err, unix.EWOULDBLOCK) {
			err = errLocked
		}
		return nil, err
	}
	return f, nil
}

// locked reports whether a process of a managed start exists.
func (pm *postmaster) locked() bool {
	f, err := pm.lockServer()
	if err == nil {
		_ = unix.Flock(int(f.Fd()), unix.LOCK_UN) // a child that was just forked shares the file until its exec
		f.Close()
	}
	return errors.Is(err, errLocked)
}

// discoverTimeout bounds the wait for a lock holder to become recognizable as Postgres.
const discoverTimeout = time.Second

// discover takes over a running server that is not tracked yet.
func (pm *postmaster) discover() {
	pm.procMu.Lock()
	defer pm.procMu.Unlock()
	if pm.currentLocked() != nil || pm.converting.Load() {
		return
	}
	all := proc.InDataDir(pm.cfg.DataDir)
	for began := time.Now(); len(all) == 0 && pm.locked() && time.Since(began) < discoverTimeout; all = proc.InDataDir(pm.cfg.DataDir) {
		time.Sleep(time.Millisecond)
	}
	for _, p := range all {
		if !p.IsPostmaster() {
			continue
		}
		pidfd, err := unix.PidfdOpen(p.PID, 0)
		if err != nil || !p.Alive() {
			if err == nil {
				_ = unix.Close(pidfd)
			}
			continue
		}
		s := &server{Process: p, exited: make(chan struct{}), logOffset: -1}
		mark, err := os.ReadFile(pm.startMarkerPath())
		s.managed = err == nil && len(mark) > 0 && p.StartMarker() == string(mark)
		if !s.managed {
			pm.log.Warn("found unmanaged Postgres running on the data directory", "pid", p.PID)
		} else if err := pm.writeListenConf(); err != nil {
			pm.log.Warn("cannot write listen settings", "error", err)
		}
		if s.managed { // perhaps by a release that did not lower it
			lowerServer(pm.cfg.DataDir, p.PID)
		}
		known, err := os.ReadFile(pm.syncVerifiedPath())
		s.syncVerified.Store(s.managed && err == nil && string(known) == s.ID())
		pm.srv = s
		pm.watchExit(s, pidfd)
		return
	}
}

// watchExit waits in the background for s to exit. onExit runs before another start is
// possible.
func (pm *postmaster) watchExit(s *server, pidfd int) {
	exit := make(chan *unix.WaitStatus, 1)
	go pm.watchCrash(s, exit) // not waited for: the log's disk may hang
	pm.wg.Add(1)
	go func() {
		defer pm.wg.Done()
		defer close(exit)
		defer func() { _ = unix.Close(pidfd) }()
		end, err := unix.Eventfd(0, unix.EFD_CLOEXEC)
		wait := -1
		if err != nil {
			end, wait = -1, 200 // milliseconds; poll passes over a negative descriptor
		} else {
			defer func() { _ = unix.Close(end) }()
			told := make(chan struct{})
			stop := context.AfterFunc(pm.ctx, func() {
				defer close(told)
				_, _ = unix.Write(end, binary.NativeEndian.AppendUint64(nil, 1))
			})
			defer func() {
				if !stop() {
					<-told
				}
			}()
		}
		for pm.ctx.Err() == nil {
			fds := []unix.PollFd{{Fd: int32(pidfd), Events: unix.POLLIN}, {Fd: int32(end), Events: unix.POLLIN}}
			_, err := unix.Poll(fds, wait)
			if errors.Is(err, unix.EINTR) || err == nil && fds[0].Revents == 0 {
				continue
			}
			// Reap it if it is our child.
			status := new(unix.WaitStatus)
			if reaped, _ := unix.Wait4(s.PID, status, unix.WNOHANG, nil); reaped != s.PID {
				status = nil
			}
			exit <- status
			pm.onExit()
			_ = os.Remove(pm.listenConfPath())
			close(s.exited)
			pm.pollNow()
			return
		}
	}()
}

// untilExit returns a context that is cancelled when s exits.
func untilExit(ctx context.Context, s *server) (context.Context, func()) {
	ctx, cancel := context.WithCancelCause(ctx)
	go func() {
		select {
		case <-s.exited:
			cancel(errNotRunning)
		case <-ctx.Done():
		}
	}()
	return ctx, func() { cancel(nil) }
}

// reload sends SIGHUP to the server, if one is running.
func (pm *postmaster) reload() {
	if s := pm.current(); s != nil {
		_ = proc.Signal(s.Process, syscall.SIGHUP)
	}
}

// wakeReplay makes the startup process reload and look for more WAL. Signalling the postmaster
// would make every process reload.
func (pm *postmaster) wakeReplay() {
	s := pm.current()
	if s == nil {
		return
	}
	for _, p := range proc.Children(pm.cfg.DataDir, s.PID) {
		if p.IsStartup() {
			_ = proc.Signal(p, syscall.SIGHUP)
		}
	}
}

// awaitedSegment returns the WAL segment that replay waits for, or "".
func (pm *postmaster) awaitedSegment() string {
	if s := pm.current(); s != nil {
		for _, p := range proc.Children(pm.cfg.DataDir, s.PID) {
			if _, name, ok := strings.Cut(p.Title, "startup waiting for "); ok {
				return strings.TrimSpace(name)
			}
		}
	}
	return ""
}

// replayedSegment returns the WAL segment that replay reads or waits for, or "". It works while the
// server refuses connections.
func (pm *postmaster) replayedSegment() string {
	if s := pm.current(); s != nil {
		for _, p := range proc.Children(pm.cfg.DataDir, s.PID) {
			if p.IsStartup() {
				return segmentName.FindString(p.Title)
			}
		}
	}
	return ""
}

var segmentName = regexp.MustCompile(`[0-9A-F]{24}`)

// requireNotPrimary fails if a server is running out of recovery.
func (pm *postmaster) requireNotPrimary() error {
	if pm.current() == nil {
		return nil
	}
	ctl, err := wal.ReadControl(pm.cfg.DataDir)
	if err != nil {
		return err
	}
	if ctl.State == wal.InProduction {
		return errors.New("the server is running as a primary: stop it first")
	}
	return nil
}

// receivers returns the processes that are, or may become, walreceivers, including orphans of
// a killed postmaster.
func (pm *postmaster) receivers() []proc.Process {
	all := proc.InDataDir(pm.cfg.DataDir)
	return slices.DeleteFunc(slices.Clone(all), func(p proc.Process) bool {
		switch classifyReceiver(p.Title) {
		case receiver:
			return false
		case untitled:
			return !slices.ContainsFunc(all, func(q proc.Process) bool { return q.PID == p.PPID })
		}
		return true
	})
}

// isClient reports whether p serves a role that client access controls.
func isClient(p proc.Process) bool {
	user, ok := p.ClientUser()
	return ok && user != roleAgent && user != roleRescue && user != roleReplication && user != roleRewind
}

// markSyncVerified records that commits on s wait for standbys, unless the wanted SSN has
// become empty. The record survives an agent restart, because verifying again would stall
// clients.
func (pm *postmaster) markSyncVerified(within context.Context, s *server) error {
	return pm.config.withWantedSSN(func(ssn string) error {
		if within.Err() != nil {
			return context.Cause(within)
		}
		if ssn == "" {
			return nil
		}
		s.syncVerified.Store(true)
		return pm.writeVolatile(pm.syncVerifiedPath(), []byte(s.ID()))
	})
}

// clearSyncVerified withdraws that record, because an empty SSN is or may have been in effect.
func (pm *postmaster) clearSyncVerified(s *server) error {
	return pm.config.withWantedSSN(func(string) error {
		s.syncVerified.Store(false)
		return remove(pm.syncVerifiedPath())
	})
}

// limitsTooLow reports whether the last server, running or not, met WAL that it cannot replay with
// its limits.
func (pm *postmaster) limitsTooLow() bool {
	pm.procMu.Lock()
	s := pm.srv
	pm.procMu.Unlock()
	if s == nil || s.limits.Load() == nil {
		return false
	}
	primary, _ := wal.ReadLimits(pm.cfg.DataDir)
	need, _ := s.limits.Load().restartNeed(primary)
	return need == cluster.RestartRequired
}

// stopSlotSync ends the slot synchronization worker. A promotion waits for it, and it may be
// waiting for the dead primary.
func (pm *postmaster) stopSlotSync(s *server) {
	if !pm.config.slotSync().Enabled {
		return
	}
	for _, p := range proc.Children(pm.cfg.DataDir, s.PID) {
		if proc.IsAuxiliary(p.Title, "slotsync worker") {
			_ = proc.Signal(p, syscall.SIGTERM)
		}
	}
}

// ServerPID returns the running postmaster's process ID, or 0.
func (pm *postmaster) ServerPID() int {
	if s := pm.current(); s != nil && s.managed {
		return s.PID
	}
	return 0
}

// receiverState classifies a child of the postmaster.
type receiverState uint8

const (
	notReceiver receiverState = iota
	receiver
	untitled // forked, but has not set its title yet
)

// classifyReceiver classifies a process title. A child that still has the postmaster's title
// may become anything.
func classifyReceiver(title string) receiverState {
	if !strings.HasPrefix(title, "postgres: ") {
		if title == "" {
			return notReceiver // exiting
		}
		return untitled
	}
	if proc.IsAuxiliary(title, "walreceiver") {
		return receiver
	}
	return notReceiver
}

// errNotRunning is returned where a running Postgres is needed.
var errNotRunning = errors.New("postgres is not running")

// lowerServer takes a managed server below the agent. The postmaster keeps the agent's protection from
// the OOM killer. It comes first, so that new children inherit its nice value.
func lowerServer(dir string, postmaster int) {
	levels, raised := priority.Current()
	if !raised {
		return
	}
	priority.Lower(postmaster, priority.Level{Nice: levels.Supervised.Nice, OOMScore: levels.Own.OOMScore})
	for _, child := range proc.Children(dir, postmaster) {
		priority.Lower(child.PID, levels.Supervised)
	}
}

func (pm *postmaster) lockPath() string { return filepath.Join(pm.cfg.RunDir, "server.lock") }

func (pm *postmaster) startMarkerPath() string { return filepath.Join(pm.cfg.RunDir, "started") }

func (pm *postmaster) syncVerifiedPath() string { return filepath.Join(pm.cfg.RunDir, "waits") }
