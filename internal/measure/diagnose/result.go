// Package diagnose says where a transaction's time goes on a running Postgres
// (13 to 19), and whether its storage is to blame. Run collects evidence over
// one read-only connection; Assess, a pure function, judges it.
package diagnose

// Schema is the version of a Diagnosis as JSON.
const Schema = 1

// Diagnosis is what was found. Whatever is not known is absent, never 0; times
// of a transaction are in ms.
type Diagnosis struct {
	Schema    int     `json:"schema"`
	Started   string  `json:"started"`   // RFC 3339
	Seconds   float64 `json:"seconds"`   // that the evidence spans
	Simulated bool    `json:"simulated"` // its disk is one of holdfast's
	Server    Server  `json:"server"`
	Sampling  Cost    `json:"sampling"`

	Acute     []Finding `json:"acute,omitempty"` // what needs somebody now, the most urgent first
	Rollbacks *Finding  `json:"-"`               // many of them, whatever the verdict is
	Clues     Clues     `json:"-"`
	Inventory []Item    `json:"inventory,omitempty"` // what is there, in the order of the Item constants

	Breakdown []Part `json:"breakdown"` // in the order of PartNames; absent when nothing can be said

	// Of one transaction: Ms is Breakdown's sum, ServerMs what of it the server
	// itself was busy with or waited in (without the client's part).
	// CounterMs is the same from the server's own clock (active_time, 14 and later).
	Ms        *float64 `json:"ms,omitempty"`
	ServerMs  *float64 `json:"server_ms,omitempty"`
	CounterMs *float64 `json:"counter_ms,omitempty"`

	Rates      Rates       `json:"rates"`
	Storage    Storage     `json:"storage"`
	Waits      []Wait      `json:"waits,omitempty"`      // the most frequent first
	Statements []Statement `json:"statements,omitempty"` // the most time in I/O first
	Blockers   []Blocker   `json:"blockers,omitempty"`   // the worst first, at most five
	Host       *Host       `json:"host,omitempty"`       // absent when the server is not on this machine
	Series     []Second    `json:"series,omitempty"`     // one element a second

	Symptoms    []Symptom    `json:"symptoms"` // all five, in the order of their constants
	Verdict     Verdict      `json:"verdict"`
	Bottleneck  *Verdict     `json:"bottleneck,omitempty"` // beside Acute: the verdict on latency alone, unless it is harmless or their effect
	WhatIf      []Prediction `json:"what_if,omitempty"`
	Traps       []Trap       `json:"traps,omitempty"`
	Missing     []string     `json:"missing,omitempty"`     // what could not be looked at, and what would help
	Interrupted *Interrupted `json:"interrupted,omitempty"` // why the evidence ends before its time
}

// FewestSightings of sessions at work are needed to state their shares.
const FewestSightings = 25

// FewSamples reports whether the breakdown rests on too few sightings to be shown as percentages.
func (d Diagnosis) FewSamples() bool {
	n := 0
	for _, p := range d.Breakdown {
		n += p.Samples
	}
	return n < FewestSightings
}

// Finding is an acute problem.
type Finding struct {
	Cause    string    `json:"cause"`
	Text     string    `json:"text"`
	Sessions []Session `json:"sessions,omitempty"` // at most three; of a lock queue, its root and then sessions that wait behind it
	Advice   string    `json:"advice"`
	Stalls   bool      `json:"stalls,omitempty"` // clients wait or fail because of it already
}

// Item is one line of the inventory.
type Item struct {
	Name       string `json:"name"`
	Text       string `json:"text"`
	Incomplete bool   `json:"incomplete,omitempty"` // a part of it could not be seen, and may hide a problem
}

