package alarm

import "time"

// SQLiteRollbackHint is for a person whose backup was not admitted.
const SQLiteRollbackHint = "To go back to a backup, stop every host, put it in place, and run `holdfast sqlite replicate` once with --force and --exec true."

// flakyFor is the Memory for a bucket or an application whose outages are each too short for a notification.
const flakyFor = 2 * time.Minute

// defineSQLite makes a fault the whole database's, whichever host raises it.
func defineSQLite(g *Group, kind Kind, severity Severity, d Definition) Kind {
	d.Global, d.EachHost = true, true
	return g.define(kind, severity, d)
}

// SQLite has the alarms of `holdfast sqlite`.
var SQLite Group

var (
	SQLiteApplication = defineSQLite(&SQLite, "application_failing", Critical, Definition{
		Cause:   "The application has exited twice in a row, or does not answer `--health-url`.",
		Meaning: "This loses no commits, but the application does not serve while it fails.",
		Action:  "Read the application's log. After a deploy, go back to the last version. A failover helps only if the cause is on one host.",
		AtOnce:  true, Memory: flakyFor})
	SQLiteBucket = defineSQLite(&SQLite, "bucket_unreachable", Critical, Definition{
		Cause:   "The primary could not use the bucket for 6 s. Uploads wait on its disk. The message says if the application is [paused](sqlite-failover.md#ride-out-a-bucket-outage).",
		Meaning: "New commits are not backed up. They exist only on the primary's disk, and on that of a synchronous standby.",
		Action:  "Check the network, the credentials and the store's status page. Uploads resume by themselves.",
		Memory:  flakyFor})
	SQLiteLag = defineSQLite(&SQLite, "replica_lag", Critical, Definition{
		Cause:    "A commit has waited longer than `--max-lag` for a verified upload.",
		Meaning:  "The latest commits are not backed up. They exist only on the primary's disk, and on that of a synchronous standby.",
		Action:   "Fix the cause in the message, and check with `holdfast sqlite status`.",
		More:     "Expect this during the first snapshot of a large database. A migration [gets more time](reference/sqlite.md#lag-and-status).",
		CausedBy: []Kind{"cannot_write"}})
	SQLiteUnrestorable = defineSQLite(&SQLite, "not_restorable", Critical, Definition{
		Cause:   "The first snapshot is pending, files in the bucket are missing or damaged, or the database is corrupt.",
		Meaning: "A restore may fail, so the hosts' files may be the only copies.",
		Action:  "Keep the database files, and run `holdfast sqlite status --verify`. A running primary replaces damaged files in the bucket by itself.",
		More:    "If the database is corrupt, [roll it back](#roll-the-database-back)."})
	SQLiteNoPrimary = defineSQLite(&SQLite, "no_primary", Critical, Definition{
		Cause:   "The primary has stopped, or has been silent for 6 s. `status` also shows it until the application first answers `--health-url`.",
		Meaning: "The application is down, or its commits are not replicated. The bucket has everything up to the last upload.",
		Action:  "Start the primary's host, or see in `holdfast sqlite status` why no standby takes over. A standby of `follow` needs `holdfast sqlite promote`."})
	SQLiteNoRole = defineSQLite(&SQLite, "no_role", Critical, Definition{
		Cause:   "A host cannot become a primary or a standby yet.",
		Meaning: "This host neither runs the application nor could take over. If no host reaches the bucket, the application is down on all of them. If this one was the primary, its file may have commits that the bucket lacks.",
		Action:  "Keep its files, and fix the cause in the message. The host keeps trying.",
		Memory:  flakyFor})
	SQLiteStandbyStalled = defineSQLite(&SQLite, "standby_stalled", Warning, Definition{
		Cause:     "A standby's lag exceeds `--max-lag`.",
		Meaning:   "This loses no commits. This standby's readers see old data, and it cannot take over.",
		Action:    "Fix the cause in the message, and check the primary with `holdfast sqlite status`.",
		PageAfter: 10 * time.Minute, CausedBy: []Kind{"no_primary", "not_restorable"}})
	SQLiteFailoverNotReady = defineSQLite(&SQLite, "failover_not_ready", Warning, Definition{
		Cause:     "[No standby could take over](sqlite-failover.md#check-that-a-failover-would-work) automatically.",
		Meaning:   "This loses no commits. If the primary fails, the application stays down.",
		Action:    "Fix each host's reason in `holdfast sqlite status`.",
		More:      "If a host is gone, [retire it](reference/sqlite.md#when-a-standby-is-ready).",
		PageAfter: 10 * time.Minute, CausedBy: []Kind{"no_primary", "replica_lag", "not_restorable", "application_failing"}})
	SQLiteUnwritable = defineSQLite(&SQLite, "cannot_write", Critical, Definition{
		Cause:   "The primary's disk is full or read-only, its file was deleted or replaced, or an application without `--exec` has [read the seal](reference/sqlite.md#the-seal).",
		Meaning: "The application's commits fail, or are not replicated.",
		Action:  "Fix the cause in the message. If that is the disk or the file, `holdfast sqlite run` hands over once a standby is ready.",
		More:    "Otherwise promote a standby, or restart the process that the message names."})
	SQLiteWriteLock = defineSQLite(&SQLite, "write_locked", Critical, Definition{
		Cause:   "A transaction has held the write lock for a minute without writing, or for 10 s while its process was idle.",
		Meaning: "This loses no commits, but no other commit succeeds.",
		Action:  "End the process that the message names, unless it is a migration."})
	SQLiteWAL = defineSQLite(&SQLite, "wal_growing", Warning, Definition{
		Cause:   "A transaction has let the WAL grow beyond 100,000 pages.",
		Meaning: "This loses no commits. Queries slow down, and the disk may fill.",
		Action:  "End the long read transaction."})
	SQLiteExclusive = defineSQLite(&SQLite, "exclusive_locking", Critical, Definition{
		Cause:   "A process sets `locking_mode=EXCLUSIVE`, which cannot work.",
		Meaning: "This loses no commits, but that process cannot use the database.",
		Action:  "Remove locking_mode=EXCLUSIVE from its settings."})
	SQLiteNotifyFailing = defineSQLite(&SQLite, "notify_failing", Warning, Definition{
		Cause:   "A notification could not be delivered.",
		Meaning: "This says nothing about it, but alarms may not reach you.",
		Action:  "Fix the receiver, then run `holdfast notify test --sqlite DB` on that host."})
)

