package history

import (
	"fmt"
	"os"
	"runtime"

	"golang.org/x/sys/unix"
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

// allowPriorities does what LimitNICE=-15 does for a service, for the hosts that start from now on.
// Otherwise an agent without privileges lowers Postgres, which other programs then starve.
func allowPriorities() error {
	const limit = 20 + 15
	return unix.Setrlimit(unix.RLIMIT_NICE, &unix.Rlimit{Cur: limit, Max: limit})
}
