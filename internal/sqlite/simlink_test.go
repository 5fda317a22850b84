package sqlite

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"net"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/holdfast-db/holdfast/internal/sqlite/commitlog"
	"github.com/holdfast-db/holdfast/internal/sqlite/dbfile"
	"github.com/holdfast-db/holdfast/internal/sqlite/failover"
	"github.com/holdfast-db/holdfast/internal/sqlite/gate"
	"github.com/holdfast-db/holdfast/internal/sqlite/link"
	"github.com/holdfast-db/holdfast/internal/sqlite/localfile"
	"github.com/holdfast-db/holdfast/internal/sqlite/primary"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
	"github.com/holdfast-db/holdfast/internal/sqlite/shipping"
	"github.com/holdfast-db/holdfast/internal/sqlite/statedir"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// This file has the network between the hosts, and the stream of an abstract file.

// dial is the link.Dialer of one process.
func (b *boot) dial(key string) link.Dialer {
	return func(ctx context.Context, primary *replica.Link) (net.Conn, error) {
		for {
			var peer *boot
			var n *node
			var route network
			var frozen bool
			b.do(func() {
				peer = b.hosts[slices.IndexFunc(b.hosts, func(h *simHost) bool { return h.name == primary.Addresses[0] })].boot
				route, frozen = b.routeTo(peer), time.Now().Before(peer.frozen)
				if peer.listening {
					n = peer.node
				}
			})
			if !wait.Sleep(ctx, route.latency+10*time.Millisecond) {
				if frozen && !route.hang {
					return nil, link.ErrBusy
				}
				return nil, ctx.Err()
			}
			switch {
			case route.hang, frozen:
				continue
			case route.refuse, n == nil, n.host.LinkKey != primary.Key:
				return nil, errors.New("connection refused")
			}
			near, far := b.connect(peer)
			go func() {
				n.host.ServeLink(far, key)
				_ = far.Close()
			}()
			return near, nil
		}
	}
}

// routeTo describes the way between two hosts. The caller holds world.mu.
func (b *boot) routeTo(peer *boot) network {
	off := b.powered.Err() != nil || peer.powered == nil || peer.powered.Err() != nil
	return network{
		latency: (b.peers.latency + peer.peers.latency) / 20, refuse: b.peers.refuse || peer.peers.refuse,
		hang: off || b.peers.hang || peer.peers.hang || time.Now().Before(b.frozen),
	}
}

// connect returns the two ends of a connection. As with TCP, bytes arrive late but in order, and a host without power says nothing.
func (b *boot) connect(peer *boot) (near, far net.Conn) {
	near, nearWire := net.Pipe()
	far, farWire := net.Pipe()
	b.carry(peer, nearWire, farWire)
	peer.carry(b, farWire, nearWire)
	return near, far
}

func (b *boot) carry(to *boot, in, out net.Conn) {
	packets := make(chan []byte, 4096)
	stop := context.AfterFunc(b.powered, func() { _ = in.Close() })
	go func() {
		defer stop()
		defer close(packets)
		for buffer := make([]byte, 16<<10); ; {
			n, err := in.Read(buffer)
			if err != nil {
				return
			}
			packets <- bytes.Clone(buffer[:n])
		}
	}()
	go func() {
		for open := true; open; {
			var packet []byte
			packet, open = <-packets
			if b.deliver(to) && open {
				_, _ = out.Write(packet)
			} else if b.powered.Err() == nil {
				_ = out.Close()
			}
		}
	}()
}

// deliver waits until a packet may arrive. It reports false if it never does.
func (b *boot) deliver(to *boot) bool {
	for b.powered.Err() == nil && to.powered.Err() == nil {
		var route network
		var held bool
		b.do(func() {
			route = b.routeTo(to)
			held = route.hang || to.peers.loseReplies || time.Now().Before(to.frozen) // loseReplies cuts one direction
		})
		if !held {
			time.Sleep(route.latency)
			return !route.refuse
		}
		time.Sleep(50 * time.Millisecond)
	}
	return false
}

