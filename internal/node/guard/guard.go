// Package guard stops Postgres while no agent manages it.
//
// The guard is a child process that waits for the agent to exit. Without it, nobody would fence a
// primary that the other members replace: its clients would read stale data, and their commits would hang.
package guard

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/node/instance/hostload"
	"github.com/holdfast-db/holdfast/internal/node/pgversion"
	"github.com/holdfast-db/holdfast/internal/node/process"
	"github.com/holdfast-db/holdfast/internal/node/profile"
	"github.com/holdfast-db/holdfast/internal/node/rolehook"
	"github.com/holdfast-db/holdfast/internal/sys/filelock"
	"github.com/holdfast-db/holdfast/internal/sys/priority"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// The messages from the agent to the guard.
const (
	keepRunning   = 'k'
	stopWithAgent = 's'
)

// encodeMessage returns what the agent writes to the guard's standard input. stop says whether the guard
// must stop Postgres if the agent exits.
func encodeMessage(stop bool) []byte {
	if stop {
		return []byte{stopWithAgent}
	}
	return []byte{keepRunning}
}

// Run is the guard process. It reads the agent's messages until input closes, which happens however
// the agent exits. If the last message asked for it, Run then stops Postgres, unless a new agent
// reads the cluster state in time.
func Run(ctx context.Context, o process.Options, input io.Reader) error {
	if lastMessage(input) != stopWithAgent {
		return nil
	}
	timers, primaryIsBusy := profile.Of(o.Config), hostload.WatchBusyPrimary(o.Config.Postgres.Data)
	var absentFor, acceptedFor time.Duration
	for lastPoll := time.Now(); ; {
		elapsed := min(time.Since(lastPoll), 4*pollInterval) // no agent could start while the host was paused
		lastPoll = time.Now()
		running, accepted := probeAgent(ctx, o)
		if !accepted {
			acceptedFor = 0
		}
		switch {
		case accepted: // the new agent takes over, and soon instructs its own guard
			absentFor = 0
			acceptedFor += elapsed
			if acceptedFor > profile.GuardWait {
				return nil
			}
		case running: // it may be in a crash loop
		case absentFor < timers.GuardTimeout():
			absentFor += elapsed
		case absentFor < timers.Timing(0, o.Config.Timing).SlowLimit() && primaryIsBusy(): // an agent starts slowly on an overloaded host
			absentFor += elapsed
		default:
			acted, err := fenceUnlessAgentRuns(ctx, o)
			if acted || err != nil {
				return err
			}
		}
		if !wait.Sleep(ctx, pollInterval) {
			return nil
		}
	}
}

// lastMessage reads input to its end. Without a message, it returns keepRunning.
func lastMessage(input io.Reader) byte {
	last := byte(keepRunning)
	for b := make([]byte, 1); ; {
		n, err := input.Read(b)
		if n == 1 {
			last = b[0]
		}
		if err != nil {
			return last
		}
	}
}

// pollInterval is how often the guard checks for a new agent.
const pollInterval = 50 * time.Millisecond

// fenceUnlessAgentRuns stops Postgres and runs the role hook, unless an agent has started meanwhile.
func fenceUnlessAgentRuns(ctx context.Context, o process.Options) (acted bool, err error) {
	unlock, err := lock(o.Config.Run)
	if err != nil {
		return false, err
	}
	defer unlock()
	if running, _ := probeAgent(ctx, o); running {
		return false, nil
	}
	err = stopAndLeaveNote(ctx, o)
	return true, errors.Join(err, runOfflineHook(ctx, o, rolehook.Primary))
}

// probeAgent reports whether an agent answers on the admin socket, and whether it has read the
// cluster state.
func probeAgent(ctx context.Context, o process.Options) (running, accepted bool) {
	var d net.Dialer
	dial := func(ctx context.Context, _, _ string) (net.Conn, error) {
		c, err := d.DialContext(ctx, "unix", api.AdminSocket(o.Config.Run))
		running = running || err == nil
		return c, err
	}
	cl := http.Client{Timeout: time.Second, Transport: &http.Transport{DialContext: dial, DisableKeepAlives: true}}
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://agent"+PathAccepted, nil)
	if err != nil {
		return false, false
	}
	resp, err := cl.Do(req)
	if err != nil {
		return running, false
	}
	return running, resp.Body.Close() == nil && resp.StatusCode == http.StatusOK
}

