package node

import (
	"context"
	crand "crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/binary"
	"fmt"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/infra/pki"
	"github.com/holdfast-db/holdfast/internal/node/alarm"
	"github.com/holdfast-db/holdfast/internal/node/instance"
	"github.com/holdfast-db/holdfast/internal/node/membership"
	"github.com/holdfast-db/holdfast/internal/node/transport"
)

// process is what all parts of one run of the agent share. Its fields are set before they start.
type process struct {
	o        Options
	c        *config.Node
	self     cluster.NodeID
	member   config.Member
	memberID string // from this node's certificate; empty for an initial member
	ca       []byte // the CA certificate that the cluster was created with
	id       uint64 // random; its upper bits number this process's effects
	start    time.Time
	timing   cluster.Timing
	log      *slog.Logger
	board    *alarm.Board       // alarms raised outside the core
	roster   *membership.Roster // the current members; c.Members may be outdated
	lineage  *lineageFile
	release  releaseFile

	recovering atomic.Bool // a recovery is not final: the member list is neither sent nor taken
	checkLinks atomic.Bool // the core is to probe its links soon

	ctx    context.Context
	cancel context.CancelCauseFunc
	work   sync.WaitGroup
	events chan cluster.Event
}

func newProcess(o Options) (*process, error) {
	p := &process{o: o, c: o.Config, self: cluster.NodeID(o.Config.Node), log: o.Log, start: time.Now(),
		board: alarm.NewBoard(o.Log), events: make(chan cluster.Event, 1024), id: randomID()>>24 | 1<<39}
	p.member, _ = o.Config.Self()
	if p.o.Notify == nil {
		p.o.Notify = func(string) {}
	}
	if p.o.Calm == nil {
		p.o.Calm = func(bool) {}
	}
	err := os.MkdirAll(p.voterDir(), 0o700)
	if err != nil {
		return nil, fmt.Errorf("create the state directory: %w", err)
	}
	if p.roster, err = membership.Load(p.c); err != nil {
		p.log.Warn("cannot read the saved member list; using node.yaml until a peer sends it", "err", err)
	}
	if p.release, err = loadRelease(p.c); err != nil {
		return nil, err
	}
	p.lineage = loadLineage(p.c.State)
	if h, ok := p.roster.Current().Host(p.self); ok {
		p.member.Reader = h.Reader // a recovery makes a read replica a full member
	}
	return p, nil
}

// loadIdentity reads this node's certificate, and refuses that of another or a removed member.
func (p *process) loadIdentity() (*pki.LiveIdentity, error) {
	id, err := pki.LoadIdentity(p.c.Identity)
	if err != nil {
		return nil, err
	}
	identity, err := pki.NewLiveIdentity(p.c.Identity, id)
	if err != nil {
		return nil, err
	}
	if n := nodeName(identity.TLS()); n != p.c.Node {
		return nil, fmt.Errorf("%w: the certificate in %s is for node %q, but the configuration is for node %q", ErrRefused, p.c.Identity, n, p.c.Node)
	}
	p.memberID, p.ca = id.MemberID(), pki.OriginalCA(id.CAPEM)
	if !p.roster.Current().Admits(p.ownHost().Identity) {
		return nil, errRemovedEarlier
	}
	return identity, nil
}

// tell queues an event for the core.
func (p *process) tell(e cluster.Event) {
	select {
	case p.events <- e:
	case <-p.ctx.Done():
	}
}

// VoterDir returns the directory of a node's Raft files.
func VoterDir(c *config.Node) string { return filepath.Join(c.State, "register") }

func (p *process) voterDir() string { return VoterDir(p.c) }

// instanceConfig lacks the callbacks that only a running agent has.
func (p *process) instanceConfig() instance.Config {
	host, port := splitAddress(p.c.BindAddress(p.member.Postgres))
	return instance.Config{
		Cluster: p.c.Cluster, Self: p.self, BinDir: p.o.BinDir, DataDir: p.c.Postgres.Data, StateDir: p.c.State, RunDir: p.c.Run,
		Major: p.release.Release.Major, Elected: p.release.Elected, Sound: p.release.Sound,
		Address: host, Port: port, OSUser: p.o.OSUser, Reader: p.member.Reader, Own: ownOf(p.c), Patience: profileOf(p.c).patience,
		Peer: func(id cluster.NodeID) (instance.Endpoint, bool) {
			m, ok := p.roster.Current().Host(id)
			host, port := splitAddress(p.platform().Resolve(m.Postgres))
			return instance.Endpoint{Host: host, Port: port}, ok && !m.Witness
		},
		MemberIDs: p.memberIDs, Exe: p.o.Exe, Log: p.log, Alarms: p.board,
	}
}

