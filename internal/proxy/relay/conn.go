//go:build linux

package relay

import (
	"io"
	"net"
	"os"
	"syscall"

	"golang.org/x/sys/unix"
)

// Unscheduled returns c with a Read and a Write that do not tell the scheduler about their system calls.
// That would wake other threads for each small message. Only one goroutine at a time may read, and one write.
func Unscheduled(c net.Conn) net.Conn {
	tcp, ok := c.(*net.TCPConn)
	if !ok {
		return c
	}
	raw, err := tcp.SyscallConn()
	if err != nil {
		return c
	}
	u := &unscheduled{TCPConn: tcp, raw: raw, in: call{number: unix.SYS_RECVFROM}, out: call{number: unix.SYS_SENDTO}}
	u.in.try, u.out.try = u.in.attempt, u.out.attempt
	return u
}

type unscheduled struct {
	*net.TCPConn
	raw     syscall.RawConn
	in, out call
}

// call is a read or a write in progress.
type call struct {
	number uintptr
	try    func(fd uintptr) bool // attempt, bound once
	buffer []byte
	n      int
	errno  syscall.Errno
}

func (c *call) attempt(fd uintptr) (done bool) {
	for c.errno = unix.EINTR; c.errno == unix.EINTR; {
		c.n, c.errno = transfer(c.number, int(fd), c.buffer)
	}
	return c.errno != unix.EAGAIN
}

func (u *unscheduled) Read(b []byte) (int, error) {
	if len(b) == 0 {
		return 0, nil
	}
	u.in.buffer = b
	switch err := u.raw.Read(u.in.try); {
	case err != nil:
		return 0, err
	case u.in.errno != 0:
		return 0, os.NewSyscallError("read", u.in.errno)
	case u.in.n == 0:
		return 0, io.EOF
	}
	return u.in.n, nil
}

func (u *unscheduled) Write(b []byte) (n int, err error) {
	for ; n < len(b); n += u.out.n {
		u.out.buffer = b[n:]
		if err = u.raw.Write(u.out.try); err != nil {
			return n, err
		}
		if u.out.errno != 0 {
			return n, os.NewSyscallError("write", u.out.errno)
		}
	}
	return n, nil
}
