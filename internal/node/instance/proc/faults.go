package proc

import (
	"os"
	"strconv"
	"strings"
)

// PageFaults returns a process's minor page faults, or 0 if they cannot be read. Every fork
// causes some in the parent, which its CPU time is too coarse to show.
func PageFaults(pid int) uint64 {
	data, _ := os.ReadFile("/proc/" + strconv.Itoa(pid) + "/stat")
	stat := string(data)
	fields := strings.Fields(stat[strings.LastIndexByte(stat, ')')+1:])
	const minflt = 7
	if len(fields) <= minflt {
		return 0
	}
	n, _ := strconv.ParseUint(fields[minflt], 10, 64)
	return n
}
