package faults

import "github.com/holdfast-db/holdfast/internal/infra/notify"

// scope says when two members' alarms of one kind are the same fault.
type scope int

const (
	ofMember   scope = iota
	ofCluster        // always; it moves with the primary
	ofMajority       // never, but the loss of the majority explains it
)

type advice struct {
	severity        notify.Severity
	scope           scope
	needsStandby    bool // a cluster without standbys always has it
	meaning, action string
	caveat          string
}

func warning(meaning, action string) advice {
	return advice{severity: notify.Warning, meaning: meaning, action: action}
}

func critical(meaning, action string) advice {
	return advice{severity: notify.Critical, meaning: meaning, action: action}
}

func (a advice) of(s scope) advice {
	a.scope = s
	return a
}

func (a advice) endingWith(caveat string) advice {
	a.caveat = caveat
	return a
}

func (a advice) withStandbys() advice {
	a.scope, a.needsStandby = ofCluster, true
	return a
}

// HasAdvice reports whether a kind has its own explanation.
func HasAdvice(kind string) bool {
	_, ok := advices[kind]
	return ok
}

func adviceFor(kind string) advice {
	if a, ok := advices[kind]; ok {
		return a
	}
	return warning("This version of holdfast does not know the alarm.", "Run `holdfast status` on that member.")
}

const (
	nothingLost = "Nothing is lost. "
	oneCopyLess = nothingLost + "There is one copy fewer, so a second failure may stop writes."
	writesStop  = "Committed data is safe, but the application cannot write."
	noRestore   = "The live data is safe, but a restore could fail or miss recent commits."
	readText    = "Fix the cause that the text names."
	resync      = "The tables are safe, but the slot's consumer misses changes."
)

