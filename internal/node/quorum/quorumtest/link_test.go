package quorumtest

import (
	"errors"
	"net"
	"testing"
)

// TestDropAtOnce: an answer is lost however soon after the cut the Drop comes.
func TestDropAtOnce(t *testing.T) {
	for range 2000 {
		l := NewLink()
		here, there := net.Pipe()
		c := newConn(here, l)
		question := []byte("question")
		cut := l.CutAfter(len(question))
		go func() {
			b := make([]byte, len(question))
			_, _ = there.Read(b)
			_, _ = there.Write([]byte("answer"))
		}()
		if _, err := c.Write(question); err != nil {
			t.Fatal(err)
		}
		go func() {
			<-cut
			l.Drop()
			l.Cut(false)
		}()
		if n, err := c.Read(make([]byte, 16)); !errors.Is(err, net.ErrClosed) {
			t.Fatalf("the lost answer arrived: %d bytes (%v)", n, err)
		}
		_, _ = c.Close(), there.Close()
	}
}
