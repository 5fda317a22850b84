package cluster

import "time"

// Event is something that happened to a node. Whoever drives the core hands
// them over one at a time, in the order in which they were seen.
type Event interface{ event() }

// Started is the first event of every State. It guarantees
// that no event of an earlier agent process reaches this one: what that had begun on the
// instance is ended, only writes that it proposed may still take hold.
type Started struct {
	ProcessID uint64 // never used before on this node
	Disk      Disk
	// Fresh is a number never drawn before: the voter id taken if a new one is needed.
	Fresh uint64
}

// Disk is what the agent found in its own state directory, all of it fsynced.
type Disk struct {
	Incarnation Incarnation // of the data directory that the agent last made; 0: none
	Promise     Epoch
	HasPromise  bool // the file is there
	Voter       uint64
	HasVoter    bool     // the voter's files are there
	VoterIndex  uint64   // last entry of its log
	Learners    []NodeID // according to that log
	Recovering  bool     // a recovery awaits CommitRecovery
}

// Tick carries time: Now is monotonic on this node within this process and only
// decides when something is tried; Wall is for people.
type Tick struct{ Now, Wall time.Duration }

// ReadDone answers ReadState. With OK, ClusterState was the committed state at
// some moment after the read was asked for.
type ReadDone struct {
	ID           uint64
	OK           bool
	ClusterState ClusterState
}

// Outcome of a Propose.
type Outcome uint8

const (
	Unknown   Outcome = iota // it may hold now, later or never
	Committed                // it holds; ClusterState is the state it made
	Conflict                 // it never will; ClusterState is what was in its way
)

// ProposeDone answers Propose, always and once within a process.
type ProposeDone struct {
	ID           uint64
	Outcome      Outcome
	ClusterState ClusterState
}

// Leadership says whether this node's voter believes that it leads. A belief:
// whatever follows from it is confirmed by reads and writes.
type Leadership struct{ Leads bool }

// Applied says that the local copy of the cluster state, maybe stale, shows this. It
// is cause to read, never to decide.
type Applied struct {
	Version uint64
	Epoch   Epoch
	Index   uint64 // last entry in this voter's log, on disk
}

// Voters is the committed set of voters, told to the node that leads.
type Voters struct{ IDs []uint64 }

// Received is a message from another node's agent: maybe late, twice or out of order.
type Received struct {
	From    NodeID
	Message Message
}

// PostgresSeen is a fresh look at the local instance.
type PostgresSeen struct{ Postgres Postgres }

