package transport

import (
	"errors"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

func quickDeath(_, _ string, c syscall.RawConn) error {
	var serr error
	err := c.Control(func(fd uintptr) {
		serr = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_USER_TIMEOUT, int(deadPeer/time.Millisecond))
	})
	return errors.Join(err, serr)
}
