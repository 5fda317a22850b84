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
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"

	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/node/instance"
	"github.com/holdfast-db/holdfast/internal/node/pgversion"
	"github.com/holdfast-db/holdfast/internal/node/process"
	"github.com/holdfast-db/holdfast/internal/node/profile"
	"github.com/holdfast-db/holdfast/internal/node/rolehook"
)

// This file is a process beside the agent that has nothing to do until the agent is
// gone. Without one, nobody on the host would fence a primary that the others replace:
// its clients would go on reading what is old, and wait for commits that never come.

// What the agent writes when it changes: whether its Postgres may go on without it.
const (
	keepRunning   = 'k'
	stopWithAgent = 's'
)

// Message is what to say to a guard's input.
func Message(stop bool) []byte {
	if stop {
		return []byte{stopWithAgent}
	}
	return []byte{keepRunning}
}

// Run reads what the agent last said until its input is closed, which is when
// the agent is gone, however it went. Unless another one comes, it stops a Postgres that
// should not go on alone.
func Run(ctx context.Context, o process.Options, input io.Reader) error {
	last := byte(keepRunning)
	for b := make([]byte, 1); ; {
		n, err := input.Read(b)
		if n == 1 {
			last = b[0]
		}
		if err != nil {
			break
		}
	}
	if last != stopWithAgent {
		return nil
	}
	timers, busyPrimary := profile.Of(o.Config), instance.WatchBusyPrimary(o.Config.Postgres.Data)
	for away, taken, last := time.Duration(0), time.Duration(0), time.Now(); ; {
		passed := min(time.Since(last), 4*pollInterval) // a machine that stood still kept everybody from coming
		last = time.Now()
		there, accepted := probeAgent(ctx, o)
		if !accepted {
			taken = 0
		}
		switch {
		case accepted: // it takes over, and its own guard soon knows what to do
			away = 0
			if taken += passed; taken > profile.GuardWait {
				return nil
			}
		case there: // perhaps it comes only to be refused, again and again
		case away < timers.GuardTimeout(), away < timers.Timing(0, o.Config.Timing).SlowLimit() && busyPrimary(): // a new agent starts slowly there
			away += passed
		default:
			acted, err := fenceUnlessAgentRuns(ctx, o)
			if acted || err != nil {
				return err
			}
		}
		select {
		case <-ctx.Done():
			return nil
		case <-time.After(pollInterval):
		}
	}
}

// pollInterval is how often a guard looks for the next agent.
const pollInterval = 50 * time.Millisecond

// fenceUnlessAgentRuns stops Postgres, unless an agent has come meanwhile.
func fenceUnlessAgentRuns(ctx context.Context, o process.Options) (acted bool, err error) {
	unlock, err := lock(o.Config.Run)
	if err != nil {
		return false, err
	}
	defer unlock()
	if there, _ := probeAgent(ctx, o); there {
		return false, nil
	}
	err = stopAndLeaveNote(ctx, o)
	return true, errors.Join(err, runOfflineHook(ctx, o, rolehook.Primary))
}

// probeAgent says whether an agent answers, and whether it has read the cluster state: then it
// is one of the cluster's.
func probeAgent(ctx context.Context, o process.Options) (there, accepted bool) {
	var d net.Dialer
	dial := func(ctx context.Context, _, _ string) (net.Conn, error) {
		c, err := d.DialContext(ctx, "unix", api.AdminSocket(o.Config.Run))
		there = there || err == nil
		return c, err
	}
	cl := http.Client{Timeout: time.Second, Transport: &http.Transport{DialContext: dial, DisableKeepAlives: true}}
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://agent"+PathAccepted, nil)
	if err != nil {
		return false, false
	}
	resp, err := cl.Do(req)
	if err != nil {
		return there, false
	}
	return there, resp.Body.Close() == nil && resp.StatusCode == http.StatusOK
}

// lock is held by a guard that acts. An agent answers first and takes it then: so
// either the guard sees it, or it waits until the guard is done.
func lock(run string) (unlock func(), err error) {
	f, err := openOwn(filepath.Join(run, "guard.lock"))
	if err != nil {
		return nil, fmt.Errorf("take the guard lock: %w", err)
	}
	for {
		if err = unix.Flock(int(f.Fd()), unix.LOCK_EX); !errors.Is(err, unix.EINTR) {
			break
		}
	}
	if err != nil {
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

// openOwn opens a file of this user's in a directory of Postgres's user, who may have put
// a link there, or a file that he keeps locked: that goes.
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

func stopAndLeaveNote(ctx context.Context, o process.Options) error {
	if bin, err := pgversion.BinDir(ctx, o.Config); err == nil { // the guard outlives an upgrade
		o.BinDir = bin
	}
	err := StopNow(ctx, o)
	// It has no log of its own: the next agent tells it. A full disk holds nothing up.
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
