package alarm

import "time"

// Host has the alarms about Postgres and its host.
var Host Group

var (
	StartFailed = Host.define("start-failed", Warning, Definition{
		Cause:    "Postgres does not start, or exits during replay.",
		Meaning:  oneCopyLess,
		Action:   "Fix the error in the text. If you edit node.yaml, run `holdfast config reload`. The agent retries.",
		Single:   Advice{Severity: Critical, Meaning: "The database is down until Postgres starts."},
		CausedBy: []Kind{"disk", "config-invalid", "data-directory"}})
	ConfigInvalid = Host.define("config-invalid", Warning, Definition{
		Cause:    "Postgres [would not start](../reference/postgres-settings.md#validation) with its configuration on this host, it was uninstalled, or node.yaml has an error.",
		Meaning:  "Postgres or its agent would not come back from a restart.",
		Action:   "Fix what the text names before the next restart or reboot.",
		CausedBy: []Kind{"disk", "data-directory"}})
	ReloadRejected = Host.define("reload-rejected", Warning, Definition{
		Cause:   "Postgres rejected a reload.",
		Meaning: "Changed settings or client rules are not in force.",
		Action:  "Look at the error column of pg_file_settings and pg_hba_file_rules.",
		Core:    true, CausedBy: []Kind{"config-invalid"}})
	// An upgrade by hand installs the packages on every host before it restarts any.
	ServerReplaced = Host.define("server-replaced", Warning, Definition{
		Cause:   "PostgreSQL's program was replaced under the running server, as by `apt upgrade`. Functions and triggers can fail in new sessions.",
		Meaning: "Functions and triggers can fail in new sessions, and the new release's fixes are not in force.",
		Action:  "Run `holdfast restart --rolling`.",
		Delay:   15 * time.Minute, CausedBy: []Kind{"patch-failed"}})
	PatchFailed = Host.define("patch-failed", Warning, Definition{
		Cause:    "A [minor release](upgrade.md#minor-releases-of-postgresql) of PostgreSQL did not install on this member, Postgres did not come back, or an extension does not load. It ends once the member runs the release and loads every extension.",
		Meaning:  "No other member gets the release, and its fixes are not in force there.",
		Action:   "Fix the cause that the text names. A standby tries again in the next window. To go on at once, run `holdfast cluster deploy --upgrade`.",
		Single:   Advice{Meaning: "The release's fixes may not be in force.", Action: "Fix the cause that the text names, and run `holdfast cluster deploy --upgrade`."},
		CausedBy: []Kind{"start-failed"}})
	LimitsInherited = Host.define("limits-inherited", Warning, Definition{
		Cause:   "The primary runs with a previous primary's higher `max_connections` or similar limit, which its next restart would lower.",
		Meaning: "The next restart lowers a limit.",
		Action:  "Keep the value with `holdfast config set`, or run `holdfast restart`."})
	DataDirectory = Host.define("data-directory", Warning, Definition{
		Cause:    "Postgres cannot read or write a file, a tablespace is missing, a clone would lack a linked or included file, or a disk is short of space or inodes.",
		Meaning:  "A restart, rewind or clone of this member could fail.",
		Action:   "Fix the path that the text names.",
		More:     "One unreadable file fails every rewind of this node and every clone from it.",
		Single:   Advice{Meaning: "A restart could fail."},
		CausedBy: []Kind{"disk", "disk-space"}})
	ExtensionMissing = Host.define("extension-missing", Warning, Definition{
		Cause:            "A database uses an extension or text search dictionary whose files are missing, damaged or too old on this member. A standby with this alarm is not ready for a failover.",
		Meaning:          "Queries that use the extension fail on this member, also after a failover to it.",
		Action:           "Install the extension's package on this member.",
		More:             "See [Add an extension](databases.md#add-an-extension). The alarm ends within about 20 seconds. If nothing uses the extension, drop it.",
		Single:           Advice{Meaning: "Queries that use the extension fail.", Action: "Install the extension's package."},
		HindersOnStandby: true})
	CollationVersion = Host.define("collation-version", Warning, Definition{
		Cause:            "This member sorts text with another version of the C library or ICU than the primary, or than the one that built the indexes. Queries here can miss rows.",
		Meaning:          "Queries on this member can miss rows, and unique indexes can accept duplicates.",
		Action:           "Install the primary's C library and ICU, or reindex. See docs/cluster/upgrade.md.",
		Single:           Advice{Action: "Install the former C library and ICU, or reindex. See docs/cluster/upgrade.md."},
		HindersOnStandby: true, CausedBy: []Kind{"locale-missing"}})
	Disk = Host.define("disk", Critical, Definition{
		Cause:   "The disk is full or unresponsive, Postgres hangs, or a damaged page prevents logins.",
		Meaning: "This member cannot write.",
		Action:  "Free space, but never in pg_wal, or enlarge the disk. If the disk is fine, Postgres hangs: restart it.",
		More:    "Before that, run `holdfast pages status`. Look for `slot-holds-wal` and `archive-command-failing`.",
		Discard: "If the disk is broken, replace it.",
		Single:  Advice{Meaning: writesStop},
		Core:    true, CausedBy: []Kind{"disk-space", "disk-reserve", "pages-damaged"}})
	DiskReserve = Host.define("disk-reserve", Critical, Definition{
		Cause:   "Only a disk's reserve is left, so `INSERT` and `UPDATE` fail with \"the database's disk is nearly full\".",
		Meaning: "INSERT and UPDATE fail. Reads go on.",
		Action:  "Free space as the text says, or enlarge the disks. Writes then resume by themselves. See docs/cluster/full-disk.md.",
		Blocks:  Writes, Global: true})
	DiskSpace = Host.define("disk-space", Warning, Definition{
		Cause:    "A disk is [filling up](monitoring.md#disk-space), or has used 95% of its inodes.",
		Meaning:  "Writes stop when the disk is full, and all members fill up together.",
		Action:   "Free space, but never in pg_wal, or enlarge the disk.",
		Single:   Advice{Meaning: "Writes stop when the disk is full."},
		CausedBy: []Kind{"disk", "disk-reserve"}})
	PagesReplaced = Host.define("pages-replaced", Warning, Definition{
		Cause:     "A [rebuild](../reference/cluster.md#rebuilds) replaced pages of this member with zeros, and kept copies. Its source may have lost those pages.",
		Meaning:   "Rows may be missing, and the kept pages may be their only copy outside the backups. If vacuum had shortened the table, or the pages were of an abandoned timeline, this is harmless.",
		Action:    "Compare the tables with a backup, then remove the directory in the text.",
		AboutData: true})
	PagesDamaged = Host.define("pages-damaged", Critical, Definition{
		Cause:   "This member has a [damaged page](damaged-pages.md) in the named relation.",
		Meaning: "Queries on this member may fail or miss rows. The other members probably have good copies.",
		Action:  "Follow the steps that `holdfast pages status` prints. On the primary, do so at once.",
		Single:  Advice{Meaning: "Queries may fail or miss rows. Only a backup from before the damage has good copies.", Action: "Follow the steps that `holdfast pages status` prints, at once."},
		Blocks:  Failover, HindersOnStandby: true, AboutData: true})
	RowsLost = Host.define("rows-lost", Critical, Definition{
		Cause:     "The primary reused a damaged page, which replaced the good copies on all members.",
		Meaning:   "Rows may be missing on every member. Backups from before the damage have them.",
		Action:    "Copy them back from a branch, as docs/cluster/damaged-pages.md describes. Then run `holdfast acknowledge rows-lost`.",
		More:      "For an index, `REINDEX` is enough.",
		Single:    Advice{Meaning: "Rows may be missing. Backups from before the damage have them."},
		AboutData: true, Acknowledged: true})
	PageCheckOverdue = Host.define("page-check-overdue", Warning, Definition{
		Cause:   "No page check has finished within twice `page_check.every`.",
		Meaning: "Damaged pages may go unnoticed.",
		Action:  "Run `holdfast pages check`.",
		More:    "Fix any error in the text, or raise `page_check.rate`."})
	Wraparound = Host.define("wraparound", Critical, Definition{
		Cause:   "Transaction or multixact IDs are running out.",
		Meaning: "Postgres refuses all writes when the IDs run out.",
		Action:  "End what the text names, then run VACUUM.",
		More:    "See [the steps](#transaction-id-wraparound).",
		Global:  true, CausedBy: []Kind{"long-transaction"}})
	ReadOnly = Host.define("read-only", Warning, Definition{
		Cause:   "This member's configuration sets `default_transaction_read_only`.",
		Meaning: "The application cannot write while this member is the primary.",
		Action:  "Remove the setting, unless you meant to stop writes.",
		Single:  Advice{Meaning: writesStop},
		Blocks:  Writes | Failover, Unroutes: true})
	LoginsFail = Host.define("logins-fail", Critical, Definition{
		Cause:   "A library that every session preloads does not load, so no client can log in here.",
		Meaning: "No client can connect to this member.",
		Action:  "Install the library, or correct the setting.",
		Blocks:  Writes, Unroutes: true, HindersOnStandby: true})
	LocaleMissing = Host.define("locale-missing", Critical, Definition{
		Cause:   "This host lacks a database's locale, so nobody can log in to it here. A standby with this alarm is not ready for a failover.",
		Meaning: "No client can connect to that database on this member.",
		Action:  "Install the locale on this member, as with `apt install locales-all`, and run `holdfast restart --rolling`.",
		Blocks:  Writes, HindersOnStandby: true})
	PreloadFails = Host.define("preload-fails", Critical, Definition{
		Cause:   "A library that a database or role preloads does not load, so its clients cannot log in here. A standby with this alarm is not ready for a failover.",
		Meaning: "Those clients cannot connect to this member.",
		Action:  "Install the library on this member, or reset the setting with ALTER DATABASE or ALTER ROLE.",
		Blocks:  Writes, HindersOnStandby: true})
	DatabasesReadOnly = Host.define("databases-read-only", Critical, Definition{
		Cause:   "`ALTER DATABASE` or `ALTER ROLE` has made every application database read-only or closed. A database without tables does not count.",
		Meaning: writesStop,
		Action:  "Undo the setting with ALTER DATABASE or ALTER ROLE, unless you meant to stop writes.",
		Blocks:  Writes, Global: true})
	ConnectionsFull = Host.define("connections-full", Critical, Definition{
		Cause:   "`max_connections` is reached, or every role that may write is at a `CONNECTION LIMIT`.",
		Meaning: "Open sessions work, but applications cannot start one on this member.",
		Action:  "Close idle connections, pool them with `holdfast proxy --pool`, or raise the limit.",
		Blocks:  Writes, HindersOnStandby: true, CausedBy: []Kind{"connections"}})
	Connections = Host.define("connections", Warning, Definition{
		Cause:    "90% of `max_connections`, or of a `CONNECTION LIMIT` of 5 or more, are in use. The alarm ends below 80%.",
		Meaning:  "New clients are refused at the limit.",
		Action:   "Close idle connections, or pool them with `holdfast proxy --pool`.",
		CausedBy: []Kind{"connections-full"}})
	// A host can be overloaded for hours, so that explains no other fault.
	Overloaded = Host.define("overloaded", Warning, Definition{
		Cause:   "Far more queries run than the host has CPUs, or the load has caused a failover.",
		Meaning: "Queries on this host are slow, and may time out.",
		Action:  "Stop what loads the host. If the text names sessions, pg_stat_activity has their queries.",
		More:    "See [Heavy load](failover.md#heavy-load)."})
	LongTransaction = Host.define("long-transaction", Warning, Definition{
		Cause:   "A transaction has been open or prepared for 2 hours.",
		Meaning: "Vacuum cannot remove dead rows, so tables grow, and migrations may wait for its locks.",
		Action:  "Commit it, or end it with the statement in the text.",
		More:    "`holdfast config set holdfast.long_transaction=8h` changes the limit, and `off` removes it."})
	VacuumBehind = Host.define("vacuum-behind", Warning, Definition{
		Cause:   "A table has had over 100,000 dead rows, and three times its autovacuum threshold, for an hour. If autovacuum is off for it, the alarm comes at once.",
		Meaning: "The table grows and its queries slow down.",
		Action:  "End any long transaction, then run VACUUM on the table.",
		Caveat:  "Postgres forgets its count of dead rows in a failover or a crash. If one came first, the table still needs VACUUM.",
		Global:  true, CausedBy: []Kind{"long-transaction"}})
	ShutdownBlocked = Host.define("shutdown-blocked", Warning, Definition{
		Cause:   "Postgres cannot finish shutting down.",
		Meaning: "This member cannot restart.",
		Action:  "Check the process that the text names.",
		Core:    true, CausedBy: []Kind{"no-majority", "disk"}})
	Foreign = Host.define("foreign", Warning, Definition{
		Cause:   "Something else started Postgres. The agent restarts it.",
		Meaning: "That Postgres admits no clients.",
		Action:  "Run `systemctl mask postgresql` on that host.",
		Core:    true})
	AgentSQL = Host.define("agent-sql", Warning, Definition{
		Cause:            "The agent cannot log in, or cannot repair its [roles or database](settings.md#roles-and-the-postgres-database).",
		Meaning:          "The agent cannot manage this Postgres.",
		Action:           readText,
		HindersOnStandby: true, CausedBy: []Kind{"connections", "connections-full", "logins-fail", "disk"}})
	CertExpiry = Host.define("cert-expiry", Warning, Definition{
		Cause:   "A certificate expires soon or has expired.",
		Meaning: "Members or clients cannot connect once it has expired.",
		Action:  "Renew it. See docs/cluster/certificates.md.",
		Single:  Advice{Meaning: "Clients cannot connect once it has expired."}})
	ServerCert = Host.define("server-cert", Critical, Definition{
		Cause:   "The certificate in `postgres.tls` is not in use.",
		Meaning: "Clients that verify the certificate cannot connect.",
		Action:  "Fix the files, and run `holdfast config reload`."})
	HookFailed = Host.define("hook-failed", Critical, Definition{
		Cause:   "The [role-change hook](without-proxy.md#role-change-hook) failed or timed out.",
		Meaning: "Clients may still be sent to a former primary.",
		Action:  "Fix the error in the text. The agent retries.",
		Single:  Advice{Meaning: "Clients may not find the database."}})
	NotifyFailing = Host.define("notify-failing", Warning, Definition{
		Cause:   "This member cannot deliver [notifications](../notifications.md#when-a-delivery-fails).",
		Meaning: "You may miss alarms.",
		Action:  "Fix the receiver or the notify section, then run `holdfast notify test`.",
		AtOnce:  true, EachHost: true})
	ServiceUpdate = Host.define("service-update", Critical, Definition{
		Cause:   "On [Kubernetes](../kubernetes.md), the primary cannot check or update its Services. They may lead to a former primary.",
		Meaning: "The Services may lead to a former primary.",
		Action:  "Restore the Kubernetes API server or the chart's Role.",
		Single:  Advice{Meaning: "The Services may not lead to the database."}})
	NotifySecret = Host.define("notify-secret", Warning, Definition{
		Cause:   "On Kubernetes, the Secret in `notify.existingSecret` is missing or invalid. A running pod keeps its previous settings, and a new one tells nobody.",
		Meaning: "Alarms may reach nobody.",
		Action:  "Correct the Secret. The pods apply it within about a minute.",
		More:    "See [Notifications](../kubernetes.md#notifications).",
		Global:  true})
	ValuesPending = Host.define("values-pending", Warning, Definition{
		Cause:   "On Kubernetes, the primary has been unable to apply a changed `mode` or `k` for two minutes, usually for lack of synchronous standbys.",
		Meaning: "The release's mode or k is not in force.",
		Action:  "Fix the cause that the text names, or set the value back. The primary retries.",
		Global:  true, CausedBy: []Kind{"no-majority", "member-down", "standby-down", "service-update"}})
	SecretMissing = Host.define("secret-missing", Warning, Definition{
		Cause:   "On Kubernetes, a Secret with the CA, the password or a token is deleted. No pod can restart.",
		Meaning: "No pod can restart.",
		Action:  "Create the Secret again from a running pod's files, as the text says.",
		Global:  true})
	AppRole = Host.define("app-role", Warning, Definition{
		Cause:   "On Kubernetes, the application's role or database cannot be set up, or the [initial SQL](../reference/chart.md#initial-sql) has failed.",
		Meaning: "The application may be unable to log in.",
		Action:  readText,
		Global:  true, CausedBy: []Kind{"no-majority", "no-writes"}})
)
