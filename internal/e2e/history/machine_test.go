package history

import (
	"fmt"
	"os"
	"runtime"
)

// overloaded is the alarm of a host whose CPUs are far too busy. All hosts share this machine's
// CPUs, so other programs can make it true.
const overloaded = "overloaded"

// machineIsOverloaded confirms that alarm, which needs 16 processes for each CPU for 30 s. By then
// the average of one minute has passed 4.
func machineIsOverloaded() bool { return loadAverage() > 4*float64(runtime.NumCPU()) }

func loadAverage() (lastMinute float64) {
	text, _ := os.ReadFile("/proc/loadavg") // unknown counts as idle
	_, _ = fmt.Sscan(string(text), &lastMinute)
	return lastMinute
}
