package dbfile

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
)

// Opener is another process's open file.
type Opener struct {
	PID  int
	link string // in /proc
	file os.FileInfo
}

// WriteOpeners lists the other processes that have a file open for writing, as far as /proc shows them to this user.
func WriteOpeners(path string) (all []Opener) {
	file, err := os.Stat(path)
	if err != nil {
		return nil
	}
	links, _ := filepath.Glob("/proc/[0-9]*/fd/*") // the pattern is valid
	for _, link := range links {
		o := Opener{link: link, file: file}
		_, _ = fmt.Sscanf(link, "/proc/%d/", &o.PID) // the pattern has matched
		target, _ := os.Readlink(link)               // unlike a stat, this cannot hang on another file system
		if o.PID != os.Getpid() && filepath.Base(target) == file.Name() && o.IsOpen() {
			all = append(all, o)
		}
	}
	return all
}

// IsOpen reports whether the process still has the file open for writing.
func (o Opener) IsOpen() bool {
	link, err := os.Lstat(o.link)
	if err != nil || link.Mode()&0o200 == 0 { // the link's mode is that of the descriptor
		return false
	}
	file, err := os.Stat(o.link)
	return err == nil && os.SameFile(file, o.file)
}

func (o Opener) String() string {
	name, _ := os.ReadFile(fmt.Sprintf("/proc/%d/comm", o.PID)) // it may have just ended
	return fmt.Sprintf("process %d (%s)", o.PID, strings.TrimSpace(string(name)))
}
