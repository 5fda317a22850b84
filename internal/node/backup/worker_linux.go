package backup

import (
	"syscall"

	"github.com/holdfast-db/holdfast/internal/node/instance/pgenv"
	"github.com/holdfast-db/holdfast/internal/node/instance/proc"
	"github.com/holdfast-db/holdfast/internal/sys/priority"
)

// workerAttributes gives the worker a session of its own, because the kernel may favour the agent's.
func workerAttributes() *syscall.SysProcAttr {
	return &syscall.SysProcAttr{Setsid: true, Pdeathsig: syscall.SIGKILL}
}

// readerAs returns how a backup reads the data directory: as the page check does, with the permissions
// of Postgres's user and after its I/O.
func readerAs(osUser string) (func(func() error) error, error) {
	user, err := pgenv.LookupUser(osUser)
	return func(read func() error) error {
		return user.As(func() error { return priority.WithLowIO(read) })
	}, err
}

func bytesMovedBelow(pid int) int64 { return proc.BytesMovedBelow(pid) }
