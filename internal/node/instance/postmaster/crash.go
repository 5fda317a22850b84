package postmaster

import (
	"fmt"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/holdfast-db/holdfast/internal/node/api"
)

// LastCrash returns the latest crash since the agent started, or nil. It does not block.
func (pm *Postmaster) LastCrash() *api.Crash { return pm.lastCrash.Load() }

// CountOOMKills lets a later crash be attributed to the kernel. Call it every few seconds.
func (pm *Postmaster) CountOOMKills() { pm.oomKills.poll() }

// killedProcess matches the message of the postmaster's report.
var killedProcess = regexp.MustCompile(`^LOG:  (?:00000: )?([\w "./-]{1,100}) \(PID (\d+)\) was terminated by signal (\d{1,2})\b`)

var messageLevel = regexp.MustCompile(`[A-Z]+:  `)

// kill is a signal that ended a process.
type kill struct {
	process string
	pid     string
	signal  syscall.Signal
}

// findKill returns the last kill in the log of a server that has exited. It skips text that is
// quoted in another message or continues one, such as a query.
func findKill(log []string) (k kill, found bool) {
	for _, line := range slices.Backward(log) {
		level := messageLevel.FindStringIndex(line)
		if level == nil || strings.HasPrefix(line, "\t") {
			continue
		}
		if m := killedProcess.FindStringSubmatch(line[level[0]:]); m != nil {
			signal, _ := strconv.Atoi(m[3])
			return kill{m[1], m[2], syscall.Signal(signal)}, true
		}
	}
	return k, false
}

func (k kill) describe(recentOOMKill bool) string {
	text := fmt.Sprintf("Postgres stopped because its %s (PID %s) was killed by signal %d", k.process, k.pid, k.signal)
	if name := unix.SignalName(k.signal); name != "" {
		text += " (" + name + ")"
	}
	if k.signal == syscall.SIGKILL && recentOOMKill {
		text += " when the kernel ran out of memory"
	}
	return text
}

// watchCrash records why s has exited, if that was a signal. exit gives its status, which is nil
// unless s is the agent's child.
func (pm *Postmaster) watchCrash(s *Server, exit <-chan *unix.WaitStatus) {
	log := &LogTail{path: pm.LogPath(), at: s.logOffset}
	if s.logOffset < 0 {
		log.at = 0
		log.Lines() // skip what earlier servers have logged
	}
	status, exited := <-exit
	if !exited {
		return
	}
	at := time.Now()
	var k kill
	switch {
	case status != nil && status.Exited() && status.ExitStatus() == 0:
		return
	case status != nil && status.Signaled() && !s.Stopping():
		k = kill{"postmaster", strconv.Itoa(s.PID), status.Signal()}
	default:
		var found bool
		if k, found = findKill(log.Lines()); !found {
			return
		}
	}
	crash := &api.Crash{At: at, Text: k.describe(pm.oomKills.poll())}
	pm.Log.Error("Postgres crashed", "cause", crash.Text)
	pm.lastCrash.Store(crash)
}

// oomWatch follows the kernel's count of OOM kills, which includes those at a cgroup's limit. Only
// root could read in the kernel's log which process was killed.
type oomWatch struct {
	mu     sync.Mutex
	known  bool
	count  uint64
	roseAt time.Time
}

// oomRecent is how long Postgres may take to exit after an OOM kill.
const oomRecent = 30 * time.Second

// poll reports whether there was a recent kill. Call it regularly.
func (w *oomWatch) poll() bool {
	vmstat, _ := os.ReadFile("/proc/vmstat")
	return w.observe(time.Now(), string(vmstat))
}

func (w *oomWatch) observe(now time.Time, vmstat string) (recent bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	var count uint64
	_, rest, _ := strings.Cut(vmstat, "\noom_kill ")
	if _, err := fmt.Sscan(rest, &count); err == nil {
		if w.known && count > w.count {
			w.roseAt = now
		}
		w.known, w.count = true, max(w.count, count)
	}
	return now.Sub(w.roseAt) < oomRecent
}
