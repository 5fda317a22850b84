package testenv

import (
	"runtime/debug"
	"slices"
)

// Race reports whether the test runs under the race detector, whose own memory and
// threads count towards those of the process.
func Race() bool {
	info, ok := debug.ReadBuildInfo()
	return ok && slices.Contains(info.Settings, debug.BuildSetting{Key: "-race", Value: "true"})
}
