package testenv

import (
	"fmt"
	"net"
	"testing"
)

// TestPort: no port is given twice, nor one that is in use.
func TestPort(t *testing.T) {
	seen := map[int]bool{}
	for range 10 {
		port := Port(t)
		if seen[port] || port < firstPort || port >= endPort {
			t.Errorf("port %d after %v", port, seen)
		}
		seen[port] = true
		l, err := net.Listen("tcp", fmt.Sprintf("127.0.0.1:%d", port+1)) // the next one's turn
		if err == nil {
			defer l.Close() //nolint:errcheck // a test's
			seen[port+1] = true
		}
	}
}
