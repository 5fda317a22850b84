package backup

import (
	"syscall"

	"github.com/holdfast-db/holdfast/internal/node/instance/proc"
)

// workerAttributes gives the worker a session of its own, because the kernel may favour the agent's.
func workerAttributes() *syscall.SysProcAttr {
	return &syscall.SysProcAttr{Setsid: true, Pdeathsig: syscall.SIGKILL}
}

func bytesMovedBelow(pid int) int64 { return proc.BytesMovedBelow(pid) }
