// Package node is the agent of one host of a cluster: it feeds the decision core
// what happens, and carries out what the core decides. It decides nothing itself.
// DESIGN.md beside this file says which promise is kept where.
package node

import (
	"context"
	crand "crypto/rand"
	"crypto/tls"
	"encoding/binary"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strconv"
	"sync"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/infra/pki"
	"github.com/holdfast-db/holdfast/internal/node/alarm"
	"github.com/holdfast-db/holdfast/internal/node/backup"
	"github.com/holdfast-db/holdfast/internal/node/diskusage"
	"github.com/holdfast-db/holdfast/internal/node/instance"
	"github.com/holdfast-db/holdfast/internal/node/membership"
	"github.com/holdfast-db/holdfast/internal/node/quorum"
	"github.com/holdfast-db/holdfast/internal/node/rolehook"
	"github.com/holdfast-db/holdfast/internal/sys/pulse"
)

// Options of one life of the agent.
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

// ErrRefused marks a start that a safety check refused: nothing was touched.
var ErrRefused = errors.New("refused")

// agent is one life.
type agent struct {
	o        Options
	c        *config.Node
	self     cluster.NodeID
	member   config.Member
	log      *slog.Logger
	start    time.Time
	ticked   time.Time            // the core was told the time
	said     map[string]time.Time // messages that were logged; the core's goroutine alone uses it
	guarded  bool                 // what the guard was told last; likewise
	stirred  time.Time            // something was last under way; likewise
	calm     bool                 // likewise
	foreseen time.Time            // when the primary was last heard before the silence that was prepared for; likewise
	life     uint64
	timing   cluster.Timing
	ca       []byte            // the authority's certificate
	founders map[uint64]string // whose voter a founder's id is

	founderFormats map[string]int // what the other members announced during bootstrap

	board      *alarm.Board       // alarms raised outside the core
	memberID   string             // from this node's certificate
	roster     *membership.Roster // the current members; c.Members may be outdated
	rosterWake chan struct{}
	roleWake   chan struct{} // see Control.RoleChanged

	certs *certificates
	disks *diskusage.Monitor
	hook  *rolehook.Runner

	readiness readiness
	promises  *promises
	reloaded  reloaded
	saving    sync.Mutex
	keeping   sync.Mutex         // the journal is written
	inst      *instance.Instance // nil on a witness
	backups   *backup.Service    // likewise
	reg       *register
	peers     *peers
	ask       *asker
	events    chan cluster.Event
	ctx       context.Context
	cancel    context.CancelCauseFunc
	work      sync.WaitGroup

	mu          sync.Mutex
	held        cluster.Disk // as found at the start
	looked      bool
	view        cluster.View
	pg          cluster.Postgres // as last seen
	heard       map[cluster.NodeID]cluster.Heartbeat
	heardAt     map[cluster.NodeID]time.Time
	alarms      map[string]string
	fading      map[string]time.Time // since when an alarm is over that is still told of
	credentials map[cluster.NodeID]instance.Credential
	answers     map[uint64]chan cluster.Answer
	orders      uint64
	journal     journal
	beginning   string   // see Local
	failed      *Failure // likewise
	failedOnce  bool     // the first attempt of a rebuild failed at once
	steppedAt   time.Time
}

// errAgain ends a life because the next one finds more on its disk.
var errAgain = errors.New("reinitialize the agent")

// Run is the agent. It ends when ctx does; Postgres goes on running.
func Run(ctx context.Context, o Options) error {
	if err := CheckDirectory(ctx, o); err != nil {
		return err
	}
	for {
		switch err := live(ctx, &o); {
		case errors.Is(err, errRemoved):
			return stopRemoved(ctx, o, err)
		case !errors.Is(err, errAgain):
			return err
		}
	}
}

