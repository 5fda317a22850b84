package localpg

import (
	"os/exec"
	"runtime"
	"sync"

	"github.com/holdfast-db/holdfast/internal/sys/priority"
)

// starter runs functions on a thread that lives as long as the process. The parent-death signal
// fires when the starting thread exits, and an agent that runs as root discards threads often.
var starter = sync.OnceValue(func() chan<- func() {
	jobs := make(chan func())
	go func() {
		runtime.LockOSThread()
		for job := range jobs {
			job()
		}
	}()
	return jobs
})

// startCommand replaces cmd.Start for the commands of this package.
func startCommand(cmd *exec.Cmd) error {
	done := make(chan error, 1)
	starter() <- func() { done <- priority.Start(cmd) }
	return <-done
}

// runCommand likewise replaces cmd.Run.
func runCommand(cmd *exec.Cmd) error {
	if err := startCommand(cmd); err != nil {
		return err
	}
	return cmd.Wait()
}
