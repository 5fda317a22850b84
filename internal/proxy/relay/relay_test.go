package relay

import (
	"bytes"
	"errors"
	"io"
	"math/rand/v2"
	"net"
	"sync"
	"syscall"
	"testing"
	"time"
)

// sockets returns both ends of a connection, with small buffers so that writes are often partial.
func sockets(t *testing.T) (near, far *net.TCPConn) {
	l, err := net.ListenTCP("tcp", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)})
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close() //nolint:errcheck // a test's
	if far, err = net.DialTCP("tcp", nil, l.Addr().(*net.TCPAddr)); err == nil {
		near, err = l.AcceptTCP()
	}
	if err != nil {
		t.Fatal(err)
	}
	_, _ = near.SetWriteBuffer(16<<10), far.SetDeadline(time.Now().Add(time.Minute))
	t.Cleanup(func() { _ = far.Close() })
	return near, far
}

func join(t *testing.T, r *Relay, first string) (client, server *net.TCPConn, p *Pair, done chan struct{}) {
	nearClient, client := sockets(t)
	nearServer, server := sockets(t)
	done = make(chan struct{})
	p, err := r.Join(nearClient, nearServer, []byte(first), func() bool { return true }, func() { close(done) })
	if err != nil {
		t.Fatal(err)
	}
	return client, server, p, done
}

func start(t *testing.T) *Relay {
	r, err := New(2)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(r.Close)
	return r
}

func TestBytesArriveInOrderUnderBackPressure(t *testing.T) {
	r := start(t)
	stuck, _, _, _ := join(t, r, "") // its server never reads, which must not hold up the others
	go func() { _, _ = stuck.Write(make([]byte, 16<<20)) }()
	var all sync.WaitGroup
	for i := range 4 {
		client, server, _, done := join(t, r, "first")
		data := make([]byte, 2<<20)
		_, _ = rand.NewChaCha8([32]byte{byte(i)}).Read(data)
		all.Go(func() { _, _ = io.Copy(server, server); _ = server.Close() })
		all.Go(func() { _, _ = client.Write(data); _ = client.CloseWrite() })
		all.Go(func() {
			if got, err := io.ReadAll(client); err != nil || !bytes.Equal(got, append([]byte("first"), data...)) {
				t.Errorf("got %d of %d bytes: %v", len(got), len(data)+5, err)
			}
			<-done
		})
	}
	all.Wait()
}

func TestEnds(t *testing.T) {
	r := start(t)
	client, server, p, done := join(t, r, "")
	p.Reset()
	p.Reset()
	for _, c := range []net.Conn{client, server} {
		if _, err := c.Read(make([]byte, 1)); !errors.Is(err, syscall.ECONNRESET) {
			t.Errorf("after Reset: %v", err)
		}
	}
	<-done

	client, server, _, done = join(t, r, "")
	_, _ = server.Write([]byte("FATAL"))
	_ = server.Close()
	if got, err := io.ReadAll(client); string(got) != "FATAL" || err != nil {
		t.Errorf("the server's last words: %q, %v", got, err)
	}
	<-done
}