// live is one life of the agent. What is reloaded meanwhile is in o for the next.
func live(ctx context.Context, o *Options) (err error) {
	a, err := newAgent(*o)
	if err != nil {
		return err
	}
	defer func() { o.Config = a.reloaded.config(a.c) }()
	defer func() {
		if a.promises != nil {
			err = errors.Join(err, a.promises.close())
		}
	}()
	id, err := pki.LoadIdentity(o.Config.Identity)
	if err != nil {
		return err
	}
	identity, err := pki.NewLiveIdentity(o.Config.Identity, id)
	if err != nil {
		return err
	}
	conf := identity.TLS()
	if n := nodeName(conf); n != o.Config.Node {
		return fmt.Errorf("%w: the certificate in %s is for node %q, but the configuration is for node %q", ErrRefused, o.Config.Identity, n, o.Config.Node)
	}
	if a.memberID = id.MemberID(); !a.roster.Current().Admits(a.ownHost().Identity) {
		return errRemovedEarlier
	}
	ctx, cancel := context.WithCancelCause(ctx)
	defer func() {
		cancel(nil)
		a.work.Wait()
	}()
	a.ctx, a.cancel = ctx, cancel
	var lc net.ListenConfig
	l, err := lc.Listen(ctx, "tcp", a.c.BindAddress(a.member.Address))
	if err != nil {
		return fmt.Errorf("listen for the other agents: %w", err)
	}
	m := newMux(l)
	defer m.Close() //nolint:errcheck // closed at the end of this life
	if err := a.assemble(m, conf); err != nil {
		return err
	}
	defer func() {
		cancel(nil)
		a.disassemble()
	}()
	a.startHostServices(ctx, identity)

	requests := &http.Server{Handler: a.withRenewal(a.membersOnly(a.serve())), TLSConfig: conf, ReadHeaderTimeout: firstByteWithin, ErrorLog: slog.NewLogLogger(a.log.Handler(), slog.LevelDebug)}
	a.work.Go(func() { _ = requests.Serve(tls.NewListener(m.lend(forRequests), conf)) })
	defer requests.Close() //nolint:errcheck // at the end of this life
	closeAdmin, err := a.listenAdmin()
	if err != nil {
		return err
	}
	defer closeAdmin()
	unlock, err := lockGuard(a.c.Run)
	if err != nil {
		return err
	}
	unlock()
	closeHTTP, err := a.listenHTTP()
	if err != nil {
		return err
	}
	defer closeHTTP()
	if err := a.listenReplication(ctx); err != nil {
		return err
	}

	a.ca, a.founders = pki.OriginalCA(id.CAPEM), map[uint64]string{}
	for _, m := range a.c.Members {
		a.founders[founderID(a.ca, m.Name)] = m.Name
	}
	disk, err := a.begin(ctx, a.ca)
	if err != nil {
		return err
	}
	a.peers.start(m.lend(forMessages))
	a.work.Go(func() { a.recordFormat(ctx) })
	a.work.Go(func() { a.followMembership(ctx) })
	a.work.Go(func() { a.platform().Run(ctx, Control{a}) })
	return a.loop(ctx, disk)
}

func nodeName(c *tls.Config) string {
	if len(c.Certificates) == 0 || c.Certificates[0].Leaf == nil {
		return ""
	}
	return c.Certificates[0].Leaf.Subject.CommonName
}

func newAgent(o Options) (*agent, error) {
	member, _ := o.Config.Self()
	a := &agent{
		o: o, c: o.Config, self: cluster.NodeID(o.Config.Node), member: member, log: o.Log, start: time.Now(), board: alarm.NewBoard(o.Log), roleWake: make(chan struct{}, 1),
		events: make(chan cluster.Event, 1024), heard: map[cluster.NodeID]cluster.Heartbeat{}, heardAt: map[cluster.NodeID]time.Time{},
		alarms: map[string]string{}, fading: map[string]time.Time{}, credentials: map[cluster.NodeID]instance.Credential{}, answers: map[uint64]chan cluster.Answer{}, said: map[string]time.Time{}, journal: journal{self: cluster.NodeID(o.Config.Node)},
	}
	if a.o.Notify == nil {
		a.o.Notify = func(string) {}
	}
	if a.o.Calm == nil {
		a.o.Calm = func(bool) {}
	}
	for _, d := range []string{o.Config.State, a.voterDir()} {
		if err := os.MkdirAll(d, 0o700); err != nil {
			return nil, fmt.Errorf("create the state directory: %w", err)
		}
	}
	a.loadRoster()
	var b [8]byte
	if _, err := crand.Read(b[:]); err != nil {
		return nil, fmt.Errorf("generate a random ID: %w", err)
	}
	if err := a.journal.load(o.Config.State); err != nil {
		a.log.Warn("cannot read failover history", "err", err)
	}
	a.life = binary.BigEndian.Uint64(b[:])>>24 | 1<<39 // the upper bits number this life's effects
	return a, nil
}

