//go:build !linux

package transport

import "syscall"

// quickDeath does nothing here: only client commands run on other systems.
func quickDeath(_, _ string, _ syscall.RawConn) error { return nil }
