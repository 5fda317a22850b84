package guard

import (
	"os"
	"regexp"
	"slices"
	"strconv"
	"syscall"

	"github.com/prometheus/procfs"
)

// tree returns the processes that are roots, and all their descendants. Parents come first.
func tree(root func(procfs.ProcStat) bool) (found []procfs.ProcStat) {
	all, _ := procfs.AllProcs()
	children := map[int][]procfs.ProcStat{}
	for _, p := range all {
		if stat, err := p.Stat(); err == nil && root(stat) {
			found = append(found, stat)
		} else if err == nil {
			children[stat.PPID] = append(children[stat.PPID], stat)
		}
	}
	for i := 0; i < len(found); i++ {
		found = append(found, children[found[i].PID]...)
		delete(children, found[i].PID)
	}
	return found
}

func childrenOf(pid int) []procfs.ProcStat {
	return tree(func(p procfs.ProcStat) bool { return p.PPID == pid })
}

func signalAll(processes []procfs.ProcStat, signal syscall.Signal) {
	for _, p := range processes {
		_ = syscall.Kill(p.PID, signal)
	}
}

// Possible reports whether a process can find its descendants on this host.
func Possible() bool {
	self, err := os.Readlink("/proc/self")
	return err == nil && self == strconv.Itoa(os.Getpid())
}

var (
	delegates = regexp.MustCompile(`(?:^|[;&|(]|\bexec|\bsudo)\s*(?:\S*/)?(docker|docker-compose|podman|nerdctl|kubectl|systemctl|systemd-run|service|supervisorctl|pm2|ssh)(?:\s|$)`)
	elevates  = regexp.MustCompile(`(?:^|[;&|(]|\bexec)\s*(?:\S*/)?(sudo|su|doas|pkexec)\s`)
)

// Delegate returns a program in command that has another service start processes, or "".
func Delegate(command string) string {
	if m := delegates.FindStringSubmatch(command); m != nil {
		return m[1]
	}
	return ""
}

// Gaps returns the ways in which a process of command could survive on this host.
func Gaps(command string, environ []string) (gaps []string) {
	if delegate := Delegate(command); delegate != "" {
		gaps = append(gaps, delegate+" has another service start processes, which holdfast cannot stop: run the application itself in --exec")
	}
	if m := elevates.FindStringSubmatch(command); m != nil && os.Geteuid() != 0 {
		gaps = append(gaps, "holdfast cannot stop processes that "+m[1]+" starts as another user: run holdfast as the application's user")
	}
	if pid := os.Getpid(); pid != 1 && !slices.Contains(environ, "SYSTEMD_EXEC_PID="+strconv.Itoa(pid)) {
		gaps = append(gaps, "nothing stops the application's workers if holdfast and its guard process are killed together: run holdfast as a systemd service or as a container's first process")
	}
	return gaps
}