func (a *agent) voterDir() string { return filepath.Join(a.c.State, "register") }

// assemble makes the parts, without anything having effect yet.
func (a *agent) assemble(m *mux, conf *tls.Config) (err error) {
	timers := profileOf(a.c).raftTimers()
	flush, err := quorum.FlushTime(a.voterDir())
	if err != nil {
		return fmt.Errorf("probe the disk of %s: %w", a.c.State, err)
	}
	wide := timers.Widen(flush)
	if wide != timers {
		a.log.Warn("slow fsync on the state disk; increasing timeouts", "flush", flush, "heartbeat", wide.Heartbeat)
	}
	a.timing = profileOf(a.c).timing(flush, a.c.Timing)
	order, addresses := a.peersOf(a.roster.Current())
	a.ask = newAsker(a.self, order, addresses, conf)
	a.peers = newPeers(a.self, addresses, conf, a.log, a.tell)
	a.ask.isMember, a.peers.isMember = a.isMember, a.isMember
	a.ask.resolve, a.peers.resolve = a.platform().Resolve, a.platform().Resolve
	a.peers.me = introduction{Life: a.life, Since: a.start.UnixNano(), Format: registerFormat}
	a.peers.twice = func(by cluster.NodeID) {
		a.cancel(fmt.Errorf("%w: %s reports that another agent named %s is already running: stop it, or give this host its own name and certificate", ErrRefused, by, a.self))
	}
	a.reg = &register{
		cluster: a.c.Cluster, self: a.self, address: a.addressOf, ask: a.ask, tell: a.tell, log: a.log, check: a.checkSystem, refuse: a.otherCluster,
		poll: a.timing.Retry, within: 2 * wide.Election,
		open: func(voter uint64, fresh bool, founders []quorum.Voter) (*quorum.Node, error) {
			if fresh { // from now on its absence means that something was lost
				if err := a.savePromise(0); err != nil {
					return nil, err
				}
			}
			return quorum.Open(quorum.Options{
				Dir: a.voterDir(), ID: voter, Fresh: fresh, Founders: founders, Address: a.member.Address, AddressOf: a.voterAddress, Listener: m.lend(forRegister),
				Dial: a.dialRaft, IsMember: a.isMember, IsAt: a.isAt, TLS: conf, Timers: timers, Flush: flush, Reserve: quorum.DefaultReserve, Log: a.log,
			})
		},
	}
	a.reg.ctx, a.reg.end = context.WithCancel(context.Background())
	if a.member.Witness {
		return nil
	}
	if a.inst, err = instance.New(a.instanceConfig()); err != nil {
		return err
	}
	return a.assembleBackups()
}

func (a *agent) disassemble() {
	a.peers.close()
	a.reg.close()
	if a.inst != nil {
		if err := a.inst.Close(); err != nil {
			a.log.Warn("cannot close the Postgres manager", "err", err)
		}
	}
}

func (a *agent) instanceConfig() instance.Config {
	host, port := splitAddress(a.c.BindAddress(a.member.Postgres))
	return instance.Config{
		Cluster: a.c.Cluster, Self: a.self, BinDir: a.o.BinDir, DataDir: a.c.Postgres.Data, StateDir: a.c.State, RunDir: a.c.Run,
		Address: host, Port: port, OSUser: a.o.OSUser, Reader: a.member.Reader, Own: ownOf(a.c), Patience: profileOf(a.c).patience,
		Peer: func(id cluster.NodeID) (instance.Endpoint, bool) {
			m, ok := a.roster.Current().Host(id)
			h, p := splitAddress(a.platform().Resolve(m.Postgres))
			return instance.Endpoint{Host: h, Port: p}, ok && !m.Witness
		},
		MemberIDs: a.memberIDs, Credential: a.credential, Spare: a.spare, Remade: a.remade, Seed: a.seed, Exe: a.o.Exe, Log: a.log, Alarms: a.board,
	}
}

func splitAddress(s string) (string, int) {
	host, port, err := net.SplitHostPort(s)
	if err != nil {
		return "", 0
	}
	p, _ := strconv.Atoi(port) // was checked
	return host, p
}

