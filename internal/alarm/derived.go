package alarm

// Derived has the faults that no member raises. Package node/faults finds them in a cluster's status.
var Derived Group

var (
	NoMajority = Derived.define("no-majority", Critical, Definition{
		Cause:   "The sender cannot reach most members.",
		Meaning: "Writes have stopped, unless the other members still reach each other.",
		Action:  "Start the missing members, or repair the network. Do not promote Postgres by hand. If they are gone for good, follow docs/cluster/disaster-recovery.md.",
		Single:  Advice{Meaning: writesStop, Action: "Start the witnesses, or repair the network. If they are gone for good, follow docs/cluster/disaster-recovery.md."},
		Blocks:  Writes | Failover | Restore | Copies, Global: true})
	NoWrites = Derived.define("no-writes", Critical, Definition{
		Cause:   "The cluster accepts no writes.",
		Meaning: writesStop,
		Action:  "Run `holdfast status` on a member. It says what the cluster waits for.",
		Single:  Advice{Action: "Run `holdfast status`. It says what the cluster waits for."},
		Blocks:  Writes | Failover | Restore, Global: true,
		CausedBy: []Kind{"no-majority", "member-down", "disk", "disk-reserve", "start-failed", "cannot-lead", "no-promotion", "stalled", "logins-fail", "wraparound", "agent-sql",
			"pages-damaged"}})
	MemberDown = Derived.define("member-down", Warning, Definition{
		Cause:    "An agent does not answer.",
		Meaning:  oneCopyLess,
		Action:   "Check the host, and start its agent. It rejoins by itself.",
		Discard:  "If the host is lost for good, run `holdfast cluster leave NODE`, and add another with `holdfast cluster join`. See docs/cluster/members.md.",
		Single:   Advice{Meaning: "Writes stop if the node with the data or the majority is down."},
		EachHost: true, CausedBy: []Kind{"no-majority"}})
	StandbyDown = Derived.define("standby-down", Warning, Definition{
		Cause:    "A standby does not replicate.",
		Meaning:  oneCopyLess,
		Action:   "Run `holdfast status`. It shows the progress of a rebuild, or why the standby is stopped.",
		EachHost: true, CausedBy: []Kind{"no-majority", "member-down", "disk", "start-failed", "replay-broken", "link-blocked", "pages-damaged"}})
	ProxyFailing = Derived.define("proxy-failing", Critical, Definition{
		Cause:    "A proxy reports a problem.",
		Meaning:  "Clients of this proxy may fail.",
		Action:   "Run `holdfast status`, and read the proxy's log.",
		CausedBy: []Kind{"no-majority", "no-writes", "stalled"}})
	PrimaryChanged = Derived.define("primary-changed", Warning, Definition{
		Cause:   "There was a failover or a switchover.",
		Meaning: "Every acknowledged commit was kept, unless somebody forced the failover or reverted the hosts. Open transactions were rolled back, and unlogged tables are empty.",
		Action:  "Check the former primary's host and its log.",
		Delay:   UsualDelay, Global: true, AboutData: true,
		CausedBy: []Kind{"no-majority", "member-down", "disk", "start-failed", "link-blocked", "pages-damaged"}})
	RolledBack = Derived.define("rolled-back", Warning, Definition{
		Cause:   "A [rollback](cluster/rollback.md) has given up commits. `holdfast status` has a note about it for a week.",
		Meaning: "Every later commit was given up, in all databases. The archive keeps those commits for as long as its retention lasts.",
		Action:  "Tell the users of these databases, and empty the applications' caches. `holdfast status` says how to read what was given up.",
		Global:  true, AboutData: true})
	Undone = Derived.define("undone", Warning, Definition{
		Cause:   "Somebody has [undone a transaction or restored one database](cluster/undo.md).",
		Meaning: "Rows of that database are as they were earlier. The other databases have not changed.",
		Action:  "Tell the users of that database, and empty the application's caches.",
		Global:  true, AboutData: true})
	PatchWaiting = Derived.define("patch-waiting", Warning, Definition{
		Cause:   "A [minor release](cluster/upgrade.md#minor-releases-of-postgresql) of PostgreSQL has waited through a whole window, or has appeared while the window is off. Each release is reported once.",
		Meaning: "The release may fix security holes, which stay open until it is installed.",
		Action:  "Run `holdfast status`, which says why it waits. To install it now, run `holdfast cluster deploy --upgrade`.",
		Global:  true})
	DamageGone = Derived.define("damage-gone", Warning, Definition{
		Cause:     "A member had a damaged page for under 30 seconds, which may be too short for `pages-damaged` to be reported. Check its disk.",
		Meaning:   "The damage that was found is gone, but its cause may remain.",
		Action:    "Check this host's disk and memory, and run `holdfast pages check`.",
		AboutData: true})
	ArchiveDamaged = Derived.define("archive-damaged", Critical, Definition{
		Cause:   "Objects in the archive were deleted or changed. This is reported even if holdfast has repaired the archive, because earlier restore points may be gone. `holdfast status` warns of it for a day.",
		Meaning: "Earlier restore points may be gone for good. If the newest backup is affected, holdfast takes another.",
		Action:  "Run `holdfast backup list` to see which times can be restored. Find out what deleted or changed the objects, such as a lifecycle rule or a cleanup job.",
		Global:  true, AboutData: true})
)
