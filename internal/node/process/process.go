// Package process describes one run of the agent: its configuration, its identity and its lifetime.
// It knows none of the agent's parts.
package process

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
	"runtime"
	gc "runtime/debug"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/holdfast-db/holdfast/internal/alarm"
	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/infra/pki"
	"github.com/holdfast-db/holdfast/internal/node/instance"
	"github.com/holdfast-db/holdfast/internal/node/instance/peer"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgconf"
	"github.com/holdfast-db/holdfast/internal/node/lineage"
	"github.com/holdfast-db/holdfast/internal/node/membership"
	"github.com/holdfast-db/holdfast/internal/node/orchestrator"
	"github.com/holdfast-db/holdfast/internal/node/pgversion"
	"github.com/holdfast-db/holdfast/internal/node/profile"
	"github.com/holdfast-db/holdfast/internal/node/transport"
	"github.com/holdfast-db/holdfast/internal/sys/mutation"
)

// Options configure the agent.
type Options struct {
	Config  *config.Node
	Reread  func(context.Context) (*config.Node, error) // reads and checks the configuration anew; may be nil
	BinDir  string                                      // of the PostgreSQL programs
	Exe     string                                      // this program
	Version string
	OSUser  string // runs Postgres when the agent is root; empty otherwise
	Log     *slog.Logger
	Guard   func(stop bool)    // tells the guard whether to stop Postgres if this agent exits; may be nil
	Calm    func(calm bool)    // tells whether the cluster is idle, so that this process may use less CPU and memory; may be nil
	Notify  func(state string) // tells the service manager: READY=1, WATCHDOG=1, STATUS=…; may be nil

	Platform orchestrator.Platform // nil on a plain host

	// AllRestart means that the other agents restart now too, so no Raft leader is worth waiting for.
	AllRestart bool
	// ArchivedTo is the archive to which the previous run has seen the cluster write. Only a rollback passes it on.
	ArchivedTo string
}

// Process is what all parts of one run of the agent share. Its fields are set before they start.
type Process struct {
	Options  Options
	Config   *config.Node
	Self     cluster.NodeID
	Member   config.Member
	MemberID string // from this node's certificate; empty for an initial member
	CA       []byte // the CA certificate that the cluster was created with
	ID       uint64 // random; its upper bits number this process's effects
	Started  time.Time
	Timing   cluster.Timing
	Log      *slog.Logger
	Alarms   *alarm.Board       // alarms raised outside the core
	Roster   *membership.Roster // the current members; Config.Members may be outdated

	generations func() (pki.Generation, []pki.Generation) // nil until LoadIdentity
	Lineage     *lineage.File
	Release     pgversion.File

	recovering, checkLinks atomic.Bool

	Ctx    context.Context
	Cancel context.CancelCauseFunc // ends this run; the cause decides what the agent does next
	Work   sync.WaitGroup          // the goroutines that the end of this run waits for
	Events chan cluster.Event      // only the event loop receives; others call Tell
}

// New reads the state directory, and creates it if it is missing. The caller sets Ctx, Cancel and Timing.
func New(o Options) (*Process, error) {
	p := &Process{Options: o, Config: o.Config, Self: cluster.NodeID(o.Config.Node), Log: o.Log, Started: time.Now(),
		Alarms: alarm.NewBoard(o.Log), Events: make(chan cluster.Event, 1024), ID: RandomID()>>24 | 1<<39}
	p.Member, _ = o.Config.Self()
	if p.Options.Notify == nil {
		p.Options.Notify = func(string) {}
	}
	if p.Options.Calm == nil {
		p.Options.Calm = func(bool) {}
	}
	err := os.MkdirAll(p.VoterDir(), 0o700)
	if err != nil {
		return nil, fmt.Errorf("create the state directory: %w", err)
	}
	if p.Roster, err = membership.Load(p.Config); err != nil {
		p.Log.Warn("cannot read the saved member list; using node.yaml until a peer sends it", "error", err)
	}
	if p.Release, err = pgversion.Load(p.Config); err != nil {
		return nil, err
	}
	p.Lineage = lineage.Load(p.Config.State)
	if h, ok := p.Roster.Current().Host(p.Self); ok {
		p.Member.Reader = h.Reader // a recovery makes a read replica a full member
	}
	return p, nil
}

