// Package childproc runs programs that must not outlive this process.
//
// Linux sends the parent-death signal when the thread that started a program exits, and Go discards
// a thread whose goroutine ends while locked to it. Run and Start reserve their thread for that reason.
package childproc

import (
	"os/exec"
	"runtime"
)

// Run calls start on the caller's thread, and then waits for the program. start is (*exec.Cmd).Start,
// or a function that calls it. If start fails, it must leave no program running.
func Run(cmd *exec.Cmd, start func(*exec.Cmd) error) error {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	if err := start(cmd); err != nil {
		return err
	}
	return cmd.Wait()
}

// Start is Run on a thread of its own. It returns when start has. exited receives the result of cmd.Wait.
func Start(cmd *exec.Cmd, start func(*exec.Cmd) error) (exited <-chan error, err error) {
	started, ended := make(chan error), make(chan error, 1)
	go func() {
		ended <- Run(cmd, func(cmd *exec.Cmd) error {
			err := start(cmd)
			started <- err
			return err
		})
	}()
	return ended, <-started
}