// Postgres is what can be seen of one instance.
type Postgres struct {
	Exists         bool        `json:"Exists"`
	Incarnation    Incarnation `json:"Incarnation"` // as written inside the data directory
	Made           Incarnation `json:"Made"`        // of the directory that this agent made last, as its own state says
	Running        bool        `json:"Running"`
	Primary        bool        `json:"Primary"` // out of recovery
	Foreign        bool        `json:"Foreign"` // started by somebody else
	AcceptsClients bool        `json:"DoorOpen"`
	Upstream       NodeID      `json:"Upstream"` // a walreceiver streams from it; empty: none
	// History ends in the timeline of the last record in WAL (never pg_control's).
	History []Branch `json:"History"`
	// End is the end of the last whole record that is on disk: flushed by a
	// primary, received and flushed by a standby. What looks like the beginning of
	// a record is not counted; pg_waldump decides, not elapsed time.
	End LSN `json:"End"`
	// AtLeast: the disk has not told yet how far WAL goes. What was last seen stands
	// in the positions, and the directory holds no less, unless it lost something.
	AtLeast bool `json:"AtLeast"`
	// Replayed is what replay has applied, Replayable how far it can ever get
	// (pg_waldump); below End, replay is broken.
	Replayed   LSN `json:"Replayed"`
	Replayable LSN `json:"Replayable"`
	// Inconsistent: some pages need WAL beyond End, as after a rewind until enough is
	// received. It cannot be promoted.
	Inconsistent    bool     `json:"Inconsistent"`
	ControlTimeline Timeline `json:"ControlTimeline"` // pg_control's: shown to people, never decides
	Senders         []Sender `json:"Senders"`
	Headroom        bool     `json:"Headroom"`       // space to go on as a primary
	ReloadRejected  bool     `json:"ReloadRejected"` // pg_file_settings shows an error: reloads apply nothing
	NeedsClone      bool     `json:"NeedsClone"`     // upstream no longer has the WAL that we need
	Slots           []Slot   `json:"Slots"`
	ShutdownBlocked string   `json:"ShutdownBlocked"` // who holds up a stop that is under way
	WaitsCancelled  int      `json:"WaitsCancelled"`  // sessions seen to end a synchronous wait by cancelling, so far

	// Received is how far a standby's walreceiver has written; see Sender.Received.
	Received LSN `json:"Received,omitempty"`
	// Flushed is a running primary's flush position. It may lie inside a record, and moves on
	// while End stands still during a bulk load.
	Flushed LSN `json:"Flushed,omitempty"`
	// SendersUnknown means that Senders is empty because the server did not answer.
	SendersUnknown bool `json:"SendersUnknown,omitempty"`
	// DiskFull means that writes to tables fail, or are about to, for lack of space or inodes.
	DiskFull bool `json:"DiskFull,omitempty"`
	// NoSpace means that nothing is left on the disk of the data directory or the WAL. Even logins fail.
	NoSpace bool  `json:"NoSpace,omitempty"`
	Space   Space `json:"Space,omitempty"`
	// NoXIDs means that a primary refuses every write to prevent transaction ID wraparound.
	NoXIDs bool `json:"NoXIDs,omitempty"`
	// Problem says why a failover that involves this standby may fail or be slow.
	Problem      string      `json:"Problem,omitempty"`
	NeedsRestart RestartNeed `json:"NeedsRestart,omitempty"`
	// Incompatible means that this standby sorts text differently from the primary, or lacks a locale,
	// an extension or a library that the databases use. Problem is then set too.
	Incompatible bool `json:"Incompatible,omitempty"`
	// CannotStart says why a restart would fail with the stored settings and files.
	CannotStart string `json:"CannotStart,omitempty"`
	// SelfPromoted means that the last timeline of History was begun here, but not by the agent.
	SelfPromoted bool `json:"SelfPromoted,omitempty"`
	// OtherMajor means that the data directory is not of the cluster's Release. Exists is false then.
	OtherMajor bool `json:"OtherMajor,omitempty"`
}

// Sender is one walsender of the local instance: what it calls itself, what it
// has confirmed. Named is false for names that are no member's.
type Sender struct {
	Member    Member `json:"Member"`
	Named     bool   `json:"Named"`
	Streaming bool   `json:"Streaming"`
	Flush     LSN    `json:"Flush"`
	// Flushed is exact, and may lie inside a record. Flush stops at the last record boundary
	// that a poll has seen, and can stand still throughout a bulk load.
	Flushed LSN `json:"Flushed,omitempty"`
	// Received may be unflushed, so it only shows progress.
	Received LSN `json:"Received,omitempty"`
}

// flushedTo is the position to compare a running primary with its standbys. Only End survives a crash.
func (p Postgres) flushedTo() LSN { return max(p.End, p.Flushed) }

// Slot is a replication slot on the local instance.
type Slot struct {
	Name    string `json:"Name"`
	Member  Member `json:"Member"` // whose it is; zero: none of ours
	Logical bool   `json:"Logical"`
	Kept    int64  `json:"Kept"` // bytes of WAL held back for it
	Lost    bool   `json:"Lost"` // invalidated, or recreated with a gap
}

// Done answers every effect that carries an ID, once and within the process that
// asked. With OK false, the effect had no result that may be relied on.
type Done struct {
	ID       uint64
	OK       bool
	LSN      LSN       // SampleLSN, WriteRow: the position; Shutdown: the end of the checkpoint
	Postgres *Postgres // what the instance looks like after it, where that changed
	Why      string
}

// Reloaded says that the reload for SetSSN returned. It proves nothing.
type Reloaded struct{ ID uint64 }

