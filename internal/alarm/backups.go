package alarm

// Backups has the alarms about the archive.
var Backups Group

var (
	// A bulk load can keep the uploads behind for a while.
	ArchiveFailing = Backups.define("archive-failing", Warning, Definition{
		Cause:   "WAL uploads fail or are 10 s behind, no primary has archived for 10 s, or a new one has not listed the backups after 15 s.",
		Meaning: noRestore,
		Action:  "Fix the cause that the text names. If it names none, check the network, the archive's storage and its credentials.",
		More:    "See [When the bucket is down](backups.md#when-the-bucket-is-down).",
		Delay:   3 * UsualDelay, Blocks: Restore, Global: true,
		CausedBy: []Kind{"no-majority", "no-writes", "member-down", "stalled", "disk", "archive-unrestorable", "archive-gap"}})
	ArchiveGap = Backups.define("archive-gap", Critical, Definition{
		Cause:   "The archive lacks WAL, so later commits cannot be restored.",
		Meaning: noRestore,
		Action:  "Check that the next base backup succeeds. It starts by itself.",
		Blocks:  Restore, Global: true})
	ArchiveUnrestorable = Backups.define("archive-unrestorable", Critical, Definition{
		Cause:   "There is no base backup yet, or an object that a restore needs is lost.",
		Meaning: "A restore would fail.",
		Action:  "Check that the next base backup succeeds, and find out what deleted any missing object.",
		Blocks:  Restore, Global: true, CausedBy: []Kind{"archive-gap"}})
	ArchiveDiverged = Backups.define("archive-diverged", Critical, Definition{
		Cause:   "The archive has commits that the cluster lacks, or another copy of the cluster writes there. Nothing is archived.",
		Meaning: "The archive and the cluster have different commits, and nothing is being backed up.",
		Action:  "Choose a history. See docs/cluster/images.md.",
		Blocks:  Restore, Global: true, AboutData: true})
	CommitsLost = Backups.define("commits-lost", Critical, Definition{
		Cause:   "The cluster went on without commits that the archive has. Nothing is pruned.",
		Meaning: "Some commits are only in the archive. They stay there until you give them up.",
		Action:  "Copy them out. See docs/cluster/images.md.",
		Global:  true, AboutData: true})
	ArchiveNotShared = Backups.define("archive-not-shared", Warning, Definition{
		Cause:   "A standby does not see the primary's newest WAL in the archive, or has other `age_recipients`.",
		Meaning: "After a failover to this member, backups would go elsewhere or fail.",
		Action:  "Give every member the same storage, credentials and keys.",
		Single:  Advice{Meaning: noRestore, Action: "Check the archive's storage, credentials and keys."},
		Delay:   3 * UsualDelay, CausedBy: []Kind{"no-majority", "no-writes", "archive-failing"}})
	ArchiveCopyFailing = Backups.define("archive-copy-failing", Warning, Definition{
		Cause:   "`archive.copy_to` cannot be updated.",
		Meaning: "The second archive is not being updated. If the text says that it has later commits, the cluster has lost them, and only that archive has them.",
		Action:  readText,
		Delay:   3 * UsualDelay, Global: true, AboutData: true, CausedBy: []Kind{"no-majority", "no-writes", "archive-failing"}})
	ArchiveCommandFailing = Backups.define("archive-command-failing", Warning, Definition{
		Cause:   "Your [`archive_command`](backup-tools.md) fails, hangs or missed a file.",
		Meaning: noRestore,
		Action:  "Read postgres.log. Act before WAL fills the disk.",
		Global:  true, CausedBy: []Kind{"disk"}})
	BackupFailed = Backups.define("backup-failed", Warning, Definition{
		Cause:   "A base backup is due and no member could take it, or the backups could not be listed for 20 minutes.",
		Meaning: "Earlier backups still restore, but that takes longer each day.",
		Action:  "Fix the error in the text. The agent retries.",
		More:    "It does so at least hourly.",
		Delay:   3 * UsualDelay, Global: true, CausedBy: []Kind{"no-majority", "no-writes", "archive-failing", "disk", "pages-damaged"}})
	RestoreDiffers = Backups.define("restore-differs", Warning, Definition{
		Cause:   "The cluster was created from an archive, and lacks part of the old cluster's [configuration](disaster-recovery.md#what-carries-over).",
		Meaning: "Part of the old cluster's configuration is not in force.",
		Action:  "Follow the steps in the file that the text names. Then run `holdfast acknowledge restore-differs`.",
		Global:  true, Acknowledged: true})
	BackupIncomplete = Backups.define("backup-incomplete", Warning, Definition{
		Cause:   "The newest backup lacks a symbolic link in the data directory, and what it points to.",
		Meaning: "A restore would lack the linked files.",
		Action:  "Replace the link with a copy, and run `holdfast backup create`.",
		Global:  true})
	BackupVerifyFailed = Backups.define("backup-verify-failed", Critical, Definition{
		Cause:   "The latest verification failed or could not run.",
		Meaning: "The newest backup may not restore.",
		Action:  "Run `holdfast backup verify`.",
		Global:  true, CausedBy: []Kind{"archive-failing", "archive-unrestorable", "disk"}})
)