// LoadIdentity reads this node's certificate, and refuses that of another or a removed member.
func (p *Process) LoadIdentity() (*pki.LiveIdentity, error) {
	id, err := pki.LoadIdentity(p.Config.Identity)
	if err != nil {
		return nil, err
	}
	identity, err := pki.NewLiveIdentity(p.Config.Identity, id)
	if err != nil {
		return nil, err
	}
	if n := nodeName(identity.TLS()); n != p.Config.Node {
		return nil, fmt.Errorf("%w: the certificate in %s is for node %q, but the configuration is for node %q", ErrRefused, p.Config.Identity, n, p.Config.Node)
	}
	p.MemberID, p.CA, p.generations = id.MemberID(), pki.OriginalCA(id.CAPEM), identity.Generations
	if !p.Roster.Current().Admits(p.OwnHost().Identity) {
		return nil, ErrRemovedEarlier
	}
	return identity, nil
}

// Tell queues an event for the core.
func (p *Process) Tell(e cluster.Event) {
	select {
	case p.Events <- e:
	case <-p.Ctx.Done():
	}
}

// VoterDir returns the directory of a node's Raft files.
func VoterDir(c *config.Node) string { return filepath.Join(c.State, "register") }

// VoterDir returns the directory of this node's Raft files.
func (p *Process) VoterDir() string { return VoterDir(p.Config) }

// InstanceConfig returns the configuration of the Postgres manager, without the callbacks that
// only a running agent has.
func (p *Process) InstanceConfig() instance.Config {
	host, port := SplitAddress(p.Config.BindAddress(p.Member.Postgres))
	return instance.Config{
		Cluster: p.Config.Cluster, Self: p.Self, BinDir: p.Options.BinDir, DataDir: p.Config.Postgres.Data, StateDir: p.Config.State, RunDir: p.Config.Run,
		Major: p.Release.Release.Major, Elected: p.Release.Elected, Sound: p.Release.Sound,
		Address: host, Port: port, OSUser: p.Options.OSUser, Reader: p.Member.Reader, Own: OwnSettings(p.Config), Patience: profile.Of(p.Config).Patience,
		Peer: func(id cluster.NodeID) (peer.Endpoint, bool) {
			m, ok := p.Roster.Current().Host(id)
			host, port := SplitAddress(p.Platform().Resolve(m.Postgres))
			return peer.Endpoint{Host: host, Port: port}, ok && !m.Witness
		},
		InPod: p.Options.Platform != nil, MemberIDs: p.memberIDs, Generations: p.generations, Exe: p.Options.Exe, Log: p.Log, Alarms: p.Alarms,
	}
}

// AddressOf returns the agent address of a member, or "".
func (p *Process) AddressOf(id cluster.NodeID) string {
	h, _ := p.Roster.Current().Host(id)
	return h.Address
}

// IsMember reports whether cert belongs to a current member.
func (p *Process) IsMember(cert *x509.Certificate) bool {
	return p.Roster.Current().Admits(transport.IdentityOf(cert))
}

// IsAt implements quorum.Options.IsAt. An address from the Raft log may no longer be anybody's.
func (p *Process) IsAt(address string, cert *x509.Certificate) bool {
	return !slices.ContainsFunc(p.Roster.Current().Hosts, func(h cluster.Host) bool {
		return h.Address == address && h.Name != transport.IdentityOf(cert).Name
	})
}

// OwnHost is this node as its node.yaml and its certificate describe it.
func (p *Process) OwnHost() cluster.Host { return membership.HostOf(p.Member, p.MemberID) }

