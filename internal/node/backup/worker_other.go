//go:build !linux

package backup

import "syscall"

// workerAttributes is unused: only Linux runs an agent.
func workerAttributes() *syscall.SysProcAttr { return nil }

func readerAs(string) (func(func() error) error, error) {
	return func(read func() error) error { return read() }, nil
}

func bytesMovedBelow(int) int64 { return 0 }
