package transport

import (
	"context"
	"net"
	"net/netip"
	"time"

	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// RelocateFunc looks for a member whose resolved address has failed. heardFrom is the source of the
// member's authenticated connection, if it has one. answers reports whether the member is at a host:port.
type RelocateFunc func(ctx context.Context, address string, heardFrom netip.Addr, answers func(string) bool)

// relocateEvery spaces the searches for one member.
const relocateEvery = time.Second

// relocate starts a search for k's member, unless one is under way. It does not delay the next dial.
func (p *Peers) relocate(k *link) {
	if p.Relocate == nil || !k.relocating.CompareAndSwap(false, true) {
		return
	}
	p.work.Go(func() {
		defer k.relocating.Store(false)
		p.Relocate(k.ctx, k.address, k.heardFrom(), func(address string) bool { return p.answersAt(k, address) })
		wait.Sleep(k.ctx, relocateEvery)
	})
}

func (k *link) heardFrom() netip.Addr {
	incoming, _ := k.routes.current()
	if incoming == nil {
		return netip.Addr{}
	}
	from, ok := incoming.RemoteAddr().(*net.TCPAddr)
	if !ok {
		return netip.Addr{}
	}
	return from.AddrPort().Addr().Unmap()
}

func (p *Peers) answersAt(k *link, address string) bool {
	c, err := dialTLS(k.ctx, Dial, address, Requests, p.conf)
	if err != nil {
		return false
	}
	_ = c.Close()
	return p.isPeer(k, c.ConnectionState())
}
