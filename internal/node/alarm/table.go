package alarm

import (
	"slices"
	"time"

	"github.com/holdfast-db/holdfast/internal/infra/notify"
)

// This file is the one description of each alarm, and of the faults that are no member's alarm.
// Tests in e2e/ops/rules_test.go compare the manual and alerts.yml with it.

// The faults that are no member's alarm.
const (
	NoMajority     = "no-majority"
	NoWrites       = "no-writes"
	MemberDown     = "member-down"
	StandbyDown    = "standby-down"
	ProxyFailing   = "proxy-failing"
	PrimaryChanged = "primary-changed"
	ArchiveDamaged = "archive-damaged"
	DamageGone     = "damage-gone"
	RolledBack     = "rolled-back"
)

// OfMember reports whether a kind is a member's alarm.
func OfMember(kind string) bool {
	return !slices.Contains([]string{NoMajority, NoWrites, MemberDown, StandbyDown, ProxyFailing, PrimaryChanged, ArchiveDamaged, DamageGone, RolledBack}, kind)
}

// Rule describes a kind. Its Meaning never says where the commits are, because that is computed.
// A Blocks of Writes counts on the primary, and one of Failover on a synchronous standby.
type Rule struct {
	notify.Rule

	AboutData    bool // Meaning says that data is or may be missing, so no reassurance is added
	NeedsStandby bool // a cluster without standbys always has it
	// Unroutes makes health checks and proxies turn clients away from a primary that has it. They keep one
	// with another alarm that blocks writes, because its open sessions and reads still work.
	Unroutes bool
	// Discard is a further step that gives up the member's disk. It is offered only if that loses nothing.
	Discard string

	eachHost bool // the same fault on another host is news
}

func warning(meaning, action string) Rule {
	return Rule{Rule: notify.Rule{Severity: notify.Warning, Delay: notify.Gather, Meaning: meaning, Action: action}}
}

func critical(meaning, action string) Rule {
	r := warning(meaning, action)
	r.Severity = notify.Critical
	return r
}

func (r Rule) global() Rule                  { r.Global = true; return r }
func (r Rule) blocks(v notify.Verdicts) Rule { r.Blocks = v; return r }
func (r Rule) causedBy(kinds ...string) Rule { r.Causes = kinds; return r }
func (r Rule) after(d time.Duration) Rule    { r.Delay = d; return r }
func (r Rule) endingWith(caveat string) Rule { r.Caveat = caveat; return r }
func (r Rule) orDiscard(step string) Rule    { r.Discard = step; return r }
func (r Rule) unroutes() Rule                { r.Unroutes = true; return r }
func (r Rule) onEachHost() Rule              { r.eachHost = true; return r }
func (r Rule) withStandbys() Rule            { r.NeedsStandby = true; return r.global() }
func (r Rule) aboutData() Rule               { r.AboutData = true; return r.onEachHost().after(0) }

// Lookup returns the rule of a kind, and false for one of a later release.
func Lookup(kind string) (Rule, bool) {
	if r, ok := table[kind]; ok {
		return r, true
	}
	return warning("This version of holdfast does not know the alarm.", "Run `holdfast status` on that member."), false
}

// Rules returns the table as the notifier needs it. Members share their load and their settings,
// so a fault on one explains the same fault on another.
func Rules() notify.Rules {
	all := notify.Rules{}
	for kind, r := range table {
		if !r.eachHost {
			r.Causes = append([]string{kind}, r.Causes...)
		}
		all[kind] = r.Rule
	}
	return all
}

const (
	oneCopyLess = "There is one copy fewer, so a second failure may stop writes."
	writesStop  = "The application cannot write."
	noRestore   = "A restore could fail or miss recent commits."
	readText    = "Fix the cause that the text names."
	resync      = "The slot's consumer misses changes."

	writes, failover, restore, copies = notify.Writes, notify.Failover, notify.Restore, notify.Copies
)

