package node

import (
	"context"
	"errors"
	"math/rand/v2"
	"net"
	"os"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netns"
	"golang.org/x/sys/unix"

	"github.com/holdfast-db/holdfast/internal/lab/place"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// TestSlowLinks runs a load over links with delay or loss. They must cause no election,
// and a failover over them must lose nothing.
func TestSlowLinks(t *testing.T) {
	testenv.SkipUnlessLong(t)
	for _, link := range []struct {
		name      string
		roundTrip time.Duration
		loss      float64
	}{{"6ms", 6 * time.Millisecond, 0}, {"40ms", 40 * time.Millisecond, 0}, {"loss", 0, 0.05}} {
		t.Run(link.name, func(t *testing.T) {
			d := newDrill(t)
			r := &relay{trio: d.trio, delay: link.roundTrip / 2, loss: link.loss}
			t.Cleanup(r.close)
			for i := range d.hosts {
				r.attach(i)
			}
			whole := func(s status) bool { return s.Open && s.Ready && len(s.S) == 2 }
			before, began := d.await("whole", whole), time.Now()
			time.Sleep(lately)
			if now := d.await("whole", whole); now.Epoch != before.Epoch && !d.excused() {
				t.Errorf("epoch %d became %d without a fault: %+v", before.Epoch, now.Epoch, now.Failovers)
			}
			t.Logf("median commit %v, longest gap %v", d.w.medianSince(began).Round(100*time.Microsecond), d.w.Acks().LongestGap(began).Round(time.Millisecond))
			var times []time.Duration
			for range 5 {
				times = append(times, r.failOver(d.w, d.index(d.await("whole", whole).Primary)).Round(time.Millisecond))
			}
			d.serves()
			t.Logf("first write after a power cut: %v", slices.Sorted(slices.Values(times)))
		})
	}
}

func (w *writer) medianSince(t time.Time) time.Duration {
	var took []time.Duration
	for _, a := range w.Acks().SentAfter(t) {
		took = append(took, a.At.Sub(a.Sent))
	}
	if len(took) == 0 {
		w.c.t.Fatal("no write was acknowledged")
	}
	slices.Sort(took)
	return took[len(took)/2]
}

// relay carries the packets between the nodes, through a tun device on each. It needs no netem.
// The client's packets stay on the bridge.
type relay struct {
	*trio
	delay time.Duration // each way
	loss  float64
	tuns  [3]atomic.Pointer[os.File]
	work  sync.WaitGroup
}

// failOver cuts the primary's power and restores it. It returns the time until the first write.
func (r *relay) failOver(w *writer, primary int) time.Duration {
	r.t.Helper()
	host := r.hosts[primary].(place.PowerCycler)
	tun, began := r.tuns[primary].Swap(nil), time.Now() // closing it sooner would restore the route over the bridge
	_, _, err := host.Off(r.t.Context())
	if err := errors.Join(err, tun.Close()); err != nil {
		r.t.Fatal(err)
	}
	first, err := w.firstAfter(time.Now())
	if err == nil {
		err = host.On(context.WithoutCancel(r.t.Context()))
	}
	if err != nil {
		r.t.Fatal(err)
	}
	r.start(primary)
	r.attach(primary)
	return first.At.Sub(began)
}

// attach routes a running node's packets to the other nodes through the relay.
func (r *relay) attach(i int) {
	r.t.Helper()
	namespace := r.namespace(i)
	failed := make(chan error)
	go func() {
		runtime.LockOSThread() // for good: the thread ends with this goroutine
		failed <- r.openTun(i, namespace)
	}()
	if err := <-failed; err != nil {
		r.t.Fatal(err)
	}
	r.forward(i, r.tuns[i].Load())
}

// namespace returns the path of a running node's network namespace.
func (r *relay) namespace(i int) string {
	r.t.Helper()
	want, err := r.hosts[i].Run(r.t.Context(), place.Cmd{Path: "readlink", Args: []string{"/proc/self/ns/net"}})
	for _, agent := range r.agents() {
		if got, _ := os.Readlink(agent + "/ns/net"); got+"\n" == string(want) {
			return agent + "/ns/net"
		}
	}
	r.t.Fatalf("no agent runs in the namespace %q of %s (%v)", want, r.hosts[i].Name(), err)
	return ""
}

func (r *relay) openTun(i int, namespace string) error {
	ns, err := netns.GetFromPath(namespace)
	if err != nil {
		return err
	}
	if err := errors.Join(netns.Set(ns), ns.Close()); err != nil {
		return err
	}
	tun := &netlink.Tuntap{LinkAttrs: netlink.LinkAttrs{Name: "relay"}, Mode: netlink.TUNTAP_MODE_TUN, Flags: unix.IFF_NO_PI, Queues: 1, NonPersist: true}
	if err := netlink.LinkAdd(tun); err != nil {
		return err
	}
	r.tuns[i].Store(tun.Fds[0])
	err = netlink.LinkSetUp(tun)
	for j, h := range r.hosts {
		if j != i && err == nil {
			to := &net.IPNet{IP: net.ParseIP(h.Addr()), Mask: net.CIDRMask(32, 32)}
			err = netlink.RouteAdd(&netlink.Route{LinkIndex: tun.Index, Dst: to, Src: net.ParseIP(r.hosts[i].Addr())})
		}
	}
	return err
}

// forward delivers what one node sends, in order, until its device is closed.
func (r *relay) forward(from int, tun *os.File) {
	type packet struct {
		data []byte
		due  time.Time
	}
	queue := make(chan packet, 4096)
	r.work.Go(func() {
		defer close(queue)
		for {
			b := make([]byte, 1500)
			n, err := tun.Read(b)
			if err != nil {
				return
			}
			if isIPv4 := n >= 20 && b[0]>>4 == 4; isIPv4 && r.tuns[from].Load() == tun && rand.Float64() >= r.loss {
				queue <- packet{b[:n], time.Now().Add(r.delay)}
			}
		}
	})
	r.work.Go(func() {
		for p := range queue {
			time.Sleep(time.Until(p.due))
			to := net.IP(p.data[16:20]).String()
			for j, h := range r.hosts {
				if out := r.tuns[j].Load(); out != nil && h.Addr() == to {
					_, _ = out.Write(p.data) // it may just have lost power
				}
			}
		}
	})
}

func (r *relay) close() {
	for i := range r.tuns {
		if tun := r.tuns[i].Swap(nil); tun != nil {
			_ = tun.Close()
		}
	}
	r.work.Wait()
}
