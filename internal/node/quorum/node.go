package quorum

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// DefaultReserve is enough for a whole cycle from one snapshot to the next.
const DefaultReserve = 16 << 20

// Options of a node's voter. All but Dial, Eager, Flush and Log are required.
type Options struct {
	Dir string // its own, mode 0700, outside of Postgres's data directory
	ID  uint64 // drawn once for these files
	// Fresh removes what is in Dir and begins with nothing; otherwise the files of
	// this ID must be there and whole.
	Fresh bool
	// Founders begin a new cluster; with Fresh, and the same on every one of them.
	// A voter that joins has none: it is added by the leader.
	Founders []Voter
	Address  string // how the others reach Listener
	// AddressOf is where a voter is now; empty, or nil: where it was when it was admitted.
	AddressOf func(voter uint64) string
	Listener  net.Listener
	Dial      func(ctx context.Context, address string) (net.Conn, error)
	TLS       *tls.Config // for both ends; Identity.TLS makes one
	Timers    Timers
	Eager     bool          // campaign at the start, without first waiting for a leader
	Flush     time.Duration // what a flush takes in Dir; 0: it is measured
	Reserve   int64         // bytes kept for when the disk is full; 0: none
	Log       *slog.Logger
	// IsMember reports whether a verified peer may take part now. Nil admits all.
	IsMember func(*x509.Certificate) bool
	// IsAt reports whether a verified peer is the member that an address stands for. Raft does
	// not check who answers, so a member that got another's IP would count twice. Nil admits all.
	IsAt func(address string, peer *x509.Certificate) bool
}

// Node is a voter. It implements Store with hashicorp/raft.
type Node struct {
	id            uint64
	raft          *raft.Raft
	votes         *voting
	fsm           *machine
	log           *store
	spare         *reserve
	wire          *wire
	timers        Timers
	eager         bool
	pulse         time.Duration // between a leader's heartbeats; others expect it whatever the disk here is like
	addressOf     func(uint64) string
	reload        raft.ReloadableConfig
	slog          *slog.Logger
	preconnecting atomic.Bool   // connections for requests are being opened
	refilling     atomic.Bool   // space is being reserved
	last          atomic.Uint64 // the last leader that this follower knew
	leads         chan bool
	notify        chan bool
	roleChanged   chan struct{} // signalled when leadership changes
	closing       context.Context
	end           context.CancelFunc
	work          sync.WaitGroup
	once          sync.Once
	closed        error
}

var _ Store = (*Node)(nil)

// Open starts the voter. It takes over the listener, also when it fails.
func Open(o Options) (*Node, error) {
	n, err := open(o)
	if err != nil {
		_ = o.Listener.Close()
		return nil, fmt.Errorf("start the Raft voter in %s: %w", o.Dir, err)
	}
	return n, nil
}

func (o *Options) complete() error {
	switch {
	case o.ID == 0:
		return errors.New("the voter ID must not be 0")
	case o.TLS == nil || o.TLS.ClientAuth != tls.RequireAndVerifyClientCert:
		return errors.New("the TLS configuration must ask peers for a certificate and verify it")
	case len(o.Founders) > 0 && !o.Fresh:
		return errors.New("only a fresh voter can bootstrap a cluster")
	}
	if o.Log == nil {
		o.Log = slog.New(slog.DiscardHandler)
	}
	if o.Dial == nil {
		var d net.Dialer
		o.Dial = func(ctx context.Context, address string) (net.Conn, error) {
			return d.DialContext(ctx, "tcp", address)
		}
	}
	return nil
}

// prepareDir wipes Dir for a fresh voter, and otherwise checks that it belongs to this one.
func (o *Options) prepareDir() error {
	if err := os.MkdirAll(o.Dir, 0o700); err != nil {
		return fmt.Errorf("create the Raft directory: %w", err)
	}
	if o.Fresh {
		return wipe(o.Dir)
	}
	h, err := Inspect(o.Dir)
	if err != nil {
		return err
	}
	if h.Voter != o.ID {
		return fmt.Errorf("the files do not belong to voter %d (found %d; 0 is none): it must rejoin under a new id", o.ID, h.Voter)
	}
	return nil
}