// Session is a server process. What the role may not see is absent.
type Session struct {
	PID          int     `json:"pid,omitempty"`     // absent where it stands for sessions that came and went
	Count        int     `json:"count,omitempty"`   // of sessions like it, of which it is the oldest
	Backend      string  `json:"backend,omitempty"` // its type, unless it is a client's
	User         string  `json:"user,omitempty"`
	Application  string  `json:"application,omitempty"`
	Database     string  `json:"database,omitempty"`
	Client       string  `json:"client,omitempty"` // its address
	State        string  `json:"state,omitempty"`
	StateS       float64 `json:"state_s,omitempty"`       // for how long it has been in State
	TransactionS float64 `json:"transaction_s,omitempty"` // the age of its transaction
	Wait         string  `json:"wait,omitempty"`          // the wait event of its statement
	Statement    string  `json:"statement,omitempty"`     // the current or last one, without literals and comments
	Awaits       string  `json:"awaits,omitempty"`        // in a lock queue: the lock that it wants
	Blocks       int     `json:"blocks,omitempty"`        // in a lock queue: the sessions behind it
}

// Server is what was looked at.
type Server struct {
	Address  string `json:"address"` // host:port or a socket's directory; never a password
	Database string `json:"database"`
	User     string `json:"user"`
	Version  string `json:"version"`
	Major    int    `json:"major"`
	Role     string `json:"role"`             // "primary" or "standby"
	Pooler   bool   `json:"pooler,omitempty"` // a connection pooler stands in between
	OnHost   bool   `json:"on_host"`          // its processes are visible on this machine
}

// Cost is how the server was sampled and what that cost it.
type Cost struct {
	Samples    int     `json:"samples"`
	IntervalMs float64 `json:"interval_ms"` // mean pause from sample to sample
	AskedMs    float64 `json:"asked_ms"`    // the interval that was asked for
	Sessions   float64 `json:"sessions"`    // client sessions seen, on average
	QueryMs    float64 `json:"query_ms"`    // one sample, seen from here, at the median
	// Percent of one core, and where the figure comes from: processor time where
	// the server is on this machine, else what the quicker samples took.
	CorePercent float64 `json:"core_percent"`
	Source      string  `json:"source"`
}

// The parts of a transaction.
const (
	PageReads   = "page_reads"   // waiting for pages to be read
	CommitFlush = "commit_flush" // waiting for one's WAL to be durable, or for one's turn in a group
	OtherWAL    = "other_wal"    // inserting into WAL buffers, making segments
	DataWrites  = "data_writes"  // writing and extending data files, temporary files, waiting for a checkpoint
	Replication = "replication"  // waiting for synchronous standbys
	RowLocks    = "row_locks"    // heavyweight locks: rows, tables, advisory
	OtherLocks  = "other_locks"  // lightweight locks, buffer pins
	CPU         = "cpu"          // on a processor or waiting for one
	Client      = "client"       // the client's turn inside a transaction, and one round trip
	Unexplained = "unexplained"
)

// PartNames are the parts in the order of a Breakdown.
func PartNames() []string {
	return []string{PageReads, CommitFlush, OtherWAL, DataWrites, Replication, RowLocks, OtherLocks, CPU, Client, Unexplained}
}

// Part is one part of the mean transaction.
type Part struct {
	Name     string   `json:"name"`
	Ms       *float64 `json:"ms,omitempty"` // absent where no transaction ended
	Lo       *float64 `json:"lo,omitempty"` // 95 % interval from the seconds' means, absent below 5 s
	Hi       *float64 `json:"hi,omitempty"`
	Share    float64  `json:"share"`    // of the whole, 0 to 1
	Sessions float64  `json:"sessions"` // in it at any time, on average
	Samples  int      `json:"samples"`  // sessions seen in it
	Counter  *Counter `json:"counter,omitempty"`
}

// Counter is the same from the server's counters.
type Counter struct {
	Ms     float64 `json:"ms"`     // a transaction
	Seen   float64 `json:"seen"`   // what of the sampled part it is comparable with, ms a transaction
	Source string  `json:"source"` // the view and column
	Agrees bool    `json:"agrees"`
	Note   string  `json:"note,omitempty"`
}

