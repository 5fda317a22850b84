// Package proc finds and signals Postgres processes. It reads only /proc, so a hung data disk
// cannot block it.
package proc

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/prometheus/procfs"
)

// Process identifies a process and holds its title.
type Process struct {
	PID, PPID int
	Start     uint64 // clock ticks since boot; detects PID reuse
	Title     string // the command line, arguments separated by blanks
	Forked    bool   // its parent is in the same data directory; set by InDataDir
}

// ID is unique among the processes of one boot.
func (p Process) ID() string { return fmt.Sprintf("%d %d", p.PID, p.Start) }

// Alive reports whether p still exists.
func (p Process) Alive() bool {
	q, ok := Read(p.PID)
	return ok && q.Start == p.Start
}

// Read returns a live process, without its title. Zombies do not count.
func Read(pid int) (Process, bool) {
	p, _, ok := ReadStat(pid)
	return p, ok
}

// ReadStat is Read that also returns the command name.
func ReadStat(pid int) (p Process, name string, ok bool) {
	stat, err := parsed(pid, procfs.Proc.Stat)
	if err != nil || stat.State == "Z" || stat.State == "X" {
		return Process{}, "", false
	}
	return Process{PID: pid, PPID: stat.PPID, Start: stat.Starttime}, stat.Comm, true
}

// InDataDir returns the Postgres processes whose working directory is dir.
func InDataDir(dir string) []Process {
	var out []Process
	for _, pid := range PIDs() {
		// Most processes work elsewhere, and this link costs far less to read than their status.
		if cwd, err := os.Readlink("/proc/" + strconv.Itoa(pid) + "/cwd"); err == nil && cwd != dir {
			continue
		}
		if p, name, ok := ReadStat(pid); ok && isPostgres(name) && p.worksIn(dir) {
			p.Title = Title(pid)
			out = append(out, p)
		}
	}
	return markForks(out)
}

// markForks finds the children that still have the postmaster's title, just after the fork.
func markForks(all []Process) []Process {
	for i, p := range all {
		all[i].Forked = slices.ContainsFunc(all, func(parent Process) bool { return parent.PID == p.PPID })
	}
	return all
}

func isPostgres(name string) bool { return name == "postgres" || name == "postmaster" }

// worksIn falls back to the postmaster's command line if the working directory is unreadable.
func (p Process) worksIn(dir string) bool {
	cwd, err := entry(os.Readlink, p.PID, "cwd")
	if !errors.Is(err, os.ErrPermission) {
		return cwd == dir
	}
	p.Title = Title(p.PID)
	if p.IsChild() {
		p.Title = Title(p.PPID)
	}
	return strings.Contains(p.Title+" ", " -D "+dir+" ") && sameMounts(p.PID)
}

// sameMounts reports whether paths mean the same to a process as to this one. In a container,
// an unrelated server may have the same command line.
func sameMounts(pid int) bool {
	theirs, err := entry(os.ReadFile, pid, "mountinfo")
	ours, _ := os.ReadFile("/proc/self/mountinfo")
	return err == nil && bytes.Equal(theirs, ours)
}

// Title returns the command line of a process, or "".
func Title(pid int) string {
	data, _ := entry(os.ReadFile, pid, "cmdline")
	return strings.TrimSpace(string(bytes.ReplaceAll(data, []byte{0}, []byte{' '})))
}

// IsAuxiliary reports whether title has the form "postgres: [cluster name: ]what …", with any
// cluster name.
func IsAuxiliary(title, what string) bool {
	return strings.HasPrefix(title, "postgres: ") && strings.Contains(title, ": "+what)
}

// IsStartup reports whether p replays WAL.
func (p Process) IsStartup() bool { return IsAuxiliary(p.Title, "startup") }

// IsChild reports whether p has the title of a postmaster's child.
func (p Process) IsChild() bool { return strings.HasPrefix(p.Title, "postgres: ") }

// IsPostmaster reports whether p is neither a child nor a standalone backend.
func (p Process) IsPostmaster() bool {
	for _, arg := range []string{" --single", " --boot", " --check", " -C "} {
		if strings.Contains(p.Title, arg) {
			return false
		}
	}
	return p.Title != "" && !p.IsChild() && !p.Forked
}