func open(o Options) (_ *Node, err error) {
	if err := o.complete(); err != nil {
		return nil, err
	}
	if err := o.prepareDir(); err != nil {
		return nil, err
	}
	if o.Flush == 0 {
		if o.Flush, err = FlushTime(o.Dir); err != nil {
			return nil, err
		}
	}
	n := &Node{
		id: o.ID, fsm: newMachine(), slog: o.Log, timers: o.Timers.Widen(o.Flush), pulse: o.Timers.Pulse(), addressOf: o.AddressOf, eager: o.Eager,
		spare: &reserve{path: filepath.Join(o.Dir, ballastFile), bytes: o.Reserve},
		leads: make(chan bool, 1), notify: make(chan bool, 8), roleChanged: make(chan struct{}, 1),
	}
	if n.timers != o.Timers {
		o.Log.Warn("slow fsync; increasing Raft timeouts", "flush", o.Flush, "heartbeat", n.timers.Heartbeat)
	}
	if err := n.spare.fill(); err != nil {
		o.Log.Warn("cannot reserve disk space for Raft", "error", err)
	}
	n.closing, n.end = context.WithCancel(context.Background())
	if n.log, err = openStore(o.Dir, n.spare); err != nil {
		return nil, err
	}
	defer func() {
		if err != nil {
			n.end()
			_ = n.log.Close()
		}
	}()
	if err := n.startRaft(o); err != nil {
		return nil, err
	}
	n.wire.start(n.serve)
	n.work.Go(n.forwardLeadership)
	n.work.Go(n.maintain)
	return n, nil
}

func (n *Node) startRaft(o Options) error {
	logger := hclog.New(&hclog.LoggerOptions{Name: "raft", Level: hclog.Info, Output: logWriter{o.Log}, DisableTime: true})
	snaps, err := raft.NewFileSnapshotStoreWithLogger(o.Dir, snapshotsKept, logger)
	if err != nil {
		return fmt.Errorf("open the snapshots: %w", err)
	}
	c := raft.DefaultConfig()
	c.LocalID = serverID(o.ID)
	c.HeartbeatTimeout, c.ElectionTimeout, c.LeaderLeaseTimeout = n.timers.Heartbeat, n.timers.Election, n.timers.Lease
	c.SnapshotThreshold, c.SnapshotInterval, c.TrailingLogs = 256, 5*time.Minute, 128
	c.NotifyCh = n.notify
	c.CommitTimeout = 2 * n.timers.Heartbeat // whoever waits for a commit elsewhere is told by the agents
	c.Logger = logger
	n.reload = raft.ReloadableConfig{
		TrailingLogs: c.TrailingLogs, SnapshotInterval: c.SnapshotInterval, SnapshotThreshold: c.SnapshotThreshold,
		HeartbeatTimeout: c.HeartbeatTimeout, ElectionTimeout: c.ElectionTimeout,
	}
	n.wire = newWire(o.Listener, o.TLS, o.Dial)
	n.wire.isMember, n.wire.isAt, n.wire.dialTime = o.IsMember, o.IsAt, n.tryTime()
	net := raft.NewNetworkTransportWithConfig(&raft.NetworkTransportConfig{
		Stream: advertised{n.wire, o.Address}, MaxPool: pooled, Timeout: max(2*n.timers.Election, time.Second), Logger: logger,
		ServerAddressProvider: addresses{n},
		MaxRPCsInFlight:       1, // no pipeline, whose failures voting.AppendEntries would not see
	})
	if err := n.bootstrap(o, c, snaps, net); err != nil {
		_ = net.Close()
		return err
	}
	n.votes = newVoting(net, o.Flush)
	n.raft, err = raft.NewRaft(c, n.fsm, n.log, n.log, snaps, n.votes)
	if err != nil {
		_ = net.Close()
		return err
	}
	n.raft.RegisterObserver(raft.NewObserver(nil, false, n.votes.observe))
	n.votes.node.Store(n)
	return nil
}

