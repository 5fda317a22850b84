package cluster

// Message goes from agent to agent. All may be lost, late, doubled or reordered.
type Message interface{ message() }

// Heartbeat is what every agent tells every other, each tick.
type Heartbeat struct {
	Epoch      Epoch      `json:"Epoch"`     // the highest that the sender has heard of
	Version    uint64     `json:"Version"`   // of the cluster state as the sender knows it
	Member     Member     `json:"Member"`    // node, and incarnation of its data directory
	Leading    bool       `json:"Leading"`   // acts as the named primary of Epoch
	Healthy    bool       `json:"Healthy"`   // its Postgres runs and takes writes, or is about to by announcement
	Starting   bool       `json:"Starting"`  // its Postgres recovers, and lets nobody in yet
	Disk       bool       `json:"Disk"`      // its disk answers and has headroom
	Qualified  bool       `json:"Qualified"` // replay intact, allowed and able to be promoted
	Fetching   bool       `json:"Fetching"`  // a directory is being rebuilt
	Broken     bool       `json:"Broken"`    // replay cannot reach what was received
	Timeline   Timeline   `json:"Timeline"`
	End        LSN        `json:"End"`
	Voter      uint64     `json:"Voter"`
	VoterIndex uint64     `json:"VoterIndex"` // last entry in the voter's log
	Seen       []Sighting `json:"Seen"`

	// RaftVoters are the voters that Raft counts, which follow the cluster state's with a delay. Only the leader sends them.
	RaftVoters []uint64 `json:"RaftVoters,omitempty"`

	Problem      string      `json:"Problem,omitempty"` // see Postgres
	NotStreaming bool        `json:"NotStreaming,omitempty"`
	Restart      RestartTurn `json:"Restart,omitempty"`
	Draining     bool        `json:"Draining,omitempty"` // about to shut down
	Received     LSN         `json:"Received,omitempty"` // see Postgres
	Replayed     LSN         `json:"Replayed,omitempty"`
	CannotStart  string      `json:"CannotStart,omitempty"` // see Postgres
	// OnlyAtStart: CannotStart does no harm while this member keeps running.
	OnlyAtStart bool `json:"OnlyAtStart,omitempty"`
	// SelfPromoted is the timeline that pg_promote() began here. Timeline and End then name its fork.
	SelfPromoted Timeline `json:"SelfPromoted,omitempty"`

	ReportsBlocked bool      `json:"ReportsBlocked,omitempty"` // true in every heartbeat; 1.1 reads it
	Listening      bool      `json:"Listening,omitempty"`      // its Postgres takes connections
	Blocked        []Blocked `json:"Blocked,omitempty"`
	// HasSuccessor: it cannot connect to the primary's Postgres, but could elect and follow a standby.
	HasSuccessor bool `json:"HasSuccessor,omitempty"`

	Pages Pages `json:"Pages,omitzero"`
	Space Space `json:"Space,omitempty"`
	// DiskFull: see Postgres.
	DiskFull bool `json:"DiskFull,omitempty"`
	// SwitchedForDamage: see the event of that name.
	SwitchedForDamage Timeline `json:"SwitchedForDamage,omitempty"`
	// Incompatible: see Postgres.
	Incompatible bool `json:"Incompatible,omitempty"`

	Unpolled   bool `json:"Unpolled,omitempty"` // its agent has just started, and has yet to hear from Postgres
	Overloaded bool `json:"Overloaded,omitempty"`
	DiskHangs  bool `json:"DiskHangs,omitempty"`
	// ListenQueuesFree: it is overloaded, but that does not explain a failed connection to it.
	ListenQueuesFree bool `json:"ListenQueuesFree,omitempty"`
	// DeposedInVain: it was lately replaced as the primary, although it was only overloaded.
	DeposedInVain bool `json:"DeposedInVain,omitempty"`

	// Unready is an alarm that this member would bring along as the primary. The agent adds it, for
	// reports only.
	Unready string `json:"Unready,omitempty"`
	// HandingOver is View.HandingOver, added likewise. This member may be gone before the switchover is told.
	HandingOver bool `json:"HandingOver,omitempty"`
}

