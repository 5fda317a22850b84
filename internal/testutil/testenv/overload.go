package testenv

import (
	"fmt"
	"maps"
	"os"
	"runtime"

	"github.com/holdfast-db/holdfast/internal/alarm"
)

// MachineIsOverloaded confirms the alarm `overloaded`. All hosts share this machine's CPUs, so other tests can make it true.
// The alarm needs 16 processes for each CPU for 30 s. By then the average of one minute has passed 4.
func MachineIsOverloaded() bool { return LoadAverage() > 4*float64(runtime.NumCPU()) }

// LoadAverage returns the machine's load of the last minute.
func LoadAverage() (lastMinute float64) {
	text, _ := os.ReadFile("/proc/loadavg") // unknown counts as idle
	_, _ = fmt.Sscan(string(text), &lastMinute)
	return lastMinute
}

// OwnAlarms returns a member's alarms, without `overloaded` if the machine's load explains that.
func OwnAlarms(alarms alarm.Active) alarm.Active {
	if MachineIsOverloaded() {
		alarms = maps.Clone(alarms)
		delete(alarms, alarm.Overloaded)
	}
	return alarms
}