// cutLink keeps the hosts from reaching any other.
func cutLink(hosts ...*simHost) { routePeers(network{hang: true}, hosts...) }

func routePeers(n network, hosts ...*simHost) {
	for _, h := range hosts {
		h.do(func() { h.peers = n })
	}
}

// simSource streams an abstract file. A record has one page, which names the file's image.
type simSource struct {
	*boot
	turn    chan struct{}
	session *shipping.Session
	sent    dbfile.WALPosition
	offered *commit // the last record is of a commit that the file does not have yet
	offerAt uint64
	sums    map[dbfile.WALPosition]dbfile.WALChecksum // of the frames that were sent
}

func (w *simWriter) Capture() shipping.Source {
	return &simSource{boot: w.boot, turn: make(chan struct{}, 1)}
}

func (s *simSource) lock() (unlock func()) {
	s.turn <- struct{}{}
	return func() { <-s.turn }
}

func (s *simSource) Begin(session *shipping.Session) (err error) {
	defer s.lock()()
	s.do(func() {
		if s.committing != nil || session.HasEnded() {
			err = errors.New("a commit is under way")
			return
		}
		s.session, s.sent, s.offered, s.sums = session, s.wal, nil, map[dbfile.WALPosition]dbfile.WALChecksum{}
	})
	if err == nil {
		start := dbfile.Change{From: s.sent, To: s.sent, Pages: 1}
		_, err = session.Append(&commitlog.Record{Header: commitlog.Header{Kind: commitlog.Pages, First: true, Last: true, Change: start}})
	}
	return err
}

func (s *simSource) Poll(session *shipping.Session) (isBusy bool) {
	defer s.lock()()
	if s.session == session {
		s.catchUp()
	}
	return true
}

func (s *simSource) catchUp() {
	var db image
	var wal dbfile.WALPosition
	var held bool
	s.do(func() { db, wal, held = s.db, s.wal, s.offered != nil && s.committing == s.offered && s.wal == s.sent })
	switch {
	case held:
		return
	case s.offered != nil && db.head.includes(s.offered):
		s.sent.Frames++
	case s.offered != nil:
		_, _ = s.session.Append(&commitlog.Record{Header: commitlog.Header{Kind: commitlog.Undo}})
	}
	s.offered = nil
	for ; wal.Frames > s.sent.Frames; s.sent.Frames++ {
		s.do(func() { db = s.frames[dbfile.WALPosition{Salt: wal.Salt, Frames: s.sent.Frames + 1}] })
		s.send(db)
	}
}

// send appends the frame after s.sent.
func (s *simSource) send(db image) uint64 {
	frame := dbfile.Frame{Number: 1, Size: 1}
	s.do(func() { frame.Page = s.pageOf(db) })
	c := dbfile.Change{From: s.sent, To: dbfile.WALPosition{Salt: s.sent.Salt, Frames: s.sent.Frames + 1}, Pages: 1, Seed: s.sums[s.sent]}
	c.Sum = c.Seed.Continue(frame, false)
	s.sums[c.To] = c.Sum
	r := commitlog.Record{Header: commitlog.Header{Kind: commitlog.Pages, First: true, Last: true, Change: c}}
	r.AddFrame(frame)
	sequence, err := s.session.Append(&r)
	if err != nil {
		return failover.Uncovered
	}
	return sequence
}

func (s *simSource) Record(session *shipping.Session, _ gate.Write) shipping.Ticket {
	defer s.lock()()
	if session == nil || s.session != session {
		return shipping.Ticket{}
	}
	s.catchUp()
	var db image
	s.do(func() { db = image{s.committing, s.db.marker} })
	s.offered, s.offerAt = db.head, s.send(db)
	return shipping.Ticket{Sequence: s.offerAt}
}

func (s *simSource) Settled(session *shipping.Session) (uint64, bool) {
	defer s.lock()()
	if s.offered != nil {
		return min(s.offerAt-1, session.Sent()), true
	}
	return session.Sent(), true
}

func (s *simSource) Flush() error { return simDisk{s.boot}.FlushWALs() }