func (a *agent) tell(e cluster.Event) {
	select {
	case a.events <- e:
	case <-a.ctx.Done():
	}
}

// loop is the core's one goroutine.
func (a *agent) loop(ctx context.Context, disk cluster.Disk) error {
	cfg := cluster.Config{Self: a.self, Witness: a.member.Witness, Priority: a.member.Priority, Timing: a.timing}
	cfg.Peers, _ = a.peersOf(a.roster.Current())
	s := cluster.New(cfg)
	fresh, err := drawID()
	if err != nil {
		return err
	}
	s = a.step(s, a.tick())
	s = a.step(s, cluster.Started{Life: a.life, Disk: disk, Fresh: fresh})
	if a.inst != nil {
		a.work.Go(func() { a.inst.Watch(ctx, a.tell) })
		a.work.Go(func() { a.backups.Run(ctx) })
		if a.first() {
			a.work.Go(func() { a.firstLater(ctx, disk.Incarnation) })
		}
	}
	beat := time.NewTimer(pulse.Next(time.Now(), a.timing.Heartbeat))
	defer beat.Stop()
	a.o.Notify("READY=1")
	a.sayWhatGuardDid()
	for {
		select {
		case <-ctx.Done():
			select {
			case <-a.keepJournal():
			case <-time.After(200 * time.Millisecond): // a disk that hangs holds nothing up
			}
			cause := context.Cause(ctx)
			if !errors.Is(cause, errAgain) { // the process goes on then
				a.o.Notify("STOPPING=1")
			}
			if !errors.Is(cause, context.Canceled) {
				return cause
			}
			return nil
		case e := <-a.events:
			if e = knownOnly(e); e == nil {
				continue
			}
			if a.hurried(e) {
				s = a.step(s, a.tick())
			}
			cut := a.cut(e)
			s = a.step(s, e)
			if cut { // an election comes next, or the stream again
				a.inst.Foresee()
			}
			if cut || a.news(e) {
				s = a.step(s, a.tick()) // it reads the register at once, or tells the others to
			}
		case <-beat.C:
			beat.Reset(pulse.Next(time.Now(), a.timing.Heartbeat))
			s = a.step(s, a.tick())
			a.foresee()
			a.readiness.update(s, a.board)
			a.rest()
			if a.calm { // a failover needs the disk for itself
				a.keepJournal()
			}
			a.o.Notify("WATCHDOG=1")
		}
	}
}

// knownOnly keeps a look from the core that could not read the directory's WAL:
// what is not known must not be taken for a directory that holds nothing.
func knownOnly(e cluster.Event) cluster.Event {
	unknown := func(p cluster.Postgres) bool { return p.Exists && len(p.History) == 0 && !p.NeedsClone }
	switch x := e.(type) {
	case cluster.PostgresSeen:
		if unknown(x.Postgres) {
			return nil
		}
	case cluster.Done:
		if x.Postgres != nil && unknown(*x.Postgres) {
			x.Postgres = nil
			return x
		}
	}
	return e
}

func drawID() (uint64, error) {
	var b [8]byte
	if _, err := crand.Read(b[:]); err != nil {
		return 0, fmt.Errorf("generate a random ID: %w", err)
	}
	return binary.BigEndian.Uint64(b[:])>>1 | 1, nil
}

func (a *agent) tick() cluster.Tick {
	now := time.Now()
	a.ticked = now
	return cluster.Tick{Now: now.Sub(a.start), Wall: time.Duration(now.UnixNano())}
}

// step is one step of the core, and the beginning of what it decided.
func (a *agent) step(s cluster.State, e cluster.Event) cluster.State {
	a.note(e)
	s, effects := cluster.Step(s, e)
	v := s.View()
	a.mu.Lock()
	before := a.view
	a.view, a.steppedAt = v, time.Now()
	a.journal.see(before, v, time.Now())
	a.mu.Unlock()
	a.tellGuard(v)
	if v.Open != before.Open && a.backups != nil {
		a.backups.Wake()
	}
	if leadershipOf(v, a.self) != leadershipOf(before, a.self) {
		wake(a.roleWake)
	}
	a.observeRole(v)
	if a.inst != nil && v.Known && (!before.Known || v.Register.Version != before.Register.Version) {
		a.inst.SetClusterSettings(v.Register.Settings) // before an effect can start Postgres
	}
	if v.Register.Membership.After(before.Register.Membership) {
		wake(a.rosterWake)
	}
	if v.Register.Version != before.Register.Version || v.Phase != before.Phase || v.Leads != before.Leads || v.Recruited != before.Recruited {
		a.stir()
		a.checkZones(v)
	}
	for _, x := range effects {
		a.do(x)
	}
	return s
}

