package transport

import (
	"context"
	"crypto/tls"
	"fmt"
	"log/slog"
	"net"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/infra/pki"
	"github.com/holdfast-db/holdfast/internal/testutil/standstill"
)

type host struct {
	*Peers
	mux     *Mux
	got     chan cluster.Event
	refused atomic.Bool
}

func identities(t *testing.T, ca *pki.Authority, name string) *tls.Config {
	t.Helper()
	id, err := ca.Issue(name, time.Now(), time.Hour)
	if err != nil {
		t.Fatal(err)
	}
	c, err := id.TLS()
	if err != nil {
		t.Fatal(err)
	}
	return c
}

func authority(t *testing.T) *pki.Authority {
	t.Helper()
	ca, err := pki.NewAuthority("test", time.Now(), time.Hour)
	if err != nil {
		t.Fatal(err)
	}
	return ca
}

// startHost runs the messages' end of a node, called name, with the certificate given.
func startHost(t *testing.T, name cluster.NodeID, conf *tls.Config, l net.Listener, addresses map[cluster.NodeID]string) *host {
	t.Helper()
	return startLogged(t, name, conf, l, addresses, slog.DiscardHandler)
}

func startLogged(t *testing.T, name cluster.NodeID, conf *tls.Config, l net.Listener, addresses map[cluster.NodeID]string, log slog.Handler) *host {
	t.Helper()
	h := &host{got: make(chan cluster.Event, 100), mux: NewMux(l)}
	h.Peers = NewPeers(name, addresses, conf, slog.New(log), func(e cluster.Event) {
		select {
		case h.got <- e:
		default:
		}
	})
	processes++
	h.Handshake = Handshake{ProcessID: processes, Since: int64(processes)}
	h.OnDuplicate = func(cluster.NodeID) { h.refused.Store(true) }
	h.Start(h.mux.Listen(Messages))
	t.Cleanup(h.stop)
	return h
}

// processes numbers the hosts of all tests, in the order of their start.
var processes uint64

func (h *host) stop() {
	h.Close()
	_ = h.mux.Close()
}

func listen(t *testing.T) net.Listener {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	return l
}

// patience is how long anything may take that has to happen.
const patience = time.Minute

// sendUntil says it again, as agents do, until it arrives or time is up.
func sendUntil(from *host, to cluster.NodeID, at *host, within time.Duration) bool {
	deadline := time.After(within)
	for {
		from.Send(to, cluster.Hello{Voter: 7})
		select {
		case <-at.got:
			return true
		case <-deadline:
			return false
		case <-time.After(10 * time.Millisecond):
		}
	}
}

// logged is what was logged.
type logged struct {
	mu   sync.Mutex
	text strings.Builder
}

func (l *logged) Write(b []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.Write(b)
}

func (l *logged) count(s string) int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return strings.Count(l.text.String(), s)
}

// TestCertificateRefused: both sides say that a certificate is not taken, and say
// it once, not with each attempt.
func TestCertificateRefused(t *testing.T) {
	ours, others := authority(t), authority(t)
	good, bad := identities(t, ours, "a"), identities(t, others, "b")
	bad.RootCAs = good.RootCAs // b takes the others' word, and has a certificate that they do not take
	la, lb := listen(t), listen(t)
	addresses := map[cluster.NodeID]string{"a": la.Addr().String(), "b": lb.Addr().String()}
	var ofA, ofB logged
	startLogged(t, "a", good, la, addresses, slog.NewTextHandler(&ofA, nil))
	startLogged(t, "b", bad, lb, addresses, slog.NewTextHandler(&ofB, nil))
	for end := time.Now().Add(patience); time.Now().Before(end) && (ofA.count("rejected connection") == 0 || ofB.count("rejected this node's certificate") == 0 || ofA.count("peer certificate is not valid") == 0); {
		time.Sleep(10 * time.Millisecond)
	}
	time.Sleep(5 * redial)
	if x, y, z := ofA.count("rejected connection"), ofB.count("rejected this node's certificate"), ofA.count("peer certificate is not valid"); x != 1 || y != 1 || z != 1 {
		t.Errorf("a says %d times that it refused, b %d times that it was refused, a %d times that b's is not valid:\n%s\n%s", x, y, z, ofA.text.String(), ofB.text.String())
	}
}

