package childproc

import (
	"os/exec"
	"runtime"
	"syscall"
	"testing"
)

func TestCommandOutlivesItsCallersThread(t *testing.T) {
	for range 2 { // the first may get the main thread, which never exits
		cmd := exec.CommandContext(t.Context(), "sleep", "0.1")
		cmd.SysProcAttr = DieWithParent(&syscall.SysProcAttr{}, syscall.SIGKILL)
		var exited <-chan error
		started := make(chan error)
		go func() {
			runtime.LockOSThread() // the thread exits with the goroutine
			var err error
			exited, err = Start(cmd, (*exec.Cmd).Start)
			started <- err
		}()
		if err := <-started; err != nil {
			t.Fatal(err)
		}
		if err := <-exited; err != nil {
			t.Error(err)
		}
	}
}

func TestStartReportsBothFailures(t *testing.T) {
	if _, err := Start(exec.Command("/nonexistent"), (*exec.Cmd).Start); err == nil {
		t.Error("a missing program was started")
	}
	exited, err := Start(exec.Command("false"), (*exec.Cmd).Start)
	if err != nil {
		t.Fatal(err)
	}
	if <-exited == nil {
		t.Error("the exit code was lost")
	}
}
