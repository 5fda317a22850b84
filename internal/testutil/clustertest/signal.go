package clustertest

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
)

// SignalAgent signals the agent, but not its guard or Postgres.
func (n *Node) SignalAgent(sig syscall.Signal) {
	n.c.t.Helper()
	n.c.must(n.agent.Process.Signal(sig))
}

// PeakMemory returns the highest resident size of the agent so far.
func (n *Node) PeakMemory() (megabytes float64) {
	processes, _ := filepath.Glob("/proc/[0-9]*")
	for _, p := range processes {
		if args, _ := os.ReadFile(p + "/cmdline"); strings.Contains(string(args), "\x00node\x00--config\x00"+n.ConfigFile()) {
			var kilobytes float64
			status, _ := os.ReadFile(p + "/status")
			_, peak, _ := strings.Cut(string(status), "VmHWM:")
			_, _ = fmt.Sscan(peak, &kilobytes)
			megabytes = max(megabytes, kilobytes/1024)
		}
	}
	return megabytes
}
