package dbfile

import (
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"github.com/prometheus/procfs"
)

// Opener is another process's open file.
type Opener struct {
	Path    string `json:"path"`
	PID     int    `json:"pid"`
	FD      int    `json:"fd"`
	Started string `json:"started"` // tells the process from a later one with its ID
}

// WriteOpeners lists the other processes that have a file open for writing, as far as /proc shows them to this user.
func WriteOpeners(path string) (all []Opener) {
	links, _ := filepath.Glob("/proc/[0-9]*/fd/*") // the pattern is valid
	for _, link := range links {
		target, _ := os.Readlink(link) // unlike a stat, this cannot hang on another file system
		if filepath.Base(target) != filepath.Base(path) {
			continue
		}
		o := Opener{Path: path}
		_, _ = fmt.Sscanf(link, "/proc/%d/fd/%d", &o.PID, &o.FD) // the pattern has matched
		o.Started = startTime(o.PID)
		if o.PID != os.Getpid() && o.IsOpen() {
			all = append(all, o)
		}
	}
	return all
}

// startTime is in clock ticks since the boot, and empty if the process has ended.
func startTime(pid int) string {
	if p, err := procfs.NewProc(pid); err == nil {
		if stat, err := p.Stat(); err == nil {
			return strconv.FormatUint(stat.Starttime, 10)
		}
	}
	return ""
}

// IsOpen reports whether the process still has the file open for writing.
func (o Opener) IsOpen() bool {
	path := fmt.Sprintf("/proc/%d/fd/%d", o.PID, o.FD)
	link, err := os.Lstat(path)
	if err != nil || link.Mode()&0o200 == 0 || startTime(o.PID) != o.Started { // the link's mode is that of the descriptor
		return false
	}
	file, err := os.Stat(path)
	return err == nil && isAt(file, o.Path)
}

func (o Opener) String() string {
	name, _ := os.ReadFile(fmt.Sprintf("/proc/%d/comm", o.PID)) // it may have just ended
	return fmt.Sprintf("process %d (%s)", o.PID, strings.TrimSpace(string(name)))
}