func (p *process) addressOf(id cluster.NodeID) string {
	h, _ := p.roster.Current().Host(id)
	return h.Address
}

func (p *process) isMember(cert *x509.Certificate) bool {
	return p.roster.Current().Admits(transport.IdentityOf(cert))
}

// isAt implements quorum.Options.IsAt. An address from the Raft log may no longer be anybody's.
func (p *process) isAt(address string, cert *x509.Certificate) bool {
	return !slices.ContainsFunc(p.roster.Current().Hosts, func(h cluster.Host) bool {
		return h.Address == address && h.Name != transport.IdentityOf(cert).Name
	})
}

// ownHost is this node as its node.yaml and its certificate describe it.
func (p *process) ownHost() cluster.Host { return membership.HostOf(p.member, p.memberID) }

// peersOf returns the names and agent addresses of the other members.
func (p *process) peersOf(m cluster.Membership) (names []cluster.NodeID, addresses map[cluster.NodeID]string) {
	addresses = map[cluster.NodeID]string{}
	for _, h := range m.Hosts {
		if h.Name != p.self {
			names, addresses[h.Name] = append(names, h.Name), h.Address
		}
	}
	return names, addresses
}

// memberIDs implements instance.Config.MemberIDs.
func (p *process) memberIDs() map[cluster.NodeID]string {
	if p.roster == nil || p.roster.Current().Version == 0 { // preflight checks have no roster
		return nil
	}
	ids := map[cluster.NodeID]string{}
	for _, h := range p.roster.Current().Hosts {
		ids[h.Name] = h.ID
	}
	return ids
}

func (p *process) platform() Platform {
	if p.o.Platform == nil {
		return plainHost{}
	}
	return p.o.Platform
}

func nodeName(c *tls.Config) string {
	if len(c.Certificates) == 0 || c.Certificates[0].Leaf == nil {
		return ""
	}
	return c.Certificates[0].Leaf.Subject.CommonName
}

func splitAddress(s string) (string, int) {
	host, port, err := net.SplitHostPort(s)
	if err != nil {
		return "", 0
	}
	p, _ := strconv.Atoi(port) // was checked
	return host, p
}

// randomID returns an odd number of 63 bits.
func randomID() uint64 {
	var b [8]byte
	_, _ = crand.Read(b[:]) // never fails
	return binary.BigEndian.Uint64(b[:])>>1 | 1
}

// Options configure the agent.
type Options struct {
	Config  *config.Node
	Reread  func(context.Context) (*config.Node, error) // reads and checks the configuration anew; may be nil
	BinDir  string                                      // of the PostgreSQL programs
	Exe     string                                      // this program
	Version string
	OSUser  string // runs Postgres when the agent is root; empty otherwise
	Log     *slog.Logger
	Guard   func(stop bool)    // tells the process that outlives this one whether to stop Postgres then; may be nil
	Calm    func(calm bool)    // tells whether the cluster is at rest, so that this process may be too; may be nil
	Notify  func(state string) // tells the service manager: READY=1, WATCHDOG=1, STATUS=…; may be nil

	Platform Platform // nil on a plain host
}

func ownOf(c *config.Node) instance.Own {
	slots, _ := config.ParseBytes(c.Postgres.SlotCap) // 0 for config.SlotCapAuto
	limit, _ := c.Replay.Limit()                      // was checked
	return instance.Own{Settings: c.Postgres.Settings, HBA: c.Postgres.HBA, SlotCap: slots, MaxReplayDelay: limit, ThrottleCommits: c.Replay.ThrottleCommits}
}

func modeOf(c *config.Node) cluster.Mode {
	if c.Mode == config.ModeRequired {
		return cluster.Required
	}
	return cluster.Preferred
}