var table = map[string]Rule{
	NoMajority: critical("Writes have stopped, unless the other members still reach each other.",
		"Start the missing members, or repair the network. Do not promote Postgres by hand. If they are gone for good, follow docs/cluster/disaster-recovery.md.").
		global().blocks(writes | failover | restore | copies),
	NoWrites: critical(writesStop, "Run `holdfast status` on a member. It says what the cluster waits for.").global().blocks(writes|failover|restore).
		causedBy(NoMajority, MemberDown, "disk", "disk-reserve", "start-failed", "cannot-lead", "no-promotion", "stalled", "logins-fail", "wraparound", "agent-sql", "pages-damaged"),
	MemberDown: warning(oneCopyLess, "Check the host, and start its agent. It rejoins by itself.").onEachHost().causedBy(NoMajority).
		orDiscard("If the host is lost for good, run `holdfast cluster leave NODE`, and add another with `holdfast cluster join`. See docs/cluster/members.md."),
	StandbyDown: warning(oneCopyLess, "Run `holdfast status`. It shows the progress of a rebuild, or why the standby is stopped.").onEachHost().
		causedBy(NoMajority, MemberDown, "disk", "start-failed", "replay-broken", "link-blocked", "pages-damaged"),
	ProxyFailing: critical("Clients of this proxy may fail.", "Run `holdfast status`, and read the proxy's log.").causedBy(NoMajority, NoWrites, "stalled"),
	PrimaryChanged: warning("Every acknowledged commit was kept, unless somebody forced the failover or reverted the hosts. Open transactions were rolled back, and unlogged tables are empty.",
		"Check the former primary's host and its log.").global().aboutData().after(notify.Gather).
		causedBy(NoMajority, MemberDown, "disk", "start-failed", "link-blocked", "pages-damaged"),
	ArchiveDamaged: critical("Earlier restore points may be gone for good. If the newest backup is affected, holdfast takes another.",
		"Run `holdfast backup list` to see which times can be restored. Find out what deleted or changed the objects, such as a lifecycle rule or a cleanup job.").global().aboutData(),
	RolledBack: warning("Every later commit was given up, in all databases. The archive keeps those commits for as long as its retention lasts.",
		"Tell the users of these databases, and empty the applications' caches. `holdfast status` says how to read what was given up.").global().aboutData(),
	DamageGone:       warning("The damage that was found is gone, but its cause may remain.", "Check this host's disk and memory, and run `holdfast pages check`.").aboutData(),
	"notify-failing": warning("You may miss alarms.", "Fix the receiver or the notify section, then run `holdfast notify test`.").onEachHost().after(0),

	"degraded": critical("If the primary fails now, the latest commits can be lost, and there is no automatic failover.", "Bring a standby back.").withStandbys().blocks(failover|copies).
		causedBy(NoMajority, MemberDown, StandbyDown, "disk", "start-failed", "link-blocked", "stalled"),
	"failover-not-ready": critical("If the primary fails now, writes may stop until somebody acts, or a standby may take over with its fault.", readText).withStandbys().blocks(failover).
		causedBy(NoMajority, NoWrites, MemberDown, StandbyDown, "degraded", "disk", "link-blocked", "config-invalid", "data-directory", "start-failed", "replay-stalled", "replay-broken",
			"pages-damaged", "extension-missing", "collation-version", "locale-missing", "preload-fails", "logins-fail", "connections-full", "agent-sql", "wraparound", "voter-behind", "cert-expiry"),
	"zone-degraded": warning("Commits are in one zone only, and can be lost with it.", "Bring back a standby in another zone.").global().causedBy(NoMajority, MemberDown, StandbyDown),
	"stalled": critical("Commits hang, because too few standbys acknowledge them.", "Bring back the standbys that the text names. If they are streaming, reduce the write load.").global().blocks(writes|failover).
		causedBy(NoMajority, MemberDown, StandbyDown, "disk", "link-blocked", "agent-sql"),
	"no-register":    critical("This member cannot accept writes or vote.", "Restore the other agents or the network.").causedBy(NoMajority, "disk", "link-blocked"),
	"link-blocked":   warning("A failover may not work.", "Open the agent and Postgres ports in both directions.").causedBy(NoMajority),
	"no-promotion":   critical(writesStop, "Bring back the members that the text names. A forced failover can lose commits.").global().causedBy(NoMajority, MemberDown, "disk", "start-failed"),
	"cannot-lead":    critical(writesStop, "Read postgres.log on that member.").causedBy("disk", "start-failed"),
	"replay-stalled": warning("A failover to this standby would be slow, and its readers see old data.", readText).blocks(failover).causedBy("disk"),
	"replay-broken":  warning(oneCopyLess, "None. The standby is recloned when that is safe.").causedBy("disk"),
	"amnesiac": critical("The member that the text names has lost WAL that it had flushed. The others may hold the only copy.", "After restoring a snapshot, follow docs/cluster/images.md.").aboutData().
		orDiscard("Otherwise replace that member's disk."),
	"voter-behind":     warning("This member does not vote for now.", "None while the cluster accepts writes. Otherwise, do what the text says."),
	"wait-cancelled":   warning("Some commits returned before a standby had them. A failover at that time could have lost them.", "Treat those commits as unknown. Drivers cancel a commit that outlasts their timeout.").aboutData(),
	"duplicate-name":   critical("A stranger may be acknowledging commits, so a failover could lose them.", "Look for a copy of a host, or a stolen certificate.").aboutData(),
	"data-went-back":   critical("Acknowledged commits are missing from the cluster.", "Get them from the archive or a newer image, as docs/cluster/images.md describes. Then run `holdfast acknowledge data-went-back`.").aboutData(),
	"commits-in-doubt": warning("Commits are missing if a disk was restored from an image.", "If one was, follow docs/cluster/images.md. Then run `holdfast acknowledge commits-in-doubt`.").aboutData(),
	"data-set-aside":   critical("This member has commits that the cluster lacks. They are in the directory that the text names.", "Copy out what you need, then remove that directory.").aboutData(),

	"start-failed":    warning(oneCopyLess, "Fix the error in the text. If you edit node.yaml, run `holdfast config reload`. The agent retries.").causedBy("disk", "config-invalid", "data-directory"),
	"config-invalid":  warning("Postgres or its agent would not come back from a restart.", "Fix what the text names before the next restart or reboot.").causedBy("disk", "data-directory"),
	"reload-rejected": warning("Changed settings or client rules are not in force.", "Look at the error column of pg_file_settings and pg_hba_file_rules.").causedBy("config-invalid"),
	// An upgrade by hand installs the packages on every host before it restarts any.
	"server-replaced":  warning("Functions and triggers can fail in new sessions, and the new release's fixes are not in force.", "Run `holdfast restart --rolling`.").after(15 * time.Minute),
	"limits-inherited": warning("The next restart lowers a limit.", "Keep the value with `holdfast config set`, or run `holdfast restart`."),
	"data-directory":   warning("A restart, rewind or clone of this member could fail.", "Fix the path that the text names.").causedBy("disk", "disk-space"),
	"disk": critical("This member cannot write.", "Free space, but never in pg_wal, or enlarge the disk. If the disk is fine, Postgres hangs: restart it.").causedBy("disk-space", "disk-reserve", "pages-damaged").
		orDiscard("If the disk is broken, replace it."),
	"disk-space": warning("Writes stop when the disk is full, and all members fill up together.", "Free space, but never in pg_wal, or enlarge the disk.").causedBy("disk", "disk-reserve"),
	"disk-reserve": critical("INSERT and UPDATE fail. Reads go on.", "Free space as the text says, or enlarge the disks. Writes then resume by themselves. See docs/cluster/full-disk.md.").
		global().blocks(writes),
	"pages-replaced": warning("Rows may be missing, and the kept pages may be their only copy outside the backups. If vacuum had shortened the table, or the pages were of an abandoned timeline, this is harmless.",
		"Compare the tables with a backup, then remove the directory in the text.").aboutData(),
	"pages-damaged": critical("Queries on this member may fail or miss rows. The other members probably have good copies.", "Follow the steps that `holdfast pages status` prints. On the primary, do so at once.").
		aboutData().blocks(failover),
	"extension-missing":   warning("Queries that use the extension fail on this member, also after a failover to it.", "Install the extension's package on this member."),
	"collation-version":   warning("Queries on this member can miss rows, and unique indexes can accept duplicates.", "Install the primary's C library and ICU, or reindex. See docs/cluster/upgrade.md.").causedBy("locale-missing"),
	"locale-missing":      critical("No client can connect to that database on this member.", "Install the locale on this member, as with `apt install locales-all`, and run `holdfast restart --rolling`.").blocks(writes),
	"rows-lost":           critical("Rows may be missing on every member. Backups from before the damage have them.", "Copy them back from a branch, as docs/cluster/damaged-pages.md describes. Then run `holdfast acknowledge rows-lost`.").aboutData(),
	"page-check-overdue":  warning("Damaged pages may go unnoticed.", "Run `holdfast pages check`."),
	"wraparound":          critical("Postgres refuses all writes when the IDs run out.", "End what the text names, then run VACUUM.").global().causedBy("long-transaction"),
	"read-only":           warning("The application cannot write while this member is the primary.", "Remove the setting, unless you meant to stop writes.").blocks(writes | failover).unroutes(),
	"logins-fail":         critical("No client can connect to this member.", "Install the library, or correct the setting.").blocks(writes).unroutes(),
	"preload-fails":       critical("Those clients cannot connect to this member.", "Install the library on this member, or reset the setting with ALTER DATABASE or ALTER ROLE.").blocks(writes),
	"databases-read-only": critical(writesStop, "Undo the setting with ALTER DATABASE or ALTER ROLE, unless you meant to stop writes.").global().blocks(writes),
	"connections-full": critical("Open sessions work, but applications cannot start one on this member.", "Close idle connections, pool them with `holdfast proxy --pool`, or raise the limit.").
		blocks(writes).causedBy("connections"),
	"connections": warning("New clients are refused at the limit.", "Close idle connections, or pool them with `holdfast proxy --pool`.").causedBy("connections-full"),
	// A host can be overloaded for hours, so that explains no other fault.
	"overloaded":       warning("Queries on this host are slow, and may time out.", "Stop what loads the host. If the text names sessions, pg_stat_activity has their queries."),
	"long-transaction": warning("Vacuum cannot remove dead rows, so tables grow, and migrations may wait for its locks.", "Commit it, or end it with the statement in the text."),
	"vacuum-behind": warning("The table grows and its queries slow down.", "End any long transaction, then run VACUUM on the table.").global().causedBy("long-transaction").
		endingWith("Postgres forgets its count of dead rows in a failover or a crash. If one came first, the table still needs VACUUM."),
	"shutdown-blocked": warning("This member cannot restart.", "Check the process that the text names.").causedBy(NoMajority, "disk"),
	"foreign":          warning("That Postgres admits no clients.", "Run `systemctl mask postgresql` on that host."),
	"agent-sql":        warning("The agent cannot manage this Postgres.", readText).causedBy("connections", "connections-full", "logins-fail", "disk"),
	"cert-expiry":      warning("Members or clients cannot connect once it has expired.", "Renew it. See docs/cluster/certificates.md."),
	"server-cert":      critical("Clients that verify the certificate cannot connect.", "Fix the files, and run `holdfast config reload`."),
	"hook-failed":      critical("Clients may still be sent to a former primary.", "Fix the error in the text. The agent retries."),
	"service-update":   critical("The Services may lead to a former primary.", "Restore the Kubernetes API server or the chart's Role."),
	"notify-secret":    warning("Alarms may reach nobody.", "Correct the Secret. The pods apply it within about a minute.").global(),
	"values-pending": warning("The release's mode or k is not in force.", "Fix the cause that the text names, or set the value back. The primary retries.").global().
		causedBy(NoMajority, MemberDown, StandbyDown, "service-update"),
	"secret-missing": warning("No pod can restart.", "Create the Secret again from a running pod's files, as the text says.").global(),
	"app-role":       warning("The application may be unable to log in.", readText).global().causedBy(NoMajority, NoWrites),

	// A bulk load can keep the uploads behind for a while.
	"archive-failing": warning(noRestore, "Fix the cause that the text names. If it names none, check the network, the archive's storage and its credentials.").global().blocks(restore).
		after(3*notify.Gather).causedBy(NoMajority, NoWrites, MemberDown, "stalled", "disk", "archive-unrestorable", "archive-gap"),
	"archive-gap":          critical(noRestore, "Check that the next base backup succeeds. It starts by itself.").global().blocks(restore),
	"archive-unrestorable": critical("A restore would fail.", "Check that the next base backup succeeds, and find out what deleted any missing object.").global().blocks(restore).causedBy("archive-gap"),
	"archive-diverged":     critical("The archive and the cluster have different commits, and nothing is being backed up.", "Choose a history. See docs/cluster/images.md.").global().aboutData().blocks(restore),
	"commits-lost":         critical("Some commits are only in the archive. They stay there until you give them up.", "Copy them out. See docs/cluster/images.md.").global().aboutData(),
	"archive-not-shared": warning("After a failover to this member, backups would go elsewhere or fail.", "Give every member the same storage, credentials and keys.").
		after(3*notify.Gather).causedBy(NoMajority, NoWrites, "archive-failing"),
	"archive-copy-failing": warning("The second archive is not being updated. If the text says that it has later commits, the cluster has lost them, and only that archive has them.", readText).
		global().aboutData().after(3*notify.Gather).causedBy(NoMajority, NoWrites, "archive-failing"),
	"archive-command-failing": warning(noRestore, "Read postgres.log. Act before WAL fills the disk.").global().causedBy("disk"),
	"backup-failed": warning("Earlier backups still restore, but that takes longer each day.", "Fix the error in the text. The agent retries.").global().
		after(3*notify.Gather).causedBy(NoMajority, NoWrites, "archive-failing", "disk", "pages-damaged"),
	"restore-differs":      warning("Part of the old cluster's configuration is not in force.", "Follow the steps in the file that the text names. Then run `holdfast acknowledge restore-differs`.").global(),
	"backup-incomplete":    warning("A restore would lack the linked files.", "Replace the link with a copy, and run `holdfast backup create`.").global(),
	"backup-verify-failed": critical("The newest backup may not restore.", "Run `holdfast backup verify`.").global().causedBy("archive-failing", "archive-unrestorable", "disk"),

	"import-failing":   warning("The source is unchanged, but the copy is not up to date.", "Run `holdfast import status`.").global().aboutData(),
	"import-holds-wal": warning("The source's disk may fill up.", "Watch the source's disk, or abort the import.").global().causedBy("import-failing"),
	"slot-lost":        warning(resync, "Resynchronize the consumer."),
	"slot-missing":     warning(resync, "Recreate the slot, and resynchronize its consumer.").global(),
	"slot-stale":       warning("The slot retains WAL on this member.", "Drop it on that member."),
	"slot-unsynced":    warning("A failover to this standby would lose the slot.", "Check that the slot's consumer runs, and read postgres.log.").causedBy(StandbyDown),
	"slot-holds-wal":   warning("The retained WAL fills the disk.", "Check the slot's consumer, or drop the slot.").causedBy("archive-failing"),
}
