package testenv

import (
	"fmt"
	"net"
	"os/exec"
	"sync"
	"testing"
)

// A child has copies of its parent's sockets until it has called exec. The test stays within the 30 ports of its process.
func TestPortIsFreeWhileChildrenStart(t *testing.T) {
	SkipUnlessLong(t) // it would take ports from the packages that run beside it
	var children sync.WaitGroup
	t.Cleanup(children.Wait)
	for range 4 {
		children.Go(func() {
			for t.Context().Err() == nil {
				_ = exec.Command("true").Run()
			}
		})
	}
	first := Port(t)
	for range 5000 {
		l, err := net.Listen("tcp", fmt.Sprint("127.0.0.1:", Port(t)))
		if err != nil {
			t.Fatal(err)
		}
		_ = l.Close()
		if ports.next > first+20 {
			ports.next = first
		}
	}
}
