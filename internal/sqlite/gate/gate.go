// Package gate holds the writes with which an unchanged program commits to SQLite, until a caller lets them continue.
//
// It uses a seccomp filter with user notification, which every descendant of the program inherits. The filter
// knows nothing about files, and is no security boundary. A sieve then picks the writes that may be a commit.
package gate

import (
	"errors"
	"os"
	"runtime"
	"unsafe"

	"golang.org/x/sys/unix"
)

// FileID identifies a file in any mount namespace.
type FileID struct{ Device, Inode uint64 }

// errWithdrawn means that a write no longer waits, because its thread was killed or interrupted.
var errWithdrawn = errors.New("the write no longer waits")

// Write is a call that waits at the gate. It may end a commit in a WAL, be in a WAL's first frame, or be a file's first page.
type Write struct {
	File   FileID
	Path   string
	Offset int64
	Data   []byte
	// Completes says that the write is known to be the last part of its frame. It matters only for a frame without a checksum.
	Completes bool
	// Relayed says that another process's gate holds it.
	Relayed bool

	// Problem says why the call could not be inspected. The other fields are then empty.
	Problem string
}

// Admit returns once a write may continue. If it returns false, the write waits until its process is killed,
// because an error would tell the program that a commit has failed which a standby may have.
type Admit func(Write) bool

// Gate is the listener of one process tree.
type Gate struct {
	// Listener must stay open in some process until the tree has ended. After its last close, held writes fail.
	Listener *os.File

	sieve sieve            // belongs to the goroutine that receives the next call
	held  func(thread int) // optional; called for each write that admit has refused
}

// Start calls start on a thread whose children are behind the gate. If the host has no gate, it returns the
// reason and does not call start.
func Start(start func(*Gate)) error {
	result := make(chan error)
	go func() {
		runtime.LockOSThread() // for good, so that the filtered thread runs nothing else
		listener, err := install()
		if err == nil {
			start(&Gate{Listener: listener})
		}
		result <- err
	}()
	return <-result
}

// notification and response are the kernel's seccomp_notif and seccomp_notif_resp.
type notification struct {
	id           uint64
	thread       uint32
	_            uint32
	call         int32
	architecture uint32
	_            uint64
	arguments    [6]uint64
}

type response struct {
	id    uint64
	_     int64
	_     int32
	flags uint32
}

// Serve passes each Write to admit, and returns once no process is behind the gate or the listener is closed.
// A write that waits does not hold up the others.
func (g *Gate) Serve(admit Admit) {
	ended := make(chan struct{})
	go g.serveNext(admit, ended)
	<-ended
	g.sieve.close()
}

// serveNext handles a write on the thread that the kernel woke for it, and leaves the next one to another goroutine.
func (g *Gate) serveNext(admit Admit, ended chan<- struct{}) {
	n, w, err := g.nextWrite()
	if err != nil {
		close(ended)
		return
	}
	go g.serveNext(admit, ended)
	if admit(w) {
		g.release(n)
	} else if g.held != nil && g.waits(n) {
		g.held(int(n.thread))
	}
}

// nextWrite releases the calls that cannot end a commit, and returns the first other one.
func (g *Gate) nextWrite() (*notification, Write, error) {
	for {
		n, err := g.receive()
		if err != nil {
			return n, Write{}, err
		}
		w, matters, err := g.sieve.examine(caller{g, n})
		switch {
		case errors.Is(err, errWithdrawn):
		case err != nil:
			return n, Write{Problem: err.Error()}, nil //nolint:nilerr // the Admit decides
		case matters:
			return n, w, nil
		default:
			g.release(n)
		}
	}
}

func (g *Gate) release(n *notification) {
	_ = g.ioctl(unix.SECCOMP_IOCTL_NOTIF_SEND, unsafe.Pointer(&response{id: n.id, flags: unix.SECCOMP_USER_NOTIF_FLAG_CONTINUE})) // it may have been withdrawn
}

func (g *Gate) receive() (*notification, error) {
	const closePoll = 500 // milliseconds
	for {
		g.sieve.sweep()
		var events int16
		err := g.control(func(fd uintptr) error {
			polled := []unix.PollFd{{Fd: int32(fd), Events: unix.POLLIN}}
			_, _ = unix.Poll(polled, closePoll) // an interruption leaves no events
			events = polled[0].Revents
			return nil
		})
		switch {
		case err != nil:
			return nil, err
		case events&unix.POLLIN != 0:
			n := new(notification)
			if g.ioctl(unix.SECCOMP_IOCTL_NOTIF_RECV, unsafe.Pointer(n)) == nil { // otherwise it was withdrawn
				return n, nil
			}
		case events&unix.POLLHUP != 0:
			return nil, os.ErrProcessDone
		}
	}
}

func (g *Gate) waits(n *notification) bool {
	return !errors.Is(g.ioctl(unix.SECCOMP_IOCTL_NOTIF_ID_VALID, unsafe.Pointer(&n.id)), unix.ENOENT)
}

func (g *Gate) ioctl(request uintptr, argument unsafe.Pointer) error {
	return g.control(func(fd uintptr) error {
		for {
			_, _, errno := unix.Syscall(unix.SYS_IOCTL, fd, request, uintptr(argument))
			if errno == 0 {
				return nil
			} else if errno != unix.EINTR {
				return errno
			}
		}
	})
}

// control keeps the listener from being closed while use runs.
func (g *Gate) control(use func(fd uintptr) error) error {
	raw, err := g.Listener.SyscallConn()
	if err != nil {
		return err
	}
	var result error
	if err := raw.Control(func(fd uintptr) { result = use(fd) }); err != nil {
		return err
	}
	return result
}
