package clustertest

import "syscall"

// SignalAgent signals the agent, but not its guard or Postgres.
func (n *Node) SignalAgent(sig syscall.Signal) {
	n.c.t.Helper()
	n.c.must(n.agent.Process.Signal(sig))
}
