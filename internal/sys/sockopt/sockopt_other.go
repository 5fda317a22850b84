//go:build !linux

package sockopt

import (
	"errors"
	"syscall"
	"time"
)

// SetUserTimeout needs Linux's TCP_USER_TIMEOUT.
func SetUserTimeout(syscall.RawConn, time.Duration) error { return errors.ErrUnsupported }