// RowCommitted says that COMMIT of the epoch row returned. It proves nothing either.
type RowCommitted struct{ ID uint64 }

// Probed is the outcome of a write on a fresh connection with
// synchronous_commit = local. ProbeLate precedes it if it takes long.
type Probed struct {
	OK      bool
	Refuses Refusal
	Load    Load // sampled only while View.Overloaded
}

// AgentChecked is what this node's agent knows about itself.
type AgentChecked struct {
	CannotStart  string // why it could not start again or reconnect to its peers
	OnlyAtStart  bool   // see Heartbeat
	ProxyBlocked bool   // a proxy cannot connect to this primary's Postgres
}

// Refusal is why a server that runs lets no new session in, whoever asks.
type Refusal uint8

// The reasons, as the server gives them.
const (
	RefusesNone     Refusal = iota
	RefusesStarting         // it recovers, and is not open yet
	RefusesStopping         // a stop was asked for, by whomever, and is not through
)

// CommandKind is what a person may ask for.
type CommandKind uint8

const (
	Switchover            CommandKind = iota + 1 // to Node, or to the best one
	FailoverAllowDataLoss                        // Confirm empty: only say what it may cost
	Restart                                      // of the primary's Postgres, announced
	Pause
	Resume
	Fence   // Node
	Unfence // Node
	Reinit  // Node
	_       // released as Join, Leave, SetMode and SetK; package change decides these
	_
	_
	_
	rebuildSelf // an agent's own wish, never a person's
	Drain       // the receiving node is about to shut down
)

// Command is a person's request, given to any node.
type Command struct {
	ID      uint64        `json:"ID"`
	Kind    CommandKind   `json:"Kind"`
	Node    NodeID        `json:"Node"`
	Witness bool          `json:"Witness"`
	Reader  bool          `json:"Reader"`
	Zone    string        `json:"Zone,omitempty"`
	Mode    Mode          `json:"Mode"`
	K       int           `json:"K"`
	Confirm *Announcement `json:"Confirm"` // what was announced, given back
	// Forwarded is set by an agent that passes a command on: it travels once.
	Forwarded bool `json:"Forwarded"`
	// RequireDrain makes the agent refuse a planned stop unless every proxy has drained.
	RequireDrain bool `json:"RequireDrain,omitempty"`
	// FullCopy makes the agent of Node copy everything for a Reinit.
	FullCopy bool `json:"FullCopy,omitempty"`
	// Offers has what the members could take from the archive in a forced failover. The agent adds it if there is an archive.
	Offers []ArchiveOffer `json:"Offers,omitempty"`
	// AllowUnreplayed lets a forced failover go on without commits that the archive may have.
	AllowUnreplayed bool `json:"AllowUnreplayed,omitempty"`
}

// Announcement is what FailoverAllowDataLoss may cost: everything beyond LSN on
// Timeline may be lost, nothing at or below it will be.
type Announcement struct {
	Candidate NodeID   `json:"Candidate"`
	Timeline  Timeline `json:"Timeline"`
	LSN       LSN      `json:"LSN"`
	// Known is the highest position that anybody remembers of those who are
	// missing; the true loss may go beyond it.
	Known Sighting `json:"Known"`
	// Version is that of the cluster state. The confirmation expires when it changes.
	Version uint64     `json:"Version,omitempty"`
	Archive ArchiveUse `json:"Archive,omitempty"`
}

func (Started) event()          {}
func (AgentChecked) event()     {}
func (Tick) event()             {}
func (ReadDone) event()         {}
func (ProposeDone) event()      {}
func (Leadership) event()       {}
func (Applied) event()          {}
func (Voters) event()           {}
func (Received) event()         {}
func (PostgresSeen) event()     {}
func (Done) event()             {}
func (Reloaded) event()         {}
func (RowCommitted) event()     {}
func (LinkProbed) event()       {}
func (CheckLinks) event()       {}
func (Probed) event()           {}
func (ProbeLate) event()        {}
func (Pinged) event()           {}
func (PostmasterPinged) event() {}
func (Command) event()          {}
