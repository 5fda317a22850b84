package transport

import (
	"errors"
	"net"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

func quickDeath(_, _ string, c syscall.RawConn) error { return setUserTimeout(c, deadPeer) }

// setPatience changes how long a connection waits for a peer that takes no data.
func setPatience(conn net.Conn, d time.Duration) {
	if r, ok := conn.(*routed); ok {
		conn = r.Conn
	}
	if s, ok := conn.(syscall.Conn); ok {
		if c, err := s.SyscallConn(); err == nil {
			_ = setUserTimeout(c, d) // it was accepted before
		}
	}
}

func setUserTimeout(c syscall.RawConn, d time.Duration) error {
	var serr error
	err := c.Control(func(fd uintptr) {
		serr = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_USER_TIMEOUT, int(d/time.Millisecond))
	})
	return errors.Join(err, serr)
}
