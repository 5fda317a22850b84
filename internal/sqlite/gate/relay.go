package gate

import (
	"encoding/gob"
	"io"
	"sync"
	"syscall"
)

// Only an ancestor may read a process's memory on many hosts. So the parent of a command that holdfast
// has not started inspects each write itself, and relays it.

// Relay has the other end of conn admit the gate's writes. It returns when conn ends.
// From then on, each process that reaches the gate is killed.
func (g *Gate) Relay(conn io.ReadWriter) {
	g.held = func(thread int) { _ = syscall.Kill(thread, syscall.SIGKILL) }
	var turn sync.Mutex
	writes, admitted := gob.NewEncoder(conn), make(chan struct{})
	go g.Serve(func(w Write) bool {
		turn.Lock()
		defer turn.Unlock()
		if writes.Encode(w) != nil {
			return false
		}
		_, open := <-admitted
		return open
	})
	defer close(admitted)
	for answer := make([]byte, 1); ; admitted <- struct{}{} {
		if _, err := io.ReadFull(conn, answer); err != nil {
			return
		}
	}
}

// ServeRelay is the other end of Relay. It returns when conn ends, or when admit has refused a write.
func ServeRelay(conn io.ReadWriter, admit Admit) {
	for writes := gob.NewDecoder(conn); ; {
		w := Write{Relayed: true} // which gob leaves as it is
		if writes.Decode(&w) != nil || !admit(w) {
			return
		}
		if _, err := conn.Write([]byte{1}); err != nil {
			return
		}
	}
}
