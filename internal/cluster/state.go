package cluster

import (
	"slices"
	"time"

	"github.com/holdfast-db/holdfast/internal/alarm"
)

// Config is constant within one agent process.
type Config struct {
	Self     NodeID
	Peers    []NodeID // every other node, until a PeersChanged
	Witness  bool
	Priority int // breaks ties only
	Timing   Timing
	Mutation Mutation // Correct, except in tests
}

// Timing decides when things are tried; no safety rests on it.
type Timing struct {
	Heartbeat  time.Duration // ticks come about this often
	Suspect    time.Duration // silence of the primary before an election
	Stall      time.Duration // the same for a host whose kernel still answers
	Veto       time.Duration // how long advancing WAL may hold an election up
	Grace      time.Duration // a dead Postgres may be restarted in place for so long
	SelfFence  time.Duration // a primary without the cluster state stops after this
	Remove     time.Duration // a silent standby leaves S after this
	Steady     time.Duration // a standby streams for this long before it enters S
	Degrade    time.Duration // preferred: commits wait for so long before the primary goes on alone
	Retry      time.Duration // between attempts
	Handover   time.Duration // bound of each part of a switchover
	BackupStop time.Duration // bound of a fast stop
	Spare      time.Duration // a mode that nobody chose becomes required once a host could be spared for so long
}

// State is everything that a node's agent knows. It is a value: Step never
// changes the one it is given.
type State struct {
	cfg       Config
	now       time.Duration // see advanceClock
	skipped   time.Duration
	stalledAt time.Duration // when this agent last ran late
	wall      time.Duration
	processID uint64
	seq       uint64

	disk    Disk
	promise Epoch // in memory; on disk once SavePromise was done
	cluster ClusterState
	known   bool  // cluster was read or written in this process
	heard   Epoch // highest epoch heard of from anybody
	version uint64
	// floor is the version that the cluster state must exceed before nothing that this
	// node may have proposed with unknown outcome can still take hold.
	floor     uint64
	contact   time.Duration // when the last answered read or write was asked for
	read      request
	readAt    time.Duration
	readTries int // since one was answered
	prop      pending

	pg         Postgres
	pgKnown    bool
	pages      Pages
	op         operation
	probeOK    bool
	refuses    Refusal // as last probed, and since when
	refusesAt  time.Duration
	overload   overload
	receivedAt time.Duration // when this standby's WAL last grew

	agent AgentChecked

	leader    bool
	ready     bool // the cluster state was read since leadership began
	peers     []peer
	seen      []Sighting
	lead      lead
	sync      syncing
	follow    following
	rec       recruiting
	elect     election
	amnesiacs []Member // whom alarm.Amnesiac named at amnesiaAt
	amnesiaAt time.Duration
	streak    electionStreak
	restart   standbyRestart

	probedAt   time.Duration // see probeLinks
	checkLinks bool

	sparesSince       time.Duration // see raiseDefaultMode; 0: no host can be spared
	switchedForDamage Timeline      // see SwitchedForDamage

	drainUntil time.Duration // see drain
	rollbackAt time.Duration // when this process learned that a rollback has elected its copies

	spaceAt time.Duration // when no disk was full last
	noSpace bool          // from Postgres.NoSpace until no disk is full

	aboveReserveAt time.Duration // when more than the reserve was free last

	hand      handover
	startBy   time.Duration // until then our Postgres starts by announcement, and nobody need take over
	voter     voting
	alarms    alarmSet
	askedAt   time.Duration
	deadAt    time.Duration // since when our Postgres has been down although we lead; 0: up
	orders    []Command
	destroyV  uint64 // id of the read that must confirm a rebuild
	destroyR  rebuild
	rebuilt   bool     // a person's reinit is done, the cluster state is to be told
	cutWell   bool     // our healthy primary was stopped for a higher epoch
	slots     []Member // asked for lately
	slotsAt   time.Duration
	cancels   int // cancelled waits that were seen, and when the last was
	cancelsAt time.Duration
	marks     uint64 // places reached in this process
}

type request struct {
	id uint64
	at time.Duration
}

type propKind uint8

const (
	propNone propKind = iota
	propBump
	propName
	propSettle
	propSync
	propAdmin
)

type pending struct {
	id   uint64
	kind propKind
	at   time.Duration
	p    Proposal
	cmd  Command // a person's, or one without an ID
}

type opKind uint8

const (
	opNone opKind = iota
	opStart
	opPromote
	opStop
	opShutdown
	opFollow
	opRewind
	opReclone
	opFetch
	opCommitRecovery
	opCarryForward
)

type operation struct {
	id     uint64
	kind   opKind
	at     time.Duration
	hard   bool   // an immediate stop
	from   Member // the primary when a rebuild began
	source NodeID // the standby that a clone reads instead
}

type peer struct {
	id          NodeID
	heardAt     time.Duration
	heard       bool
	hb          Heartbeat
	grewAt      time.Duration // its WAL was last seen to grow
	grew        bool
	pingedAt    time.Duration // its kernel last answered, or see excusePeers
	agentGoneAt time.Duration // only its Postgres's port answered
	silentAt    time.Duration // and did so while its agent was silent
	starvedAt   time.Duration // a heartbeat last ended such a silence, or its Postgres answered in one
	startAt     time.Duration // since when its Postgres recovers; 0: it does not
	sickAt      time.Duration // since when it has called itself unhealthy; 0: healthy
	voterID     uint64        // the voter it last spoke for, and the highest
	voterIdx    uint64        // index seen of that voter's log

	agent, either, postgres port
	probing                 bool
	probed                  bool // since its Postgres last began to listen
}

