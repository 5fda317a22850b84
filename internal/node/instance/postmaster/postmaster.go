// Package postmaster starts, finds, signals and stops the Postgres process, and reads its log. It uses no
// SQL connection.
package postmaster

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
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgconf"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgenv"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgname"
	"github.com/holdfast-db/holdfast/internal/node/instance/proc"
	"github.com/holdfast-db/holdfast/internal/postgres/wal"
	"github.com/holdfast-db/holdfast/internal/sys/filelock"
	"github.com/holdfast-db/holdfast/internal/sys/fileops"
	"github.com/holdfast-db/holdfast/internal/sys/priority"
)

// Postmaster starts, finds, signals and stops the Postgres process. It uses no SQL.
type Postmaster struct {
	*pgenv.Env
	config *pgconf.Config

	OnExit func() // runs after an exit, before the server counts as stopped

	procMu sync.Mutex // orders starts and stops
	srv    *Server    // last started or discovered

	mu      sync.Mutex
	blocked string // processes that delay a stop

	lastCrash atomic.Pointer[api.Crash]
	oomKills  oomWatch
}

// New does no I/O.
func New(en *pgenv.Env, config *pgconf.Config) *Postmaster {
	return &Postmaster{Env: en, config: config}
}

// Server is one postmaster process on the data directory.
type Server struct {
	proc.Process
	Managed      bool // started by this or an earlier agent process
	Exited       chan struct{}
	logOffset    int64 // log size at its start; -1 if unknown
	syncVerified atomic.Bool

	stopBegan atomic.Pointer[time.Time] // nil until the agent stops it, and may kill it

	limits atomic.Pointer[pgconf.Limits] // nil until known
}

// SyncVerified reports whether commits are known to wait for the standbys in the SSN.
func (s *Server) SyncVerified() bool { return s.syncVerified.Load() }

// Limits returns those that s runs with, or nil. It calls ask for a server that an earlier agent
// process started, until that has an answer.
func (s *Server) Limits(ask func() *pgconf.Limits) *pgconf.Limits {
	if s.limits.Load() == nil {
		s.limits.CompareAndSwap(nil, ask())
	}
	return s.limits.Load()
}

// HasExited does not block.
func (s *Server) HasExited() bool {
	select {
	case <-s.Exited:
		return true
	default:
		return false
	}
}

// Current returns the running server, or nil.
func (pm *Postmaster) Current() *Server {
	pm.procMu.Lock()
	defer pm.procMu.Unlock()
	return pm.currentLocked()
}

// currentLocked is current for a caller that holds procMu.
func (pm *Postmaster) currentLocked() *Server {
	if pm.srv == nil || pm.srv.HasExited() {
		return nil
	}
	return pm.srv
}

// RunningPID returns the process ID of the running server, managed or not, or 0.
func (pm *Postmaster) RunningPID() int {
	if s := pm.Current(); s != nil {
		return s.PID
	}
	return 0
}

