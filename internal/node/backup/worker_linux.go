package backup

import "syscall"

// workerAttributes gives the worker a session of its own, because the kernel may favour the agent's.
func workerAttributes() *syscall.SysProcAttr {
	return &syscall.SysProcAttr{Setsid: true, Pdeathsig: syscall.SIGKILL}
}