// Rates are means over the window.
type Rates struct {
	TPS                 *float64 `json:"tps,omitempty"`
	Sessions            *float64 `json:"sessions,omitempty"`         // of clients
	Active              *float64 `json:"active,omitempty"`           // of these in a statement
	IdleInTransaction   *float64 `json:"idle_in_tx,omitempty"`       //
	Working             *float64 `json:"working,omitempty"`          // that ran something within ten seconds
	HitRatio            *float64 `json:"hit_ratio,omitempty"`        // 0 to 1; in PostgreSQL's own buffers
	ReadsPerS           *float64 `json:"page_reads_per_s,omitempty"` // beyond them
	ReadsPerTx          *float64 `json:"page_reads_per_tx,omitempty"`
	WALBytesPerTx       *float64 `json:"wal_bytes_per_tx,omitempty"`
	WALBytesPerS        *float64 `json:"wal_bytes_per_s,omitempty"`
	FullPageImagesPerTx *float64 `json:"full_page_images_per_tx,omitempty"`
	StatementsPerTx     *float64 `json:"statements_per_tx,omitempty"`
	RoundTripMs         *float64 `json:"round_trip_ms,omitempty"` // of a SELECT 1 from here
	Checkpoints         *float64 `json:"checkpoints,omitempty"`
	CheckpointsForced   *float64 `json:"checkpoints_requested,omitempty"`
	TempBytesPerS       *float64 `json:"temp_bytes_per_s,omitempty"`
	Deadlocks           *float64 `json:"deadlocks,omitempty"`
	LoginsPerS          *float64 `json:"logins_per_s,omitempty"`
	CommitsRefused      *float64 `json:"rollbacks_per_s,omitempty"`
}

// Storage is what storage did for the server, as the server saw it.
type Storage struct {
	FlushMs     *float64 `json:"flush_ms,omitempty"` // one WAL flush
	FlushSource string   `json:"flush_source,omitempty"`
	FlushesPerS *float64 `json:"flushes_per_s,omitempty"`
	ReadMs      *float64 `json:"read_ms,omitempty"` // one page
	ReadSource  string   `json:"read_source,omitempty"`
	ReadP95Ms   *float64 `json:"read_p95_ms,omitempty"` // of the seconds' means
	// UncachedShare is the data device's reads per page read, 0 to 1. The rest came from the page cache.
	UncachedShare *float64 `json:"uncached_share,omitempty"`
	// Limit says whether reads are bounded by what one takes ("latency") or by
	// how many there may be ("rate"); absent when it cannot be told.
	Limit      string   `json:"limit,omitempty"`
	LimitWhy   string   `json:"limit_why,omitempty"`
	Elasticity *float64 `json:"elasticity,omitempty"` // d ln(rate) / d ln(waiting): 1 latency, 0 rate
	RegimeAtS  *float64 `json:"regime_change_s,omitempty"`
	RegimeText string   `json:"regime_change,omitempty"`
}

// Wait is a wait event of client sessions.
type Wait struct {
	Event    string   `json:"event"` // "IO:DataFileRead"; "CPU" for none
	Part     string   `json:"part"`
	Sessions float64  `json:"sessions"`
	Share    float64  `json:"share"` // of the active ones
	Ms       *float64 `json:"ms,omitempty"`
}

// Blocker is a session at the head of a lock queue.
type Blocker struct {
	PID     int     `json:"pid"` // 0 for a prepared transaction
	User    string  `json:"user,omitempty"`
	State   string  `json:"state"`
	AgeS    float64 `json:"age_s,omitempty"`    // of its transaction or, outside one, of its state
	Waiters []int   `json:"waiters"`            // pids that wait for it, directly or behind others
	WaitedS float64 `json:"waited_s,omitempty"` // the longest of their waits
	// Tree is this session and then those that wait for it, the longest queue first; at most three.
	Tree []Session `json:"tree,omitempty"`
}

// Statement is of pg_stat_statements.
type Statement struct {
	Query  string  `json:"query"`
	Calls  float64 `json:"calls"`
	MeanMs float64 `json:"mean_ms"`
	IOMs   float64 `json:"io_ms"` // a call
	Reads  float64 `json:"reads"` // pages a call
}