// Launch forks the postmaster and does not wait for it to be ready. It checks ctx under
// procMu, so a cancelled start cannot follow the stop that cancelled it. The data directory is
// not touched under procMu.
func (pm *Postmaster) Launch(ctx context.Context) (started *Server, err error) {
	walSync := pm.config.WALSyncMethod() // reads the data directory, so call it before locking
	limits := pgconf.StartLimits(pm.Env) // likewise
	ssn := pm.config.WantedSSN()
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
	if err := pm.WriteVolatile(pm.startMarkerPath(), []byte(mark)); err != nil {
		return nil, err
	}
	if err := pm.writeListenConf(); err != nil {
		return nil, err
	}
	defer func() {
		if started == nil {
			_ = os.Remove(pm.ListenConfPath())
		}
	}()
	log, err := os.OpenFile(pm.LogPath(), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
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
	path := filepath.Join(pm.BinDir, "postgres")
	args := []string{path, "-D", pm.DataDir}
	for name, value := range pgconf.CommandLineSettings {
		args = append(args, "-c", name+"="+value(pm.Env))
	}
	args = append(args, "-c", "wal_sync_method="+walSync)
	args = append(args, limits.Args()...)
	pidfd := -1
	levels, _ := priority.Current()
	pid, err := syscall.ForkExec(path, args, &syscall.ProcAttr{
		// The postmaster inherits the agent's OOM protection, but its backends must not.
		Dir: "/", Env: append(pm.serverEnv(), proc.StartMarkerEnv+"="+mark, "PG_OOM_ADJUST_FILE=/proc/self/oom_score_adj", "PG_OOM_ADJUST_VALUE="+strconv.Itoa(levels.Supervised.OOMScore)),
		Files: []uintptr{null.Fd(), log.Fd(), log.Fd(), lock.Fd()},
		Sys:   &syscall.SysProcAttr{Setsid: true, Credential: pm.User.Credential(), PidFD: &pidfd},
	})
	if err != nil {
		return nil, fmt.Errorf("start %s: %w", path, err)
	}
	lowerServer(pm.DataDir, pid)
	p, err := identifyChild(pid)
	if err != nil {
		_ = unix.Close(pidfd)
		return nil, err
	}
	s := &Server{Process: p, Managed: true, Exited: make(chan struct{}), logOffset: at}
	s.limits.Store(limits)
	if ssn != "" && ssn == pm.config.WantedSSN() { // an SSN set at startup needs no verification
		if err := pm.MarkSyncVerified(pm.Lifetime, s); err != nil {
			pm.Log.Warn("cannot mark synchronous replication as verified", "error", err)
		}
	}
	pm.srv = s
	pm.watchExit(s, pidfd)
	return s, nil
}

// listenConf repeats the listen settings of the command line. Without it every reload would
// report a pending restart, because the durable configuration differs.
func (pm *Postmaster) listenConf() string {
	var b strings.Builder
	b.WriteString("# Written by holdfast for the server that runs now.\n")
	for _, name := range []string{"listen_addresses", "port", "unix_socket_directories", "unix_socket_permissions", "cluster_name"} {
		fmt.Fprintf(&b, "%s = %s\n", name, pgconf.QuoteValue(pgconf.CommandLineSettings[name](pm.Env)))
	}
	return b.String()
}

func (pm *Postmaster) writeListenConf() error {
	return pm.WriteVolatile(pm.ListenConfPath(), []byte(pm.listenConf()))
}

// errLocked means that processes of an earlier managed start still exist.
var errLocked = errors.New("processes of the previous server are still running")

// lockServer takes the file lock that all processes of a managed start inherit. It reveals a
// postmaster that has not yet changed into its data directory.
func (pm *Postmaster) lockServer() (f *os.File, err error) {
	err = pm.User.As(func() (err error) {
		f, err = filelock.TryFile(pm.lockPath(), 0o600)
		return err
	})
	if errors.Is(err, filelock.ErrLocked) {
		return nil, errLocked
	}
	return f, err
}

// locked reports whether a process of a managed start exists.
func (pm *Postmaster) locked() bool {
	f, err := pm.lockServer()
	if err == nil {
		_ = filelock.Unlock(f)
		f.Close()
	}
	return errors.Is(err, errLocked)
}

// discoverTimeout bounds the wait for a lock holder to become recognizable as Postgres.
const discoverTimeout = time.Second

// Discover takes over a running server that is not tracked yet.
func (pm *Postmaster) Discover() {
	pm.procMu.Lock()
	defer pm.procMu.Unlock()
	if pm.currentLocked() != nil || pm.Converting() {
		return
	}
	all := proc.InDataDir(pm.DataDir)
	for began := time.Now(); len(all) == 0 && pm.locked() && time.Since(began) < discoverTimeout; all = proc.InDataDir(pm.DataDir) {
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
		s := &Server{Process: p, Exited: make(chan struct{}), logOffset: -1}
		mark, err := os.ReadFile(pm.startMarkerPath())
		s.Managed = err == nil && len(mark) > 0 && p.StartMarker() == string(mark)
		if !s.Managed {
			pm.Log.Warn("found unmanaged Postgres running on the data directory", "pid", p.PID)
		} else if err := pm.writeListenConf(); err != nil {
			pm.Log.Warn("cannot write listen settings", "error", err)
		}
		if s.Managed { // perhaps by a release that did not lower it
			lowerServer(pm.DataDir, p.PID)
		}
		known, err := os.ReadFile(pm.syncVerifiedPath())
		s.syncVerified.Store(s.Managed && err == nil && string(known) == s.ID())
		pm.srv = s
		pm.watchExit(s, pidfd)
		return
	}
}

// watchExit waits in the background for s to exit. OnExit runs before another start is
// possible.
func (pm *Postmaster) watchExit(s *Server, pidfd int) {
	exit := make(chan *unix.WaitStatus, 1)
	go pm.watchCrash(s, exit) // not waited for: the log's disk may hang
	pm.Background.Go(func() {
		defer close(exit)
		defer func() { _ = unix.Close(pidfd) }()
		end, err := unix.Eventfd(0, unix.EFD_CLOEXEC)
		wait := -1
		if err != nil {
			end, wait = -1, 200 // milliseconds; poll passes over a negative descriptor
		} else {
			defer func() { _ = unix.Close(end) }()
			told := make(chan struct{})
			stop := context.AfterFunc(pm.Lifetime, func() {
				defer close(told)
				_, _ = unix.Write(end, binary.NativeEndian.AppendUint64(nil, 1))
			})
			defer func() {
				if !stop() {
					<-told
				}
			}()
		}
		for pm.Lifetime.Err() == nil {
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
			pm.OnExit()
			_ = os.Remove(pm.ListenConfPath())
			close(s.Exited)
			pm.PollNow()
			return
		}
	})
}

// UntilExit returns a context that is cancelled when s exits.
func UntilExit(ctx context.Context, s *Server) (context.Context, func()) {
	ctx, cancel := context.WithCancelCause(ctx)
	go func() {
		select {
		case <-s.Exited:
			cancel(ErrNotRunning)
		case <-ctx.Done():
		}
	}()
	return ctx, func() { cancel(nil) }
}

// Reload sends SIGHUP to the server, if one is running.
func (pm *Postmaster) Reload() {
	if s := pm.Current(); s != nil {
		_ = proc.Signal(s.Process, syscall.SIGHUP)
	}
}

// ReloadReplay makes the startup process reload and look for more WAL. Signalling the postmaster
// would make every process reload.
func (pm *Postmaster) ReloadReplay() {
	if p, ok := pm.startup(); ok {
		_ = proc.Signal(p, syscall.SIGHUP)
	}
}

// WakeReplay is ReloadReplay for a startup process that sleeps. One that replays would only lose
// the time for a reload.
func (pm *Postmaster) WakeReplay() {
	if p, ok := pm.startup(); ok && proc.ActivityOf(p.PID).Asleep {
		_ = proc.Signal(p, syscall.SIGHUP)
	}
}

func (pm *Postmaster) startup() (proc.Process, bool) {
	if s := pm.Current(); s != nil {
		for _, p := range proc.Children(pm.DataDir, s.PID) {
			if p.IsStartup() {
				return p, true
			}
		}
	}
	return proc.Process{}, false
}

// AwaitedSegment returns the WAL segment that replay waits for, or "".
func (pm *Postmaster) AwaitedSegment() string {
	p, _ := pm.startup()
	_, name, _ := strings.Cut(p.Title, "startup waiting for ")
	return strings.TrimSpace(name)
}

// ReplayedSegment returns the WAL segment that replay reads or waits for, or "". It works while the
// server refuses connections.
func (pm *Postmaster) ReplayedSegment() string {
	p, _ := pm.startup()
	return segmentName.FindString(p.Title)
}

var segmentName = regexp.MustCompile(`[0-9A-F]{24}`)

// RequireNotPrimary fails if a server is running out of recovery.
func (pm *Postmaster) RequireNotPrimary() error {
	if pm.Current() == nil {
		return nil
	}
	ctl, err := wal.ReadControl(pm.DataDir)
	if err != nil {
		return err
	}
	if ctl.State == wal.InProduction {
		return errors.New("the server is running as a primary: stop it first")
	}
	return nil
}

// Receivers returns the processes that are, or may become, walreceivers, including orphans of
// a killed postmaster.
func (pm *Postmaster) Receivers() []proc.Process {
	all := proc.InDataDir(pm.DataDir)
	return slices.DeleteFunc(slices.Clone(all), func(p proc.Process) bool {
		switch ClassifyReceiver(p.Title) {
		case Receiver:
			return false
		case Untitled:
			return !slices.ContainsFunc(all, func(q proc.Process) bool { return q.PID == p.PPID })
		}
		return true
	})
}

// IsClient reports whether p serves a role that client access controls.
func IsClient(p proc.Process) bool {
	user, ok := p.ClientUser()
	return ok && user != pgname.RoleAgent && user != pgname.RoleRescue && user != pgname.RoleReplication && user != pgname.RoleRewind
}

// MarkSyncVerified records that commits on s wait for standbys, unless the wanted SSN has
// become empty. The record survives an agent restart, because verifying again would stall
// clients.
func (pm *Postmaster) MarkSyncVerified(within context.Context, s *Server) error {
	return pm.config.WithWantedSSN(func(ssn string) error {
		if within.Err() != nil {
			return context.Cause(within)
		}
		if ssn == "" {
			return nil
		}
		s.syncVerified.Store(true)
		return pm.WriteVolatile(pm.syncVerifiedPath(), []byte(s.ID()))
	})
}

// ClearSyncVerified withdraws that record, because an empty SSN is or may have been in effect.
func (pm *Postmaster) ClearSyncVerified(s *Server) error {
	return pm.config.WithWantedSSN(func(string) error {
		s.syncVerified.Store(false)
		return fileops.Remove(pm.syncVerifiedPath())
	})
}

// LimitsTooLow reports whether the last server, running or not, met WAL that it cannot replay with
// its limits.
func (pm *Postmaster) LimitsTooLow() bool {
	pm.procMu.Lock()
	s := pm.srv
	pm.procMu.Unlock()
	if s == nil || s.limits.Load() == nil {
		return false
	}
	primary, _ := wal.ReadLimits(pm.DataDir)
	need, _ := s.limits.Load().RestartNeed(primary)
	return need == cluster.RestartRequired
}

// StopSlotSync ends the slot synchronization worker. A promotion waits for it, and it may be
// waiting for the dead primary.
func (pm *Postmaster) StopSlotSync(s *Server) {
	if !pm.config.SlotSync().Enabled {
		return
	}
	for _, p := range proc.Children(pm.DataDir, s.PID) {
		if proc.IsAuxiliary(p.Title, "slotsync worker") {
			_ = proc.Signal(p, syscall.SIGTERM)
		}
	}
}

// ServerPID returns the running postmaster's process ID, or 0.
func (pm *Postmaster) ServerPID() int {
	if s := pm.Current(); s != nil && s.Managed {
		return s.PID
	}
	return 0
}

// receiverState classifies a child of the postmaster.
type receiverState uint8

const (
	NotReceiver receiverState = iota
	Receiver
	Untitled // forked, but has not set its title yet
)

// ClassifyReceiver classifies a process title. A child that still has the postmaster's title
// may become anything.
func ClassifyReceiver(title string) receiverState {
	if !strings.HasPrefix(title, "postgres: ") {
		if title == "" {
			return NotReceiver // exiting
		}
		return Untitled
	}
	if proc.IsAuxiliary(title, "walreceiver") {
		return Receiver
	}
	return NotReceiver
}

// ErrNotRunning is returned where a running Postgres is needed.
var ErrNotRunning = errors.New("postgres is not running")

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

func (pm *Postmaster) lockPath() string { return filepath.Join(pm.RunDir, "server.lock") }

func (pm *Postmaster) startMarkerPath() string { return filepath.Join(pm.RunDir, "started") }

func (pm *Postmaster) syncVerifiedPath() string { return filepath.Join(pm.RunDir, "waits") }