var advices = map[string]advice{
	NoMajority: critical("Writes have stopped, unless the other members still reach each other. No commit is lost while their disks survive.",
		"Start the missing members, or repair the network. Do not promote Postgres by hand. If they are gone for good, follow docs/cluster/disaster-recovery.md."),
	NoWrites:       critical(writesStop, "Run `holdfast status` on a member. It says what the cluster waits for."),
	MemberDown:     warning(oneCopyLess, "Check the host, and start its agent. It rejoins by itself."),
	StandbyDown:    warning(oneCopyLess, "Run `holdfast status`. It shows the progress of a rebuild, or why the standby is stopped."),
	ProxyFailing:   critical("The data is safe, but clients of this proxy may fail.", "Run `holdfast status`, and read the proxy's log."),
	PrimaryChanged: warning("Every acknowledged commit was kept, unless somebody forced the failover or reverted the hosts. Open transactions were rolled back, and unlogged tables are empty.", "If you did not plan this, check the former primary's host and its log."),
	ArchiveDamaged: critical("The live data is safe, but earlier restore points may be gone for good. If the newest backup is affected, holdfast takes another.",
		"Run `holdfast backup list` to see which times can be restored. Find out what deleted or changed the objects, such as a lifecycle rule or a cleanup job."),
	DamageGone:    warning("The damage that was found is gone, but its cause may remain.", "Check this host's disk and memory, and run `holdfast pages check`."),
	notifyFailing: warning("The data is not affected, but you may miss alarms.", "Fix the receiver or the notify section, then run `holdfast notify test`."),

	"degraded":           critical("Commits are on one disk only. If the primary fails now, the latest ones can be lost, and there is no automatic failover.", "Bring a standby back.").withStandbys(),
	"failover-not-ready": critical(nothingLost+"If the primary fails now, writes may stop until somebody acts, or a standby may take over with its fault.", readText).withStandbys(),
	"zone-degraded":      warning("Commits are in one zone only, and can be lost with it.", "Bring back a standby in another zone.").of(ofCluster),
	"stalled":            critical("Commits hang, because too few standbys acknowledge them. Acknowledged ones are safe.", "Bring back the standbys that the text names. If they are streaming, reduce the write load.").of(ofCluster),
	"no-register":        critical(nothingLost+"This member cannot accept writes or vote.", "Restore the other agents or the network.").of(ofMajority),
	"link-blocked":       warning(nothingLost+"A failover may not work.", "Open the agent and Postgres ports in both directions."),
	"no-promotion":       critical(writesStop, "Bring back the members that the text names. A forced failover can lose commits.").of(ofCluster),
	"cannot-lead":        critical(writesStop, "Read postgres.log on that member."),
	"replay-stalled":     warning(nothingLost+"A failover to this standby would be slow, and its readers see old data.", readText),
	"replay-broken":      warning(oneCopyLess, "None. The standby is recloned when that is safe."),
	"amnesiac":           critical("This member has lost WAL that it had flushed. The other members may hold the only copy.", "After restoring a snapshot, follow docs/cluster/images.md. Otherwise replace its disk."),
	"voter-behind":       warning(nothingLost+"This member does not vote for now.", "None while the cluster accepts writes. Otherwise, do what the text says."),
	"wait-cancelled":     warning("Some commits returned before a standby had them. A failover at that time could have lost them.", "Find the session that cancels commits."),
	"duplicate-name":     critical("A stranger may be acknowledging commits, so a failover could lose them.", "Look for a copy of a host, or a stolen certificate."),
	"data-went-back":     critical("Acknowledged commits are missing from the cluster.", "Get them from the archive or a newer image. See docs/cluster/images.md."),
	"commits-in-doubt":   warning("Nothing is lost, unless a disk was restored from an image.", "If one was, follow docs/cluster/images.md. Then remove the file that the text names."),
	"data-set-aside":     critical("This member has commits that the cluster lacks. They are in the directory that the text names.", "Copy out what you need, then remove that directory."),

	"start-failed":        warning(oneCopyLess, "Fix the error in the text. The agent retries."),
	"config-invalid":      warning(nothingLost+"Postgres or its agent would not come back from a restart.", "Correct the configuration before the next restart or reboot."),
	"reload-rejected":     warning(nothingLost+"Changed settings or client rules are not in force.", "Look at the error column of pg_file_settings and pg_hba_file_rules."),
	"limits-inherited":    warning(nothingLost+"The next restart lowers a limit.", "Keep the value with `holdfast config set`, or run `holdfast restart`."),
	"data-directory":      warning(nothingLost+"A restart, rewind or clone of this member could fail.", "Fix the path that the text names."),
	"disk":                critical("This member cannot write. Committed data is safe on the others.", "Free space, but never in pg_wal, or replace the disk. If the disk is fine, Postgres hangs: restart it."),
	"disk-space":          warning(nothingLost+"Writes stop when the disk is full, and all members fill up together.", "Free space, but never in pg_wal, or enlarge the disk."),
	"pages-replaced":      warning("Rows may be missing, and the kept pages may be their only copy outside the backups. If vacuum had shortened the table, or the pages were of an abandoned timeline, this is harmless.", "Compare the tables with a backup, then remove the directory in the text."),
	"pages-damaged":       critical("Queries on this member may fail or miss rows. The other members probably have good copies.", "Follow the steps that `holdfast pages status` prints. On the primary, do so at once."),
	"extension-missing":   warning(nothingLost+"Queries that use the extension fail on this member, also after a failover to it.", "Install the extension's package on this member."),
	"collation-version":   warning("Queries on this member can miss rows, and unique indexes can accept duplicates.", "Install the primary's C library and ICU, or reindex. See docs/cluster/upgrade.md."),
	"rows-lost":           critical("Rows may be missing on every member. Backups from before the damage have them.", "Copy them back from a branch. See docs/cluster/damaged-pages.md."),
	"page-check-overdue":  warning("Damaged pages may go unnoticed.", "Run `holdfast pages check`."),
	"wraparound":          critical(nothingLost+"Postgres refuses all writes when the IDs run out.", "End what the text names, then run VACUUM.").of(ofCluster),
	"read-only":           warning("Committed data is safe, but the application cannot write while this member is the primary.", "Remove the setting, unless you meant to stop writes."),
	"logins-fail":         critical("Committed data is safe, but no client can connect to this member.", "Install the library, or correct the setting."),
	"preload-fails":       critical("Committed data is safe, but those clients cannot connect to this member.", "Install the library on this member, or reset the setting with ALTER DATABASE or ALTER ROLE."),
	"databases-read-only": critical(writesStop, "Undo the setting with ALTER DATABASE or ALTER ROLE, unless you meant to stop writes.").of(ofCluster),
	"connections-full":    critical(nothingLost+"Open sessions work, but applications cannot start one on this member.", "Close idle connections, pool them with `holdfast proxy --pool`, or raise the limit."),
	"connections":         warning(nothingLost+"New clients are refused at the limit.", "Close idle connections, or pool them with `holdfast proxy --pool`."),
	"overloaded":          warning(nothingLost+"Queries on this host are slow, and may time out.", "Stop what loads the host. If the text names sessions, pg_stat_activity has their queries."),
	"long-transaction":    warning(nothingLost+"Vacuum cannot remove dead rows, so tables grow, and migrations may wait for its locks.", "Commit it, or end it with the statement in the text."),
	"vacuum-behind": warning(nothingLost+"The table grows and its queries slow down.", "End any long transaction, then run VACUUM on the table.").of(ofCluster).
		endingWith("Postgres forgets its count of dead rows in a failover or a crash. If one came first, the table still needs VACUUM."),
	"shutdown-blocked": warning(nothingLost+"This member cannot restart.", "Check the process that the text names."),
	"foreign":          warning(nothingLost+"That Postgres admits no clients.", "Run `systemctl mask postgresql` on that host."),
	"agent-sql":        warning(nothingLost+"The agent cannot manage this Postgres.", readText),
	"cert-expiry":      warning(nothingLost+"Members or clients cannot connect once it has expired.", "Renew it. See docs/cluster/certificates.md."),
	"server-cert":      critical(nothingLost+"Clients that verify the certificate cannot connect.", "Fix the files, and run `holdfast config reload`."),
	"hook-failed":      critical(nothingLost+"Clients may still be sent to a former primary.", "Fix the error in the text. The agent retries."),
	"service-update":   critical(nothingLost+"The Services may lead to a former primary.", "Restore the Kubernetes API server or the chart's Role."),
	"notify-secret":    warning(nothingLost+"Alarms may reach nobody.", "Correct the Secret. The pods apply it within about a minute.").of(ofCluster),
	"app-role":         warning(nothingLost+"The application may be unable to log in.", readText).of(ofCluster),

	"archive-failing":         warning(noRestore, "Fix the cause that the text names. If it names none, check the network, the archive's storage and its credentials.").of(ofCluster),
	"archive-gap":             critical(noRestore, "Check that the next base backup succeeds. It starts by itself.").of(ofCluster),
	"archive-unrestorable":    critical("The live data is safe, but a restore would fail.", "Check that the next base backup succeeds, and find out what deleted any missing object.").of(ofCluster),
	"archive-diverged":        critical("The archive and the cluster have different commits, and nothing is being backed up.", "Choose a history. See docs/cluster/images.md.").of(ofCluster),
	"commits-lost":            critical("Some commits are only in the archive. They stay there until you give them up.", "Copy them out. See docs/cluster/images.md.").of(ofCluster),
	"archive-not-shared":      warning("After a failover to this member, backups would go elsewhere or fail.", "Give every member the same storage, credentials and keys."),
	"archive-copy-failing":    warning("The second archive is not being updated. If the text says that it has later commits, the cluster has lost them, and only that archive has them.", readText).of(ofCluster),
	"archive-command-failing": warning(noRestore, "Read postgres.log. Act before WAL fills the disk.").of(ofCluster),
	"backup-failed":           warning("Earlier backups still restore, but that takes longer each day.", "Fix the error in the text. The agent retries.").of(ofCluster),
	"backup-incomplete":       warning("A restore would lack the linked files.", "Replace the link with a copy, and run `holdfast backup create`.").of(ofCluster),
	"backup-verify-failed":    critical("The live data is safe, but the newest backup may not restore.", "Run `holdfast backup verify`.").of(ofCluster),

	"import-failing":   warning("The source is unchanged, but the copy is not up to date.", "Run `holdfast import status`.").of(ofCluster),
	"import-holds-wal": warning(nothingLost+"The source's disk may fill up.", "Watch the source's disk, or abort the import.").of(ofCluster),
	"slot-lost":        warning(resync, "Resynchronize the consumer."),
	"slot-missing":     warning(resync, "Recreate the slot, and resynchronize its consumer.").of(ofCluster),
	"slot-stale":       warning(nothingLost+"The slot retains WAL on this member.", "Drop it on that member."),
	"slot-unsynced":    warning(nothingLost+"A failover to this standby would lose the slot.", "Check that the slot's consumer runs, and read postgres.log."),
	"slot-holds-wal":   warning(nothingLost+"The retained WAL fills the disk.", "Check the slot's consumer, or drop the slot."),
}