func TestPeers(t *testing.T) {
	ca := authority(t)
	la, lb := listen(t), listen(t)
	addresses := map[cluster.NodeID]string{"a": la.Addr().String(), "b": lb.Addr().String()}
	a := startHost(t, "a", identities(t, ca, "a"), la, addresses)
	b := startHost(t, "b", identities(t, ca, "b"), lb, addresses)
	if !sendUntil(a, "b", b, patience) {
		t.Fatal("nothing arrives")
	}
	a.Send("b", cluster.Handover{Epoch: 5, Target: "b"})
	deadline := time.After(patience)
	for {
		select {
		case e := <-b.got:
			r := e.(cluster.Received)
			if h, ok := r.Message.(cluster.Handover); ok {
				if r.From != "a" || h.Epoch != 5 {
					t.Fatalf("arrived as %#v", r)
				}
				return
			}
		case <-deadline:
			t.Fatal("the handover does not arrive")
		}
	}
}

// TestPeersRefuse: who has no certificate of the cluster, or one of another node
// than the one whose address it has, gets nothing and is heard by nobody.
func TestPeersRefuse(t *testing.T) {
	ca := authority(t)
	for name, conf := range map[string]*tls.Config{
		"another authority": identities(t, authority(t), "b"),
		"no member":         identities(t, ca, "x"),
	} {
		t.Run(name, func(t *testing.T) {
			la, lb := listen(t), listen(t)
			addresses := map[cluster.NodeID]string{"a": la.Addr().String(), "b": lb.Addr().String()}
			a := startHost(t, "a", identities(t, ca, "a"), la, addresses)
			b := startHost(t, "b", conf, lb, addresses)
			if sendUntil(b, "a", a, 500*time.Millisecond) {
				t.Error("a hears it")
			}
			if sendUntil(a, "b", b, 500*time.Millisecond) {
				t.Error("it hears a")
			}
		})
	}
}

// TestMuxForeign: what does not speak this protocol is closed, and does not keep
// others out.
func TestMuxForeign(t *testing.T) {
	l := listen(t)
	m := NewMux(l)
	t.Cleanup(func() { _ = m.Close() })
	for _, first := range []string{"GET / HTTP/1.1\r\n\r\n", "\x00", "h"} {
		c, err := net.Dial("tcp", l.Addr().String())
		if err != nil {
			t.Fatal(err)
		}
		if _, err := c.Write([]byte(first)); err != nil {
			t.Fatal(err)
		}
		_ = c.SetReadDeadline(time.Now().Add(patience))
		if n, err := c.Read(make([]byte, 1)); n != 0 || err == nil {
			t.Errorf("after %q: read %d bytes, %v; want an end", first, n, err)
		} else if os.IsTimeout(err) {
			t.Errorf("after %q: the connection is kept", first)
		}
		_ = c.Close()
	}
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	go func() {
		if c, err := Dial(ctx, l.Addr().String(), Messages); err == nil {
			t.Cleanup(func() { _ = c.Close() })
		}
	}()
	if _, err := m.kinds[Messages].Accept(); err != nil {
		t.Fatal(err)
	}
}

// TestNameTwice: of two agents with one name, the one that began later is heard by
// nobody and told so; one that comes after the first has gone is heard at once. Who
// was not heard for as long as the machine stood still has gone, too.
func TestNameTwice(t *testing.T) {
	standstill.Excused(t, 5, processSilent/2, func() string { return twoOfOneName(t) })
}

