//go:build racelog

package main

import (
	"os"
	"syscall"
)

// raceOptions is set by the linker in `make race`.
var raceOptions string

// The race detector reads GORACE before any Go code runs. A process that was started with a
// clean environment, as on the lab's hosts, executes itself again so that its reports are kept.
func init() {
	if os.Getenv("GORACE") == raceOptions {
		return
	}
	if self, err := os.Executable(); err == nil && os.Setenv("GORACE", raceOptions) == nil {
		_ = syscall.Exec(self, os.Args, os.Environ()) // on failure, reports go to standard error
	}
}