// machine is one step in progress.
type machine struct {
	State
	out []Effect
}

func (m *machine) emit(e Effect) { m.out = append(m.out, e) }

func (m *machine) id() uint64 {
	m.seq++
	return m.processID<<24 | m.seq
}

func (m *machine) is(x Mutation) bool { return MutationsEnabled && m.cfg.Mutation == x }

func (m *machine) self() Member { return Member{m.cfg.Self, m.pg.Incarnation} }

func (m *machine) peer(id NodeID) *peer {
	for i := range m.peers {
		if m.peers[i].id == id {
			return &m.peers[i]
		}
	}
	return nil
}

// fresh says whether id was heard of lately enough to count on it.
func (m *machine) fresh(id NodeID) bool {
	if id == m.cfg.Self {
		return true
	}
	p := m.peer(id)
	return p != nil && p.heard && m.now-p.heardAt <= m.cfg.Timing.Suspect
}

// New is the state of an agent before its Started event.
func New(cfg Config) State {
	s := State{cfg: cfg, probeOK: true}
	for _, p := range cfg.Peers {
		s.peers = append(s.peers, peer{id: p})
	}
	return s
}

// sees remembers the highest position of a member.
func (m *machine) sees(s Sighting) {
	if s.Member.Incarnation == 0 || m.unallocated(s) {
		return
	}
	for i, old := range m.seen {
		if old.Member == s.Member {
			if old.Timeline < s.Timeline || old.Timeline == s.Timeline && old.LSN < s.LSN {
				m.seen = slices.Clone(m.seen)
				m.seen[i] = s
			}
			return
		}
	}
	m.seen = append(slices.Clip(m.seen), s)
}

// sighting returns what is remembered of a member.
func sighting(seen []Sighting, mb Member) Sighting {
	for _, s := range seen {
		if s.Member == mb {
			return s
		}
	}
	return Sighting{}
}

// timelineAt is the timeline of the last record before l: a standby that streams
// from a new primary holds nothing of its timeline until it is past the fork.
func timelineAt(h []Branch, l LSN) Timeline {
	for i := len(h) - 1; i > 0; i-- {
		if l > h[i].Fork {
			return h[i].Timeline
		}
	}
	return lastTimeline(h[:min(len(h), 1)])
}

func lastTimeline(h []Branch) Timeline {
	if len(h) == 0 {
		return 0
	}
	return h[len(h)-1].Timeline
}

// View is what status shows, and what the simulator looks at.
type View struct {
	ClusterState ClusterState
	Known        bool
	Leads        bool // raft leader
	Primary      bool // acts as the named primary
	Open         bool // accepts writes
	Busy         bool // an operation on Postgres is under way
	Recloning    bool // that operation replaces the data directory
	Overloaded   bool // this host is too busy to answer promptly
	Unpolled     bool // nothing is known yet about Postgres and its data directory
	ProbeFails   bool // the write probe fails or hangs
	HandingOver  bool // a switchover from this node is under way
	Restarting   bool // an announced restart is under way
	Phase        Phase
	Promise      Epoch
	Recruited    Epoch // reported to this epoch's election; 0: none
	Space        SpaceView
	Damage       DamageSwitchover
	Alarms       []alarm.Kind
	Marks        uint64 // bits by Mark
}

// View returns what can be told about s.
func (s State) View() View {
	v := View{ClusterState: s.cluster, Known: s.known, Leads: s.leader, Primary: s.lead.phase != leadOff,
		Open: s.lead.phase == leadOpen, Phase: leadNames[s.lead.phase], Busy: s.op.id != 0, Recloning: s.op.id != 0 && s.op.kind == opReclone,
		Promise: s.promise, Marks: s.marks}
	v.Overloaded, v.ProbeFails = s.overload.at != 0 && s.now-s.overload.at < s.cfg.Timing.SlowLimit(), !s.probeOK
	m := &machine{State: s}
	v.Space, v.Damage = m.spaceView(), m.damageSwitchover()
	v.Unpolled = !s.pgKnown && !s.cfg.Witness
	v.HandingOver = s.hand.phase != handNone && !s.hand.restart
	v.Restarting = s.hand.restart || s.restart.turn == TurnTaken
	if s.rec.stage == recDone {
		v.Recruited = s.rec.epoch
	}
	v.Alarms = s.alarms
	return v
}

// Remembers returns the highest position of m that this agent has heard of.
func (s State) Remembers(m Member) (Timeline, LSN) {
	x := sighting(s.seen, m)
	return x.Timeline, x.LSN
}

// RemembersVoter returns the highest log index heard of id's voter; 0 where
// this one was not heard of, whatever is remembered of an earlier one.
func (s State) RemembersVoter(id NodeID, voter uint64) uint64 {
	for _, p := range s.peers {
		if p.id == id && p.voterID == voter {
			return p.voterIdx
		}
	}
	return 0
}

// Recruits returns the reports that this agent's present election rests on.
func (s State) Recruits() []Report { return s.elect.reports }