// note keeps what status shows of an event.
func (a *agent) note(e cluster.Event) {
	a.mu.Lock()
	defer a.mu.Unlock()
	switch x := e.(type) {
	case cluster.PostgresSeen:
		a.pg = x.Postgres
		if a.pg.Upstream != "" || a.pg.DoorOpen { // it came well in another way
			a.failed, a.failedOnce = nil, false
		}
	case cluster.Done:
		if x.Postgres != nil {
			a.pg = *x.Postgres
		}
		if !x.OK && x.Why != "" && (a.failed == nil || a.failed.id != x.ID) {
			a.log.Info("operation failed", "err", x.Why)
		}
	case cluster.Received:
		if hb, ok := x.Message.(cluster.Heartbeat); ok {
			a.heard[x.From], a.heardAt[x.From] = hb, time.Now()
			if x.From == a.view.Register.Primary.Node && hb.Healthy {
				a.journal.heard = time.Now()
			}
		}
	}
}

// sayAgain is how often it is logged what is done again and again until it comes off.
const sayAgain = 10 * time.Second

// worthSaying keeps what waits for somebody, such as an election, from filling the log.
func (a *agent) worthSaying(e cluster.Effect, text string) bool {
	switch x := e.(type) {
	case cluster.Send, cluster.EnsureSlot, cluster.Follow:
	case cluster.Alarm:
		return !x.On // alarm logs it
	default:
		return true
	}
	if time.Since(a.said[text]) < sayAgain {
		return false
	}
	if len(a.said) > 100 {
		clear(a.said)
	}
	a.said[text] = time.Now()
	return true
}

// do begins one effect. Nothing here waits for a disk or for the network.
func (a *agent) do(e cluster.Effect) {
	if text := cluster.Describe(e); text != "" && a.worthSaying(e, text) {
		a.log.Info(text, eventAttr(e))
	}
	a.mu.Lock()
	a.journal.did(e, time.Now())
	chain := a.view.Register.Chain
	a.mu.Unlock()
	switch x := e.(type) {
	case cluster.ReadRegister:
		a.reg.read(x)
	case cluster.Propose:
		a.reg.propose(x)
	case cluster.TransferLeadership:
		a.transfer(x)
	case cluster.StartVoter:
		a.reg.start(x)
	case cluster.ReplaceVoter:
		if !a.voterStarting(x) {
			a.reg.replace(x)
		}
	case cluster.Send:
		a.peers.send(x.To, x.Message)
	case cluster.SavePromise:
		a.work.Go(func() {
			err := a.savePromise(x.Epoch)
			if err != nil {
				a.log.Error("cannot persist the minimum epoch", "err", err)
			}
			a.tell(cluster.Done{ID: x.ID, OK: err == nil})
		})
	case cluster.Alarm:
		a.alarm(x)
	case cluster.Answer:
		a.answer(x)
	default:
		switch e.(type) {
		case cluster.Follow, cluster.Rewind, cluster.Reclone:
			if a.inst == nil {
				break
			}
			if err := a.inst.SetChain(chain); err != nil { // what a standby may restore goes by it
				a.log.Error("cannot save timeline history", "err", err)
			}
		}
		if a.inst == nil || !a.inst.Begin(e, a.tell) {
			a.log.Error("unhandled effect", "effect", fmt.Sprintf("%T", e))
		}
	}
}

func (a *agent) savePromise(e cluster.Epoch) error {
	a.saving.Lock()
	defer a.saving.Unlock()
	return a.promises.save(e)
}

func (a *agent) transfer(x cluster.TransferLeadership) {
	a.mu.Lock()
	n, ok := a.view.Register.Node(x.To)
	a.mu.Unlock()
	if x.To != "" && (!ok || n.Voter == 0) {
		return
	}
	a.reg.transfer(n.Voter)
}
