package quorumtest

import (
	"context"
	"net"
	"path/filepath"
	"sync"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/infra/pki"
	"github.com/holdfast-db/holdfast/internal/node/quorum"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// Nodes is a Cluster of real voters in this process, over TLS on loopback.
type Nodes struct {
	t        testing.TB
	dir      string
	founders []quorum.Voter
	mu       sync.Mutex // of the addresses, which may change
	timers   quorum.Timers
	ca       *pki.Authority
	nodes    []*realNode
}

type realNode struct {
	voter quorum.Voter
	link  *Link
	first net.Listener // until it is started once
	ran   bool
	flush time.Duration
	node  *quorum.Node
}

// NewNodes starts the founders, with these timers.
func NewNodes(t testing.TB, founders, others int, timers quorum.Timers) *Nodes {
	ca, err := pki.NewAuthority("test", time.Now(), time.Hour)
	if err != nil {
		t.Fatal(err)
	}
	// In memory, since the nodes are told that a flush takes no time.
	c := &Nodes{t: t, dir: testenv.Memory(t), timers: timers, ca: ca}
	t.Cleanup(func() {
		for i, n := range c.nodes {
			if n.node != nil {
				c.Stop(i)
			} else if n.first != nil {
				_ = n.first.Close()
			}
		}
	})
	for i := range founders + others {
		l, err := listen("127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		n := &realNode{voter: quorum.Voter{ID: uint64(i + 1), Address: l.Addr().String()}, link: NewLink(), first: l}
		c.nodes = append(c.nodes, n)
		if i < founders {
			c.founders = append(c.founders, n.voter)
		}
	}
	for i := range founders {
		c.Start(i)
	}
	return c
}

func listen(address string) (net.Listener, error) {
	var c net.ListenConfig
	return c.Listen(context.Background(), "tcp", address)
}

// Authority admits to this cluster.
func (c *Nodes) Authority() *pki.Authority { return c.ca }

// Node returns a voter that runs.
func (c *Nodes) Node(i int) *quorum.Node { return c.nodes[i].node }

// Dir returns a voter's directory.
func (c *Nodes) Dir(i int) string {
	return filepath.Join(c.dir, string(rune('a'+i)))
}

// Store implements Cluster.
func (c *Nodes) Store(i int) quorum.Store { return c.nodes[i].node }

// Voter implements Cluster.
func (c *Nodes) Voter(i int) quorum.Voter { return c.nodes[i].voter }

// Cut implements Cluster.
func (c *Nodes) Cut(i int) { c.nodes[i].link.Cut(true) }

// CutAfter cuts a node off when it waits for the answer to so many bytes, and closes
// what it returns.
func (c *Nodes) CutAfter(i, bytes int) <-chan struct{} { return c.nodes[i].link.CutAfter(bytes) }

// Drop makes a node that is cut off lose what already reached it, too.
func (c *Nodes) Drop(i int) { c.nodes[i].link.Drop() }

// Heal implements Cluster.
func (c *Nodes) Heal(i int) { c.nodes[i].link.Cut(false) }

// Stop implements Cluster.
func (c *Nodes) Stop(i int) {
	n := c.nodes[i]
	if err := n.node.Close(); err != nil {
		c.t.Errorf("stop node %d: %v", i, err)
	}
	n.node = nil
}

// SlowDisk has a node, from its next start on, take its disk for one that flushes slowly.
func (c *Nodes) SlowDisk(i int, flush time.Duration) { c.nodes[i].flush = flush }

// Move gives a node that is stopped another address.
func (c *Nodes) Move(i int) {
	l, err := listen("127.0.0.1:0")
	if err != nil {
		c.t.Fatal(err)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.nodes[i].first, c.nodes[i].voter.Address = l, l.Addr().String()
}

// Replace stops a node, and starts one that has never run where the others look for it.
func (c *Nodes) Replace(old, blank int) {
	c.Stop(old)
	c.mu.Lock()
	c.nodes[old].voter.Address = c.nodes[blank].voter.Address
	c.mu.Unlock()
	c.Start(blank)
}

func (c *Nodes) address(voter uint64) string {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.nodes[voter-1].voter.Address
}

// Start implements Cluster.
func (c *Nodes) Start(i int) {
	n := c.nodes[i]
	l := n.first
	n.first = nil
	if l == nil {
		Until(c.t, "the address is free again", func() (ok bool) {
			var err error
			l, err = listen(n.voter.Address)
			return err == nil
		})
	}
	id, err := c.ca.Issue("node", time.Now(), time.Hour)
	if err != nil {
		c.t.Fatal(err)
	}
	config, err := id.TLS()
	if err != nil {
		c.t.Fatal(err)
	}
	o := quorum.Options{
		Dir: c.Dir(i), ID: n.voter.ID, Address: n.voter.Address, Listener: n.link.Listen(l), Dial: n.link.Dial,
		AddressOf: c.address, TLS: config, Timers: c.timers, Flush: max(n.flush, time.Microsecond), Reserve: 1 << 20, Fresh: !n.ran,
	}
	if !n.ran && i < len(c.founders) {
		o.Founders = c.founders
	}
	if n.node, err = quorum.Open(o); err != nil {
		c.t.Fatal(err)
	}
	n.ran = true
}
