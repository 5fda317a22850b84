//go:build linux

package vm

import (
	"errors"
	"os"
	"regexp"
	"strconv"
)

// slowClockKHz is three to six times the real rate of the time stamp counter.
const slowClockKHz = 12_000_000

// counterKHz returns the rate of this machine's time stamp counter, which an emulated guest reads too.
// A guest must not measure the rate itself: if QEMU waits for a CPU meanwhile, the result
// can be several times too low, and the guest's clock runs that much too fast.
func counterKHz() (int, error) {
	cpuinfo, err := os.ReadFile("/proc/cpuinfo")
	if err != nil {
		return 0, err
	}
	return parseCounterKHz(string(cpuinfo))
}

// On x86, BogoMIPS is twice the counter's rate in MHz. "cpu MHz" changes with the load.
var bogoMIPS = regexp.MustCompile(`(?m)^bogomips\s*: ([1-9]\d{2,4})\.(\d\d)$`)

func parseCounterKHz(cpuinfo string) (int, error) {
	m := bogoMIPS.FindStringSubmatch(cpuinfo)
	if m == nil {
		return 0, errors.New("/proc/cpuinfo has no bogomips line, which sets the clocks of emulated machines: use `kvm: true`")
	}
	hundredths, err := strconv.Atoi(m[1] + m[2])
	return 5 * hundredths, err
}