// Children returns a postmaster's children. It scans /proc if the kernel has no list of
// children.
func Children(dir string, postmaster int) []Process {
	var out []Process
	if pids, listed := childPIDs(postmaster); listed {
		for _, pid := range pids {
			if p, _, ok := ReadStat(pid); ok && p.PPID == postmaster {
				p.Title = Title(pid)
				out = append(out, p)
			}
		}
		return out
	}
	for _, p := range InDataDir(dir) {
		if p.PPID == postmaster {
			out = append(out, p)
		}
	}
	return out
}

// ChildrenSince is Children, but may leave out those that started before t. Its cost does not grow with their number.
func ChildrenSince(dir string, postmaster int, t time.Time) (out []Process) {
	pids, listed := childPIDs(postmaster)
	if !listed {
		return Children(dir, postmaster)
	}
	first := ticksAt(t)
	for _, pid := range slices.Backward(pids) { // the kernel lists the oldest first
		p, ok := Read(pid)
		if !ok || p.PPID != postmaster {
			continue
		}
		if p.Start != 0 && p.Start < first { // some sandboxes show no start time
			break
		}
		p.Title = Title(pid)
		out = append(out, p)
	}
	return out
}

// ticksAt returns a lower bound for the Start of a process that started at t.
func ticksAt(t time.Time) uint64 {
	const perSecond, rounding = 100, 2
	var uptime float64
	data, _ := os.ReadFile("/proc/uptime")
	_, _ = fmt.Sscan(string(data), &uptime)
	return uint64(max((uptime-time.Since(t).Seconds())*perSecond-rounding, 0))
}

// childPIDs returns false if the kernel has no list of children.
func childPIDs(parent int) (pids []int, listed bool) {
	list, err := entry(os.ReadFile, parent, fmt.Sprintf("task/%d/children", parent))
	for _, f := range strings.Fields(string(list)) {
		if pid, err := strconv.Atoi(f); err == nil {
			pids = append(pids, pid)
		}
	}
	return pids, err == nil
}

// ClientUser is the role of the client that a child serves; ok is false for
// Postgres's own helpers. Titles read "postgres: [cluster name:] user database
// host(port) activity", for walsenders "walsender user [database] host(port)".
func (p Process) ClientUser() (user string, ok bool) {
	what, ok := strings.CutPrefix(p.Title, "postgres: ")
	if !ok {
		return "", false
	}
	f := strings.Fields(what)
	host := slices.IndexFunc(f, func(s string) bool { return s == "[local]" || strings.HasSuffix(s, ")") && strings.Contains(s, "(") })
	if host < 0 {
		return "", false
	}
	f = f[:host]
	for n := len(f) - 1; n >= 0; n-- {
		if strings.HasSuffix(f[n], ":") {
			f = f[n+1:]
			break
		}
	}
	switch {
	case len(f) > 1 && f[0] == "walsender":
		return f[1], true
	case len(f) > 0:
		return f[0], true
	}
	return "", false
}

// StartMarker returns the value of StartMarkerEnv in p's environment.
func (p Process) StartMarker() string {
	data, _ := entry(os.ReadFile, p.PID, "environ")
	for _, kv := range bytes.Split(data, []byte{0}) {
		if v, ok := bytes.CutPrefix(kv, []byte(StartMarkerEnv+"=")); ok {
			return string(v)
		}
	}
	return ""
}

// StartMarkerEnv is the environment variable that identifies a managed start.
const StartMarkerEnv = "HOLDFAST_START"

// Signal sends sig to p, unless p has exited or its PID was reused.
func Signal(p Process, sig syscall.Signal) error {
	// A process that just started has no handler for these signals and would die.
	for began := time.Now(); (sig == syscall.SIGHUP || sig == syscall.SIGUSR1) && p.Alive() && !Catches(p.PID, sig) && time.Since(began) < time.Second; {
		time.Sleep(time.Millisecond)
	}
	if !p.Alive() {
		return nil
	}
	return syscall.Kill(p.PID, sig)
}

// Catches reports whether a process has a handler for sig, or true if that is unknown.
func Catches(pid int, sig syscall.Signal) bool {
	data, err := entry(os.ReadFile, pid, "status")
	_, mask, found := strings.Cut(string(data), "SigCgt:")
	mask, _, _ = strings.Cut(strings.TrimSpace(mask), "\n")
	bits, parseErr := strconv.ParseUint(mask, 16, 64)
	return err != nil || !found || parseErr != nil || bits>>(sig-1)&1 != 0
}