// Host is the machine that the server is on, when that is this one.
type Host struct {
	Cores        int      `json:"cores"`
	CPUSeconds   *float64 `json:"cpu_seconds,omitempty"`          // all of the machine, in the window
	ServerCPU    *float64 `json:"server_cpu_seconds,omitempty"`   // of the server's processes
	ServerCPUMs  *float64 `json:"server_cpu_ms_per_tx,omitempty"` //
	OtherKernel  *float64 `json:"other_kernel_seconds,omitempty"` // in the kernel, outside the server's processes
	WakeupMs     *float64 `json:"wakeup_ms,omitempty"`            // a server process waits for a CPU after a sleep: run queue and steal
	BusyPercent  *float64 `json:"busy_percent,omitempty"`
	StealPercent *float64 `json:"steal_percent,omitempty"`
	IOWait       *float64 `json:"iowait_percent,omitempty"`
	PSICPU       *float64 `json:"psi_cpu_percent,omitempty"` // share of the window in which somebody waited
	PSIIO        *float64 `json:"psi_io_percent,omitempty"`
	PSIMemory    *float64 `json:"psi_memory_percent,omitempty"`
	Throttled    *float64 `json:"cgroup_throttled_percent,omitempty"`
	CPULimit     *float64 `json:"cgroup_cpu_limit,omitempty"` // cores
	MemoryLimit  *float64 `json:"cgroup_memory_bytes,omitempty"`
	Clock        string   `json:"clock_source,omitempty"`
	Data         *Device  `json:"data,omitempty"`
	WAL          *Device  `json:"wal,omitempty"`
	SameDevice   *bool    `json:"same_device,omitempty"`
}

// Device is where data or WAL lie.
type Device struct {
	Path       string   `json:"path"`
	Device     string   `json:"device"`
	FileSystem string   `json:"filesystem"`
	Options    string   `json:"mount_options"`
	ReadMs     *float64 `json:"read_ms,omitempty"`
	WriteMs    *float64 `json:"write_ms,omitempty"`
	FlushMs    *float64 `json:"flush_ms,omitempty"`
	Util       *float64 `json:"utilisation,omitempty"` // 0 to 1
	Queue      *float64 `json:"queue,omitempty"`       // requests under way, on average
	IOPS       *float64 `json:"iops,omitempty"`
	MBps       *float64 `json:"mb_per_s,omitempty"`
	Plateau    string   `json:"plateau,omitempty"`
}

// Second is one second of the series.
type Second struct {
	T      float64  `json:"t_s"`
	TPS    *float64 `json:"tps,omitempty"`
	Active *float64 `json:"active,omitempty"`
	Reads  *float64 `json:"page_reads_per_s,omitempty"`
	ReadMs *float64 `json:"read_ms,omitempty"`
	// Checkpoint is set where one was under way.
	Checkpoint bool `json:"checkpoint,omitempty"`
}

// Answers of a symptom.
const (
	Yes      = "yes"
	No       = "no"
	CantTell = "can't tell"
)

// The five symptoms.
const (
	SlowIngestion  = "slow ingestion"
	ReadLatency    = "unpredictable read latency"
	VacuumBehind   = "vacuum falling behind"
	CheckpointJolt = "disruptive checkpoints"
	LogicalLag     = "logical replication lag"
)

// Symptom is one of the five with its evidence.
type Symptom struct {
	Name     string `json:"name"`
	Answer   string `json:"answer"` // Yes, No, CantTell
	Evidence string `json:"evidence"`
	Repeated bool   `json:"repeated,omitempty"` // an acute finding or the verdict says it too
}