// commitBehindGate is a commit of the application. It fails if holdfast has written to the file meanwhile.
func (b *boot) commitBehindGate(p *primary.Primary, start int) (c *commit) {
	var before dbfile.WALPosition
	b.do(func() {
		c, before = &commit{parent: b.db.head, number: b.nextNumber()}, b.wal
		b.committing = c
	})
	released := b.async || p.Admit(gate.Write{})
	for done := false; !done; {
		b.do(func() {
			alive := b.started == start && b.alive() && b.powered.Err() == nil
			if done = !alive || b.writing(); !done { // a paused application returns from its write later
				return
			}
			if b.committing == c {
				b.committing = nil
			}
			if !alive || !released || b.wal != before {
				c = nil
				return
			}
			b.add(c)
			b.acknowledge(&c.promise)
		})
		if !done {
			time.Sleep(50 * time.Millisecond)
		}
	}
	return c
}

// promise is what the application was told about a commit.
type promise struct {
	acknowledged bool // plain Litestream keeps it, unless its own disk loses it
	protected    bool // the bucket called a standby current, so nothing may lose it
}

// acknowledge records that a commit has returned to the application. The caller holds world.mu.
func (b *boot) acknowledge(p *promise) {
	*p = promise{acknowledged: !b.async || b.checksAsync, protected: b.recordedStandby().Current}
	if p.protected {
		b.hadStandby = true
		b.protected++
	}
	if b.isOvertaken() {
		*p = promise{} // it stays in this host's file
	}
	if last := b.starts[len(b.starts)-1].host; last != b.simHost && p.acknowledged {
		b.violate("%s acknowledges a commit after the application of %s has started", b.name, last.name)
	}
}

// isOwed reports whether every later application must have the commit.
func (p promise) isOwed(lostByItsDisk bool) bool {
	return p.protected || p.acknowledged && !lostByItsDisk
}

// recordedStandby returns the newest record of this host. The caller holds world.mu.
func (b *boot) recordedStandby() (s replica.Standby) {
	prefix := "holdfast/standbys/" + b.node.host.Dir.Owner.Instance + "/"
	i, _ := slices.BinarySearch(b.keys, prefix+"~")
	if i > 0 && strings.HasPrefix(b.keys[i-1], prefix) {
		_ = json.Unmarshal(b.objects[b.keys[i-1]], &s)
	}
	return s
}

func (d simDisk) RecoveredEnd(string) (wal dbfile.WALPosition) {
	d.do(func() { wal = d.wal })
	return wal
}

func (d simDisk) FlushWALs() error {
	d.change(func() { d.unsynced, d.lastCommit = 0, walGrowth{} })
	return nil
}

func (d simDisk) TempFile() (*os.File, error) { return os.CreateTemp(d.logs, "download") }

func (c simCopy) Missing(_ context.Context, log *commitlog.Contents, end replica.Point) (localfile.Tail, error) {
	return localfile.MissingFromFile(log, end)
}

func (c simCopy) Uploads() (map[string]commitlog.Upload, error) {
	var at dbfile.WALPosition
	var page []byte
	c.do(func() { at, page = c.upload, c.pageOf(c.db) })
	sum := func(number uint32) (uint32, error) { return dbfile.PageSum(number, page), nil }
	return map[string]commitlog.Upload{"": {At: at, Pages: 1, Sum: sum}}, nil
}

func (simCopy) Rehearse(context.Context, localfile.Tail) error {
	return errors.New("the simulator has no log of 1.1")
}

// Replay leaves a file that a standby must restore again, as the shipped one does.
func (c simCopy) Replay(_ context.Context, tail localfile.Tail) error {
	if len(tail[""]) == 0 {
		return nil
	}
	if err := c.s.host.Dir.Save(statedir.State{Role: replica.RoleStandby, Position: c.s.host.Dir.Position, Updating: true}); err != nil {
		return err
	}
	return tail[""].Apply(c)
}

func (simCopy) Resize(uint32, uint32) error { return nil }

func (c simCopy) WritePage(_ uint32, page []byte) error {
	c.change(func() { c.db = c.imageIn(page) })
	return c.powered.Err()
}