// Sighting is a position that a member was seen to hold on disk. It is kept in
// memory: a member that later shows less has lost what it had confirmed.
type Sighting struct {
	Member   Member   `json:"Member"`
	Timeline Timeline `json:"Timeline"`
	LSN      LSN      `json:"LSN"`
}

// Recruit asks for the promise not to follow any epoch below Epoch, and for what
// the node holds. It is sent only after Epoch has committed.
type Recruit struct {
	Epoch   Epoch  `json:"Epoch"`
	Primary Member `json:"Primary"` // the last one named: it is told apart from members of S
}

// Report is a recruit's answer. When it is sent, the promise is on disk, no
// walreceiver lives and none can authenticate; End will not grow, other than by
// a CatchUp of the same epoch.
type Report struct {
	Epoch           Epoch      `json:"Epoch"`
	Member          Member     `json:"Member"`
	History         []Branch   `json:"History"`
	End             LSN        `json:"End"` // received and flushed
	Replayed        LSN        `json:"Replayed"`
	Replayable      LSN        `json:"Replayable"`
	ControlTimeline Timeline   `json:"ControlTimeline"`
	Promised        Epoch      `json:"Promised"` // the promise before this one
	Qualified       bool       `json:"Qualified"`
	Headroom        bool       `json:"Headroom"`
	Unwanted        bool       `json:"Unwanted"` // to be rebuilt, leaving, failed as primary or with a Problem: promoted only if nobody else will do
	Priority        int        `json:"Priority"`
	Able            bool       `json:"Able"`    // the last named primary: stopped for the epoch only, can go on
	Present         bool       `json:"Present"` // the last named primary: its directory is whole
	Seen            []Sighting `json:"Seen"`
	SelfPromoted    bool       `json:"SelfPromoted,omitempty"` // pg_promote() began the last timeline of History
	Damaged         bool       `json:"Damaged,omitempty"`      // it has a damaged page
	Incompatible    bool       `json:"Incompatible,omitempty"` // see Postgres

	ReplaysArchive bool   `json:"ReplaysArchive,omitempty"` // true in every report; 1.1 reads it
	ReplayedFor    uint64 `json:"ReplayedFor,omitempty"`    // the last CatchUp.ReplayFor of this election
	ReplayFailure  string `json:"ReplayFailure,omitempty"`  // why that replay may be incomplete
}

// CatchUp asks a recruit to fetch WAL up to Until from another recruit, or to replay the archive.
type CatchUp struct {
	Epoch Epoch  `json:"Epoch"`
	From  NodeID `json:"From"`
	Until LSN    `json:"Until"`

	// ReplayFor identifies the forced failover for which the archive is replayed along Chain, once.
	ReplayFor uint64   `json:"ReplayFor,omitempty"`
	Chain     []Branch `json:"Chain,omitempty"`
}

// Handover says that the primary of Epoch has stopped cleanly for a switchover
// and that Target holds its last record.
type Handover struct {
	Epoch  Epoch  `json:"Epoch"`
	Target NodeID `json:"Target"`
}

// Ask forwards a person's command to the node that can carry it out.
type Ask struct {
	Command Command `json:"Command"`
}

// Hello asks what is remembered of a voter, before it starts.
type Hello struct {
	Voter uint64 `json:"Voter"`
}

// Remember answers Hello: the highest index seen of it, 0 if none. It also answers a
// JoinVoter whose voter the cluster state names already: that one may start.
type Remember struct {
	Voter uint64 `json:"Voter"`
	Index uint64 `json:"Index"`

	Learners []NodeID `json:"Learners,omitempty"` // as far as the sender knows
}

// JoinVoter asks for admission of a new voter id.
type JoinVoter struct {
	Voter uint64 `json:"Voter"`
}

// NamedNotice is sent by FollowBeforeCommit only: a naming before it committed.
type NamedNotice struct{ ClusterState ClusterState }

func (Heartbeat) message()   {}
func (Recruit) message()     {}
func (Report) message()      {}
func (CatchUp) message()     {}
func (Handover) message()    {}
func (Ask) message()         {}
func (Hello) message()       {}
func (Remember) message()    {}
func (JoinVoter) message()   {}
func (NamedNotice) message() {}