// Causes that a verdict names.
const (
	CauseFlush         = "slow flush"
	CauseReads         = "slow reads"
	CauseIOPS          = "iops cap"
	CauseCheckpoints   = "checkpoints"
	CauseWrites        = "data writes"
	CauseReplication   = "synchronous replication"
	CauseRowLocks      = "row locks"
	CauseOtherLocks    = "lightweight locks"
	CauseCPU           = "cpu saturation"
	CauseCPUWork       = "cpu work" // the statements' own work; processors are left
	CauseClient        = "client"
	CauseVacuum        = "vacuum held back"
	CauseScans         = "sequential scans"
	CauseVacuumBehind  = "vacuum behind"
	CauseVacuumRunning = "vacuum running"
	CauseSlot          = "slot holding wal"
	CauseNone          = "none" // nothing stands out
	CauseIdle          = "idle" // no load
	CauseUnknown       = "unknown"

	CauseNotify            = "notify queue"
	CauseConnections       = "connection limit"
	CauseLogins            = "connection per request"
	CauseLongStatement     = "long statement"
	CauseIdleInTransaction = "idle in transaction"
	CausePrepared          = "prepared transaction"
	CauseDeadlocks         = "deadlocks"
	CauseRollbacks         = "rollbacks"
	CauseArchiver          = "wal not archived"
	CauseSlotLost          = "slot invalidated"
	CauseDiskSpace         = "disk space"
	CauseNoStandby         = "synchronous standby missing"
	CauseSilentStandby     = "synchronous standby silent"
	CauseLag               = "replication lag"
	CauseConflicts         = "recovery conflicts"
	CauseSubscription      = "subscription stopped"
	CauseWraparound        = "wraparound"
)

// Verdict names the one cause, in two sentences, and what is not to blame.
type Verdict struct {
	Cause     string   `json:"cause"`
	Storage   string   `json:"storage_to_blame"` // Yes, No, CantTell
	Sentences []string `json:"sentences"`        // two
	Advice    string   `json:"advice"`           // what to do next
	NotCause  []string `json:"not_the_cause,omitempty"`
	MostSeen  *Session `json:"most_seen,omitempty"` // the statement that was seen most often in these waits
}

// Prediction is what a transaction would take with other storage.
type Prediction struct {
	Disk        string   `json:"disk"`
	FlushMs     *float64 `json:"flush_ms,omitempty"` // assumed of that storage
	ReadMs      *float64 `json:"read_ms,omitempty"`
	FromFlushMs *float64 `json:"from_flush_ms,omitempty"` // seen on this one
	FromReadMs  *float64 `json:"from_read_ms,omitempty"`
	FromMs      float64  `json:"from_ms"`
	Ms          float64  `json:"ms"`                 // the geometric mean of LowMs and HighMs
	LowMs       float64  `json:"low_ms,omitempty"`   // a transaction would take at best, the client's part included
	HighMs      float64  `json:"high_ms,omitempty"`  // and at worst; at most FromMs
	Times       float64  `json:"times"`              // FromMs ÷ Ms
	BoundBy     string   `json:"bound_by,omitempty"` // "cpu" when CPUs are the limit at HighMs
	MoreIOPS    *float64 `json:"more_iops,omitempty"`
	Sentence    string   `json:"sentence"`
	Basis       string   `json:"basis,omitempty"` // what the two ends assume, in words
}

// Levels of a trap.
const (
	Danger  = "danger"  // data can be lost, or the server will stop
	Warning = "warning" // performance, or a measurement that means less than it seems
	Notice  = "notice"
)

// Trap is something about the server that one should know.
type Trap struct {
	Name     string `json:"name"`
	Level    string `json:"level"`
	Text     string `json:"text"`
	Repeated bool   `json:"repeated,omitempty"` // an acute finding or the verdict says it too
}

// Interrupted says what happened to the server while it was sampled.
type Interrupted struct {
	What  Failure `json:"what"`
	AtS   float64 `json:"at_s"`
	Text  string  `json:"text"`
	Alive bool    `json:"alive"` // it answered again before the end
}

// Failure classifies a failed login or an interrupted run.
type Failure string

// The values appear in JSON, except the last three, which only a login reports.
const (
	Died           Failure = "died"
	Restarted      Failure = "restarted"
	FailedOver     Failure = "failed over"
	Hangs          Failure = "hangs"
	Refuses        Failure = "refuses"
	ConnectionLost Failure = "connection lost"
	Stopped        Failure = "stopped"
	Unreachable    Failure = "unreachable"
	Starting       Failure = "starting"
	NotPostgres    Failure = "not postgres"
)
