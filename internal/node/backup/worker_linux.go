package backup

import (
	"github.com/holdfast-db/holdfast/internal/node/instance/pgenv"
	"github.com/holdfast-db/holdfast/internal/node/instance/proc"
	"github.com/holdfast-db/holdfast/internal/sys/priority"
)

// readerAs returns how a backup reads the data directory: as the page check does, with the permissions
// of Postgres's user and after its I/O.
func readerAs(osUser string) (func(func() error) error, error) {
	user, err := pgenv.LookupUser(osUser)
	return func(read func() error) error {
		return user.As(func() error { return priority.WithLowIO(read) })
	}, err
}

func bytesMovedBelow(pid int) int64 { return proc.BytesMovedBelow(pid) }