// lock takes the lock that a guard holds while it stops Postgres. A new agent opens its admin socket
// before it takes the lock. So either the guard sees the agent, or the agent waits for the guard.
func lock(run string) (unlock func(), err error) {
	f, err := openOwn(filepath.Join(run, "guard.lock"))
	if err != nil {
		return nil, fmt.Errorf("take the guard lock: %w", err)
	}
	if err := filelock.Wait(f); err != nil {
		_ = f.Close()
		return nil, fmt.Errorf("take the guard lock: %w", err)
	}
	return func() { _ = f.Close() }, nil
}

// Await waits for a guard that is stopping Postgres. The admin socket must be open.
func Await(runDir string) error {
	unlock, err := lock(runDir)
	if err != nil {
		return err
	}
	unlock()
	return nil
}

// openOwn opens a regular file that belongs to this user. The directory belongs to the Postgres user,
// who may have put a link or a locked file there. openOwn replaces those.
func openOwn(path string) (f *os.File, err error) {
	for range 3 {
		f, err = os.OpenFile(path, os.O_RDWR|os.O_CREATE|unix.O_NOFOLLOW, 0o600)
		if err == nil {
			var st unix.Stat_t
			if err = unix.Fstat(int(f.Fd()), &st); err == nil && int(st.Uid) == os.Geteuid() && st.Mode&unix.S_IFMT == unix.S_IFREG {
				return f, nil
			}
			_ = f.Close()
			err = errors.Join(err, fmt.Errorf("%s is owned by another user", path))
		}
		if rmErr := os.RemoveAll(path); rmErr != nil {
			return nil, errors.Join(err, rmErr)
		}
	}
	return nil, err
}

// stopAndLeaveNote stops Postgres. The guard has no log, so it leaves a note for LogNote.
func stopAndLeaveNote(ctx context.Context, o process.Options) error {
	if bin, err := pgversion.BinDir(ctx, o.Config); err == nil { // the guard outlives an upgrade
		o.BinDir = bin
	}
	err := StopNow(ctx, o)
	// The note comes second, so that a full disk cannot prevent the stop.
	note := time.Now().UTC().Format(time.RFC3339) + " agent was down for at least " + profile.Of(o.Config).GuardTimeout().String() + " and another node may be primary: Postgres was stopped"
	return errors.Join(err, os.WriteFile(notePath(o.Config.State), []byte(note), 0o600))
}

func notePath(state string) string { return filepath.Join(state, "guard.note") }

// LogNote logs that a guard has stopped Postgres since the last agent exited, if it has.
func LogNote(stateDir string, log *slog.Logger) {
	path := notePath(stateDir)
	if b, err := os.ReadFile(path); err == nil {
		log.Warn(string(b))
		_ = os.Remove(path)
	}
}

// PathAccepted is answered with 200 once the agent has read the cluster state.
const PathAccepted = "/accepted"

// Start starts the guard for the node.yaml in file. The function that it returns tells the guard
// whether to stop Postgres once this process has exited.
func Start(exe, file string, environ []string) (tell func(stop bool), err error) {
	cmd := exec.Command(exe, "node-guard", "--config", file) //nolint:noctx // it outlives us
	if levels, _ := priority.Current(); levels.GroupNotRaised {
		cmd.Args = append(cmd.Args, "--lower-sessions")
	}
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true} // a terminal's Ctrl-C is for the agent
	cmd.Env = slices.Concat(environ, []string{"GOMAXPROCS=1"})
	in, err := cmd.StdinPipe()
	if err != nil {
		return nil, fmt.Errorf("start the guard: %w", err)
	}
	if err := cmd.Start(); err != nil {
		return nil, fmt.Errorf("start the guard: %w", err)
	}
	go func() { _ = cmd.Wait() }()
	return func(stop bool) { _, _ = in.Write(encodeMessage(stop)) }, nil
}
