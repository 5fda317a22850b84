package gate

import (
	"encoding/gob"
	"io"
	"sync"
)

// Available returns why this host has no gate, or nil.
func Available() error {
	return Start(func(g *Gate) { _ = g.Listener.Close() })
}

// Forward returns an Admit that asks ServeRelay at the other end of conn. It refuses every write once conn has ended.
func Forward(conn io.ReadWriter) Admit {
	var turn sync.Mutex
	writes := gob.NewEncoder(conn)
	return func(w Write) bool {
		turn.Lock()
		defer turn.Unlock()
		if writes.Encode(w) != nil {
			return false
		}
		_, err := io.ReadFull(conn, make([]byte, 1))
		return err == nil
	}
}
