// Package filelock takes flock(2) locks on files and directories. A lock ends when the last
// descriptor of its file is closed, so a child process can inherit it.
package filelock

import (
	"errors"
	"os"

	"golang.org/x/sys/unix"
)

// ErrLocked means that another open file holds the lock.
var ErrLocked = errors.New("locked by another process")

// TryFile creates a lock file if it is missing, and locks it without waiting.
func TryFile(path string, perm os.FileMode) (*os.File, error) {
	return tryOpened(os.OpenFile(path, os.O_RDWR|os.O_CREATE, perm))
}

// TryDir opens a directory and locks it without waiting.
func TryDir(path string) (*os.File, error) { return tryOpened(os.Open(path)) }

func tryOpened(f *os.File, err error) (*os.File, error) {
	if err != nil {
		return nil, err
	}
	if err := Try(f); err != nil {
		_ = f.Close()
		return nil, err
	}
	return f, nil
}

// Try takes the exclusive lock without waiting.
func Try(f *os.File) error { return flock(f, unix.LOCK_EX|unix.LOCK_NB) }

// TryShared takes a shared lock without waiting.
func TryShared(f *os.File) error { return flock(f, unix.LOCK_SH|unix.LOCK_NB) }

// Wait waits for the exclusive lock.
func Wait(f *os.File) error { return flock(f, unix.LOCK_EX) }

// Unlock releases the lock. Closing f does not while a child that was just forked shares it.
func Unlock(f *os.File) error { return flock(f, unix.LOCK_UN) }

func flock(f *os.File, how int) error {
	err := unix.Flock(int(f.Fd()), how)
	for errors.Is(err, unix.EINTR) {
		err = unix.Flock(int(f.Fd()), how)
	}
	if errors.Is(err, unix.EWOULDBLOCK) {
		err = ErrLocked
	}
	if err != nil {
		return &os.PathError{Op: "lock", Path: f.Name(), Err: err}
	}
	return nil
}
