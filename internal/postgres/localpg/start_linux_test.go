package localpg

import (
	"os/exec"
	"runtime"
	"syscall"
	"testing"
)

func TestCommandOutlivesItsCallersThread(t *testing.T) {
	for range 2 { // the first may get the main thread, which never exits
		cmd := exec.CommandContext(t.Context(), "sleep", "0.1")
		cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
		started := make(chan error)
		go func() {
			runtime.LockOSThread() // the thread exits with the goroutine
			started <- startCommand(cmd)
		}()
		if err := <-started; err != nil {
			t.Fatal(err)
		}
		if err := cmd.Wait(); err != nil {
			t.Error(err)
		}
	}
}