func twoOfOneName(t *testing.T) (wrong string) {
	t.Helper()
	ca := authority(t)
	la, lb, lc := listen(t), listen(t), listen(t)
	addresses := map[cluster.NodeID]string{"a": la.Addr().String(), "b": lb.Addr().String()}
	b := startHost(t, "b", identities(t, ca, "b"), lb, addresses)
	first := startHost(t, "a", identities(t, ca, "a"), la, addresses)
	if !sendUntil(first, "b", b, patience) {
		return "nothing arrives"
	}
	second := startHost(t, "a", identities(t, ca, "a"), lc, addresses)
	for end := time.Now().Add(2*duplicateAfter + 5*time.Second); !second.refused.Load(); time.Sleep(20 * time.Millisecond) {
		if time.Now().After(end) {
			return "the second one is not refused"
		}
		first.Send("b", cluster.Hello{Voter: 1})
		second.Send("b", cluster.Hello{Voter: 2})
	}
	for len(b.got) > 0 {
		if r := (<-b.got).(cluster.Received); r.Message == (cluster.Hello{Voter: 2}) {
			return "the second one was heard"
		}
	}
	if first.refused.Load() || !sendUntil(first, "b", b, patience) {
		return "the first one is no longer heard"
	}
	second.stop()
	first.stop()
	for len(b.got) > 0 {
		<-b.got
	}
	third := startHost(t, "a", identities(t, ca, "a"), listen(t), addresses)
	if began := time.Now(); !sendUntil(third, "b", b, patience) || time.Since(began) > duplicateAfter {
		return fmt.Sprintf("after the first has gone, another one is heard after %v", time.Since(began))
	}
	return ""
}

// TestProcessesByAge: which of two is refused does not depend on who was heard first.
func TestProcessesByAge(t *testing.T) {
	p := NewPeers("b", nil, nil, nil, nil)
	older, later := Handshake{ProcessID: 7, Since: 1}, Handshake{ProcessID: 8, Since: 2}
	l := p.admit("a", later)
	if l == nil {
		t.Fatal("the only one is refused")
	}
	long := time.Now().Add(-2 * duplicateAfter)
	p.heard(l)
	if _, done := p.tryAdmit("a", older, time.Now()); done {
		t.Error("another one is heard at once, beside the first")
	}
	p.heard(l)
	o, done := p.tryAdmit("a", older, long)
	if !done || o == nil || o.ProcessID != older.ProcessID {
		t.Fatalf("the older one is not taken: %+v, %v", o, done)
	}
	if p.heard(l) {
		t.Error("the later one is still heard")
	}
	if x, done := p.tryAdmit("a", later, long); !done || x != nil {
		t.Error("the later one comes back")
	}
}

// TestProcessThatWakes: one that was silent for so long that another was let in is not heard
// beside it when it wakes; it asks again, and gets its place back from the later one.
func TestProcessThatWakes(t *testing.T) {
	p := NewPeers("b", nil, nil, nil, nil)
	older, later := Handshake{ProcessID: 7, Since: 1}, Handshake{ProcessID: 8, Since: 2}
	first := p.admit("a", older)
	first.heardAt = time.Now().Add(-2 * processSilent)
	second, done := p.tryAdmit("a", later, time.Now())
	if !done || second == nil {
		t.Fatal("another one is not let in after the first fell silent")
	}
	if p.heard(first) {
		t.Error("both are heard")
	}
	if again, done := p.tryAdmit("a", older, time.Now().Add(-2*duplicateAfter)); !done || again == nil || p.heard(second) {
		t.Error("the first one does not get its place back")
	}
}

// TestNamesUnresolved: agents that found one another before do so while no name is resolved.
func TestNamesUnresolved(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = l.Close() }()
	const name = "nowhere.invalid:7400"
	if _, err := Dial(t.Context(), name, Messages); err == nil {
		t.Fatal("it is resolved")
	}
	lastAt.Store(name, l.Addr().String())
	defer lastAt.Delete(name)
	c, err := Dial(t.Context(), name, Messages)
	if err != nil {
		t.Fatal(err)
	}
	_ = c.Close()
	if last, _ := lastAt.Load(name); last != l.Addr().String() {
		t.Errorf("remembered is %v", last)
	}
}