// PeersOf returns the names and agent addresses of the other members.
func (p *Process) PeersOf(m cluster.Membership) (names []cluster.NodeID, addresses map[cluster.NodeID]string) {
	addresses = map[cluster.NodeID]string{}
	for _, h := range m.Hosts {
		if h.Name != p.Self {
			names, addresses[h.Name] = append(names, h.Name), h.Address
		}
	}
	return names, addresses
}

// memberIDs implements instance.Config.MemberIDs.
func (p *Process) memberIDs() map[cluster.NodeID]string {
	if p.Roster == nil || p.Roster.Current().Version == 0 { // preflight checks have no roster
		return nil
	}
	ids := map[cluster.NodeID]string{}
	for _, h := range p.Roster.Current().Hosts {
		ids[h.Name] = h.ID
	}
	return ids
}

// Platform never returns nil.
func (p *Process) Platform() orchestrator.Platform {
	if p.Options.Platform == nil {
		return orchestrator.PlainHost{}
	}
	return p.Options.Platform
}

func nodeName(c *tls.Config) string {
	if len(c.Certificates) == 0 || c.Certificates[0].Leaf == nil {
		return ""
	}
	return c.Certificates[0].Leaf.Subject.CommonName
}

// SplitAddress splits a validated host:port. It returns zero values for a witness, which has no Postgres address.
func SplitAddress(s string) (string, int) {
	host, port, err := net.SplitHostPort(s)
	if err != nil {
		return "", 0
	}
	p, _ := strconv.Atoi(port) // was checked
	return host, p
}

// RandomID returns an odd number of 63 bits.
func RandomID() uint64 {
	var b [8]byte
	_, _ = crand.Read(b[:]) // never fails
	return binary.BigEndian.Uint64(b[:])>>1 | 1
}

// OwnSettings returns the Postgres settings in node.yaml, as opposed to the cluster-wide ones.
func OwnSettings(c *config.Node) pgconf.Own {
	slots, _ := config.ParseBytes(c.Postgres.SlotCap) // 0 for config.SlotCapAuto
	limit, _ := c.Replay.Limit()                      // was checked
	return pgconf.Own{Settings: c.Postgres.Settings, HBA: c.Postgres.HBA, SlotCap: slots, MaxReplayDelay: limit, ThrottleCommits: c.Replay.ThrottleCommits}
}

// ModeOf converts a mode of node.yaml, which applies only while there is no cluster state.
func ModeOf(mode string) cluster.Mode {
	if mode == config.ModeRequired && !mutation.RequiredModeDegrades.Active() {
		return cluster.Required
	}
	return cluster.Preferred
}

// Recovering reports whether a recovery is not final. The member list is then neither sent nor taken.
func (p *Process) Recovering() bool { return p.recovering.Load() }

// BeginRecovery reports false if one has begun already. Only package recovery calls it and EndRecovery.
func (p *Process) BeginRecovery() bool { return !p.recovering.Swap(true) }

// EndRecovery follows a recovery that is final or rolled back.
func (p *Process) EndRecovery() { p.recovering.Store(false) }

// RequestLinkCheck makes the core probe its links soon.
func (p *Process) RequestLinkCheck() { p.checkLinks.Store(true) }

// TakeLinkCheck is for the event loop. It reports whether a check was requested since its last call.
func (p *Process) TakeLinkCheck() bool { return p.checkLinks.Swap(false) }

// TuneRuntime sets the Go runtime up for an active agent, and returns Options.Calm.
func TuneRuntime() func(calm bool) {
	const activeGC, calmGC = 300, 25 // a failover should not wait for the collector, and at rest memory counts
	procs := runtime.GOMAXPROCS(0)
	gc.SetGCPercent(activeGC)
	return func(calm bool) {
		if !calm {
			gc.SetGCPercent(activeGC)
			runtime.GOMAXPROCS(procs)
			return
		}
		runtime.GOMAXPROCS(1) // waking a second CPU costs more than all the work at rest
		gc.SetGCPercent(calmGC)
		go gc.FreeOSMemory()
	}
}
