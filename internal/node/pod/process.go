package pod

import (
	"context"
	"errors"
	"io"
	"os"
	"os/exec"
	"time"

	"golang.org/x/sys/unix"

	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// Init is the container's PID 1. It starts cmd, sends it SIGTERM when ctx ends, reaps orphans and
// returns cmd's exit code. The kernel kills what is left when PID 1 exits, so Postgres never
// outlives its agent.
func Init(ctx context.Context, cmd *exec.Cmd) (int, error) {
	if err := cmd.Start(); err != nil {
		return 0, err
	}
	defer context.AfterFunc(ctx, func() { _ = cmd.Process.Signal(unix.SIGTERM) })()
	for {
		var status unix.WaitStatus
		switch pid, err := unix.Wait4(-1, &status, 0, nil); {
		case errors.Is(err, unix.EINTR):
		case err != nil:
			return 0, err
		case pid != cmd.Process.Pid:
		case status.Signaled():
			return 128 + int(status.Signal()), nil
		default:
			return status.ExitStatus(), nil
		}
	}
}

// followLog copies what is appended to a file, which is rotated by truncation, until ctx ends.
func followLog(ctx context.Context, path string, to io.Writer) {
	var offset int64
	if info, err := os.Stat(path); err == nil {
		offset = info.Size()
	}
	for more := true; more; {
		more = wait.Sleep(ctx, 500*time.Millisecond)
		f, err := os.Open(path)
		if err != nil {
			continue
		}
		if info, err := f.Stat(); err == nil && info.Size() != offset {
			if info.Size() < offset {
				offset = 0
			}
			n, _ := io.Copy(to, io.NewSectionReader(f, offset, info.Size()-offset))
			offset += n
		}
		_ = f.Close()
	}
}
