package alarm

// Texts that several definitions share.
const (
	oneCopyLess = "There is one copy fewer, so a second failure may stop writes."
	writesStop  = "The application cannot write."
	noRestore   = "A restore could fail or miss recent commits."
	readText    = "Fix the cause that the text names."
	resync      = "The slot's consumer misses changes."
)

// Replication has the alarms about replication and failover.
var Replication Group

var (
	Degraded = Replication.define("degraded", Critical, Definition{
		Cause:   "There is no synchronous standby.",
		Meaning: "If the primary fails now, the latest commits can be lost, and there is no automatic failover.",
		Action:  "Bring a standby back.",
		Blocks:  Failover | Copies, Global: true, NeedsStandby: true, Core: true, OwnAlert: true,
		CausedBy: []Kind{"no-majority", "member-down", "standby-down", "disk", "start-failed", "link-blocked", "stalled"}})
	ZoneDegraded = Replication.define("zone-degraded", Warning, Definition{
		Cause:   "Commits stay in the primary's [zone](replication.md#zones).",
		Meaning: "Commits are in one zone only, and can be lost with it.",
		Action:  "Bring back a standby in another zone.",
		Global:  true, CausedBy: []Kind{"no-majority", "member-down", "standby-down"}})
	Stalled = Replication.define("stalled", Critical, Definition{
		Cause:   "Commits are blocked, or have waited 9 s for standbys that are behind.",
		Meaning: "Commits hang, because too few standbys acknowledge them.",
		Action:  "Bring back the standbys that the text names. If they are streaming, reduce the write load.",
		More:    "In mode `required`, `holdfast cluster set --mode preferred` trades durability for writes.",
		Single:  Advice{Meaning: "Commits hang.", Action: "Run `holdfast status`. It says what commits wait for."},
		Blocks:  Writes | Failover, Global: true, Core: true,
		CausedBy: []Kind{"no-majority", "member-down", "standby-down", "disk", "link-blocked", "agent-sql"}})
	NoQuorum = Replication.define("no-register", Critical, Definition{
		Cause:   "This agent has no Raft quorum. A primary here accepts no writes.",
		Meaning: "This member cannot accept writes or vote.",
		Action:  "Restore the other agents or the network.",
		Single:  Advice{Meaning: writesStop, Action: "Check the disk of the state directory, and read the agent's log."},
		Core:    true, CausedBy: []Kind{"no-majority", "disk", "link-blocked"}})
	LinkBlocked = Replication.define("link-blocked", Warning, Definition{
		Cause:    "This member [cannot connect](failover.md#network-faults) to another that is running.",
		Meaning:  "A failover may not work.",
		Action:   "Open the agent and Postgres ports in both directions.",
		More:     "They are 7400 and 5432. If they are open, check the route and the MTU.",
		CausedBy: []Kind{"no-majority"}})
	FailoverNotReady = Replication.define("failover-not-ready", Critical, Definition{
		Cause:   "A failover has [not been ready](monitoring.md#failover-readiness) for 5 s. Raised on the primary and the Raft leader, unless the cluster has no standby member, or the fault matters only at a restart.",
		Meaning: "If the primary fails now, writes may stop until somebody acts, or a standby may take over with its fault.",
		Action:  readText,
		Blocks:  Failover, Global: true, NeedsStandby: true, OwnAlert: true,
		CausedBy: []Kind{"no-majority", "no-writes", "member-down", "standby-down", "degraded", "disk", "link-blocked", "config-invalid", "data-directory", "start-failed", "replay-stalled",
			"replay-broken", "pages-damaged", "extension-missing", "collation-version", "locale-missing", "preload-fails", "logins-fail", "connections-full", "agent-sql", "wraparound", "voter-behind", "cert-expiry"}})
	NoPromotion = Replication.define("no-promotion", Critical, Definition{
		Cause:   "No standby can be promoted safely, as when one that may hold the last commit is missing.",
		Meaning: writesStop,
		Action:  "Bring back the members that the text names. A forced failover can lose commits.",
		More:    "See [Force a failover](disaster-recovery.md#force-a-failover).",
		Single:  Advice{Action: "Run `holdfast status`, and read postgres.log."},
		Global:  true, Core: true, CausedBy: []Kind{"no-majority", "member-down", "disk", "start-failed"}})
	CannotLead = Replication.define("cannot-lead", Critical, Definition{
		Cause:   "The elected primary does not start, or its WAL does not match the cluster's history.",
		Meaning: writesStop,
		Action:  "Read postgres.log on that member.",
		Single:  Advice{Action: "Read postgres.log."},
		Core:    true, CausedBy: []Kind{"disk", "start-failed"}})
	ReplayStalled = Replication.define("replay-stalled", Warning, Definition{
		Cause:   "A standby's replay is paused, has stood still for 12 s (42 s behind a query), needs longer than [`replay.max_delay`](failover.md#failover-under-a-replay-backlog), or waits for a restart with the primary's limits.",
		Meaning: "A failover to this standby would be slow, and its readers see old data.",
		Action:  readText,
		More:    "Run `SELECT pg_wal_replay_resume()` if replay is paused. The restart is automatic.",
		Blocks:  Failover, CausedBy: []Kind{"disk"}})
	ReplayBroken = Replication.define("replay-broken", Warning, Definition{
		Cause:   "WAL replay is stuck on a standby.",
		Meaning: oneCopyLess,
		Action:  "None. The standby is recloned when that is safe.",
		Core:    true, CausedBy: []Kind{"disk"}})
	Amnesiac = Replication.define("amnesiac", Critical, Definition{
		Cause:     "A member lost flushed WAL: its disk ignores fsync, or a snapshot was restored.",
		Meaning:   "The member that the text names has lost WAL that it had flushed. The others may hold the only copy.",
		Action:    "After restoring a snapshot, follow docs/cluster/images.md.",
		More:      "Otherwise `reinit` it on another disk. The alarm ends then, or an hour after the election if the member is synchronous again.",
		Discard:   "Otherwise replace that member's disk.",
		Single:    Advice{Meaning: "This node has lost WAL that it had flushed. The archive may hold the only copy."},
		AboutData: true, Core: true})
	VoterBehind = Replication.define("voter-behind", Warning, Definition{
		Cause:   "This node's Raft log was rolled back.",
		Meaning: "This member does not vote for now.",
		Action:  "None while the cluster accepts writes. Otherwise, do what the text says.",
		More:    "It rejoins as a new voter. If most members have the alarm, see [Disk images](images.md).",
		Core:    true})
	WaitCancelled = Replication.define("wait-cancelled", Warning, Definition{
		Cause:     "In the last hour, a session cancelled its synchronous wait, or `synchronous_standby_names` was overridden.",
		Meaning:   "Some commits returned before a standby had them. A failover at that time could have lost them.",
		Action:    "Treat those commits as unknown. Drivers cancel a commit that outlasts their timeout.",
		More:      "See [Retry a commit safely](clients.md#retry-a-commit-safely).",
		AboutData: true, Core: true})
	DuplicateName = Replication.define("duplicate-name", Critical, Definition{
		Cause:     "Two replication connections use one member's name.",
		Meaning:   "A stranger may be acknowledging commits, so a failover could lose them.",
		Action:    "Look for a copy of a host, or a stolen certificate.",
		AboutData: true, Core: true})
	DataWentBack = Replication.define("data-went-back", Critical, Definition{
		Cause:     "The data directories came back from older images, and acknowledged commits are lost.",
		Meaning:   "Acknowledged commits are missing from the cluster.",
		Action:    "Get them from the archive or a newer image, as docs/cluster/images.md describes. Then run `holdfast acknowledge data-went-back`.",
		AboutData: true, Acknowledged: true})
	CommitsInDoubt = Replication.define("commits-in-doubt", Warning, Definition{
		Cause:     "After a restart of the standbys, or its own return from an image, this member had commits that the primary lacks.",
		Meaning:   "Commits are missing if a disk was restored from an image.",
		Action:    "If one was, follow docs/cluster/images.md. Then run `holdfast acknowledge commits-in-doubt`.",
		More:      "See [whether they matter](images.md#commits-in-doubt).",
		AboutData: true, Acknowledged: true})
	DataSetAside = Replication.define("data-set-aside", Critical, Definition{
		Cause:     "This node has set its data aside, because it has commits that the cluster lacks.",
		Meaning:   "This member has commits that the cluster lacks. They are in the directory that the text names.",
		Action:    "Copy out what you need, then remove that directory.",
		More:      "See [A node started a second cluster](disaster-recovery.md#a-node-started-a-second-cluster).",
		AboutData: true})
)
