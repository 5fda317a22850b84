package local

import (
	"errors"
	"io/fs"
	"os/exec"
	"testing"
)

// The kernel's error depends on whether a process goes before or after its file is opened.
func TestStartTimeOfAnEndingProcess(t *testing.T) {
	for range 200 {
		cmd := exec.CommandContext(t.Context(), "true")
		err := cmd.Start()
		if err != nil {
			t.Fatal(err)
		}
		pid, ended := cmd.Process.Pid, make(chan error)
		go func() { ended <- cmd.Wait() }()
		for err == nil {
			_, err = startTime(pid)
		}
		if exit := <-ended; exit != nil || !errors.Is(err, fs.ErrNotExist) {
			t.Fatal(errors.Join(exit, err))
		}
	}
}
