package history

import "syscall"

// agent-freeze stops the agent alone, while Postgres goes on.
var _ = register(operation{name: "agent-freeze", kind: fault, anyRelease: true, run: func(a *act) func() {
	a.on.signalAgent(syscall.SIGSTOP)
	return func() { a.on.signalAgent(syscall.SIGCONT) }
}})

var _ = register(operation{name: "agent-kill", kind: fault, weight: 2, anyRelease: true, run: func(a *act) func() {
	a.on.signalAgent(syscall.SIGKILL)
	return nil
}})
