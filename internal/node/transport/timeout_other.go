//go:build !linux

package transport

import (
	"net"
	"syscall"
	"time"
)

func setPatience(net.Conn, time.Duration) {}

// quickDeath does nothing here: only client commands run on other systems.
func quickDeath(_, _ string, _ syscall.RawConn) error { return nil }
