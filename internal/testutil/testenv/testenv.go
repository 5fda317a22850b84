// Package testenv gives tests ports and directories that what runs beside them does
// not spoil.
package testenv

import (
	"os"
	"sync"
	"testing"

	"golang.org/x/sys/unix"
)

// The ports are below those that the kernel gives to whoever asks for any: between a
// look at one of these and its use another process may get it. Those of the clusters
// in e2e begin at the end.
const (
	firstPort = 10000
	endPort   = 21000
)

var ports struct {
	sync.Mutex
	next int
}

// Port returns a free port of loopback, another one at each call, for a program that
// cannot be handed a listener.
func Port(t testing.TB) int {
	t.Helper()
	ports.Lock()
	defer ports.Unlock()
	if ports.next == 0 {
		ports.next = firstPort + os.Getpid()%360*30 // tests of other packages begin elsewhere
	}
	for range endPort - firstPort {
		port := ports.next
		ports.next++
		if ports.next == endPort {
			ports.next = firstPort
		}
		if canBind(port) {
			return port
		}
	}
	t.Fatalf("no port from %d to %d is free", firstPort, endPort-1)
	return 0
}

// canBind does not listen, because a child that starts meanwhile would keep the port taken until its exec.
func canBind(port int) bool {
	fd, err := unix.Socket(unix.AF_INET, unix.SOCK_STREAM, 0)
	if err != nil {
		return false
	}
	defer func() { _ = unix.Close(fd) }()
	unix.CloseOnExec(fd)
	if err := unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_REUSEADDR, 1); err != nil {
		return false
	}
	return unix.Bind(fd, &unix.SockaddrInet4{Port: port, Addr: [4]byte{127, 0, 0, 1}}) == nil
}

// memory is what a test may need in /dev/shm, which is small in some containers.
const memory = 256 << 20

// Memory returns a directory in memory, where a flush takes no time, whatever else the
// disk has to do. Where there is no room for one it is on the disk.
func Memory(t testing.TB) string {
	t.Helper()
	var st unix.Statfs_t
	if unix.Statfs("/dev/shm", &st) != nil || st.Bavail*uint64(st.Bsize) < memory {
		return t.TempDir()
	}
	dir, err := os.MkdirTemp("/dev/shm", "holdfast-test-")
	if err != nil {
		return t.TempDir()
	}
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	return dir
}

// serverMemory is what the servers of all tests that run at once may need in /dev/shm.
const serverMemory = 4 << 30

// noExec is ST_NOEXEC, which package unix has only for Linux.
const noExec = 8

// ServerRoot returns the parent for the directories of test servers: /dev/shm if it is large enough,
// or "" for the default. Benchmarks use the disk, and so does every test if HOLDFAST_DISK is set.
func ServerRoot(t testing.TB) string {
	if _, benchmark := t.(*testing.B); benchmark || os.Getenv("HOLDFAST_DISK") != "" {
		return ""
	}
	var st unix.Statfs_t
	if unix.Statfs("/dev/shm", &st) != nil || st.Bavail*uint64(st.Bsize) < serverMemory || st.Flags&noExec != 0 {
		return ""
	}
	return "/dev/shm"
}