// SQLiteDerived has the notifications that are no alarm of a host.
var SQLiteDerived Group

var (
	SQLiteStandbyDown = defineSQLite(&SQLiteDerived, "standby_down", Warning, Definition{
		Cause:    "One standby is silent or could not take over. A silent standby of `follow` is reported once it has missed three reports. That can take 45 seconds, and longer with a long `--interval`. The loss of the last standby of `run` is `failover_not_ready`.",
		Meaning:  "This loses no commits. There is one standby fewer.",
		Action:   "Check the host, and start holdfast there. It rejoins by itself.",
		CausedBy: []Kind{"application_failing"}})
	SQLiteReplicaDamaged = defineSQLite(&SQLiteDerived, "replica_damaged", Critical, Definition{
		Cause:   "Files in the bucket were deleted or changed, or a standby [cannot verify its commit log](reference/sqlite.md#what-is-verified). The primary uploads a new snapshot, but earlier restore points may be gone.",
		Meaning: "The live database is safe, and holdfast uploads a new snapshot. Earlier restore points may be gone for good.",
		Action:  "Run `holdfast sqlite status --verify` to see what can be restored. Find out what deleted or changed the files, such as a lifecycle rule or a cleanup job.",
		AtOnce:  true})
	SQLiteInterrupted = defineSQLite(&SQLiteDerived, "application_interrupted", Critical, Definition{
		Cause:   "The application was [paused or stopped](sqlite-failover.md#ride-out-a-bucket-outage), because neither a standby nor the bucket renewed its lease. It is left out for a pause of under 2 s, for one that ends in another host's takeover, and if a message about `bucket_unreachable` has named that pause. Of brief pauses, one is reported in 10 minutes.",
		Meaning: "This loses no commits by itself, but the application does not serve.",
		Action:  "Check the network, the credentials and the store's status page. `holdfast sqlite status` shows where the application runs once the bucket is back.",
		AtOnce:  true})
	SQLiteStandbyModified = defineSQLite(&SQLiteDerived, "standby_modified", Warning, Definition{
		Cause:   "A standby's file has changed, a database was created in a standby's directory, a standby has [files of its own](sqlite-files.md#files-that-only-one-host-has), or a former primary's file changed after a clean stop. Those writes are [kept](reference/sqlite.md#what-escapes-the-seal), but are not in the database. It is also sent if `run` finds an older copy in place of a stopped primary's file. It is reported once a day for each host.",
		Meaning: "That change is not in the application's database.",
		Action:  "Find the program, such as a migration, and run it on the primary. Take the rows that you need from the kept file. If nothing has written, check the disk. " + SQLiteRollbackHint,
		AtOnce:  true})
	SQLitePrimaryChanged = defineSQLite(&SQLiteDerived, "primary_changed", Info, Definition{
		Cause:   "There was a failover or a promotion, or the application has [restored its own backup](sqlite-files.md#the-applications-own-restore). A failover after a crash of the application is a warning. Further crashes are reported as `application_failing`.",
		Meaning: "Nothing was lost.",
		Action:  "If nobody planned this, read the old primary's log.",
		AtOnce:  true})
)