// bootstrap writes the first entry of a new cluster, and then the voter's ID.
func (n *Node) bootstrap(o Options, c *raft.Config, snaps raft.SnapshotStore, t raft.Transport) error {
	if !o.Fresh {
		return nil
	}
	if len(o.Founders) > 0 {
		var all raft.Configuration
		for _, v := range o.Founders {
			all.Servers = append(all.Servers, raft.Server{ID: serverID(v.ID), Address: raft.ServerAddress(v.Address)})
		}
		if err := raft.BootstrapCluster(c, n.log, n.log, snaps, t, all); err != nil {
			return fmt.Errorf("bootstrap the cluster: %w", err)
		}
	}
	return n.spare.spend(func() error { return writeVoter(o.Dir, o.ID) })
}

// Close stops the voter and keeps its files.
func (n *Node) Close() error {
	n.once.Do(func() {
		n.end()
		err := n.raft.Shutdown().Error() // closes the transport, and with it the wire
		err = errors.Join(err, n.wire.Close())
		n.work.Wait()
		n.closed = errors.Join(err, n.log.Close())
	})
	return n.closed
}

// Closing is closed when Close begins.
func (n *Node) Closing() <-chan struct{} { return n.closing.Done() }

// pause waits for d. It returns false if the voter is closing.
func (n *Node) pause(d time.Duration) bool { return wait.Sleep(n.closing, d) }

// Timers are those in force, widened for the disk.
func (n *Node) Timers() Timers { return n.timers }

// Status implements Store.
func (n *Node) Status() Status {
	v, index := n.fsm.now()
	_, leader := n.raft.LeaderWithID()
	return Status{
		Value: v, Term: n.raft.CurrentTerm(), Last: n.raft.LastIndex(), Applied: index,
		Leader: voterID(leader), Leads: n.raft.State() == raft.Leader, Reserved: n.spare.isReserved(),
	}
}

// Changed implements Store.
func (n *Node) Changed() <-chan struct{} { return n.fsm.changed }

// Leadership implements Store.
func (n *Node) Leadership() <-chan bool { return n.leads }

// forwardLeadership drains the channel on which raft blocks, and keeps the newest value for Leadership.
func (n *Node) forwardLeadership() {
	for {
		select {
		case l := <-n.notify:
			select {
			case <-n.leads:
			default:
			}
			n.leads <- l
			n.setTimeout(l)
			wait.Signal(n.roleChanged)
		case <-n.closing.Done():
			return
		}
	}
}

func serverID(id uint64) raft.ServerID { return raft.ServerID(strconv.FormatUint(id, 10)) }

func voterID(s raft.ServerID) uint64 {
	id, err := strconv.ParseUint(string(s), 10, 64)
	if err != nil {
		return 0 // nobody
	}
	return id
}

// advertised is the wire with the address that the other voters dial.
type advertised struct {
	*wire
	address string
}

// addresses gives raft each voter's current address. The log has only the one at its admission.
type addresses struct{ *Node }

// ServerAddr implements raft.ServerAddressProvider.
func (a addresses) ServerAddr(id raft.ServerID) (raft.ServerAddress, error) {
	at := a.at(voterID(id), "")
	if at == "" {
		return "", errors.New("no configured address; using the one in the Raft log")
	}
	return raft.ServerAddress(at), nil
}

// at returns a voter's current address, or was if none is configured.
func (n *Node) at(id uint64, was raft.ServerAddress) string {
	if n.addressOf != nil {
		if now := n.addressOf(id); now != "" {
			return now
		}
	}
	return string(was)
}

type address string

func (address) Network() string  { return "tcp" }
func (a address) String() string { return string(a) }

// Addr implements net.Listener.
func (a advertised) Addr() net.Addr { return address(a.address) }

// logWriter turns raft's lines into records; its prefixes name the level.
type logWriter struct{ log *slog.Logger }

func (w logWriter) Write(b []byte) (int, error) {
	line := strings.TrimSpace(string(b))
	level := slog.LevelDebug
	switch {
	case strings.Contains(line, "failed to heartbeat to"), strings.Contains(line, "failed to appendEntries to"),
		strings.Contains(line, "failed to contact"), strings.Contains(line, "failed to make request"),
		strings.Contains(line, "vote request since we have a leader"), strings.Contains(line, "restarting election"), strings.Contains(line, "unable to get address for server"): // several times a second while a peer is down, or all
	case strings.Contains(line, "[ERROR]"), strings.Contains(line, "[WARN]"):
		level = slog.LevelInfo // raft warns of every peer that is down
	}
	w.log.Log(context.Background(), level, line)
	return len(b), nil
}
