// Package mutation names the deliberate bugs that the oracles of e2e/history and of the SQLite
// simulator must detect. A build has them only with the tag "mutations", and the variable Env then chooses one. Otherwise the
// compiler removes their branches. The bugs of the Postgres simulator are in package cluster.
package mutation

// Env names the environment variable that holds the active Mutation.
const Env = "HOLDFAST_MUTATION"

// Mutation is a deliberate bug.
type Mutation string

// The mutations.
const (
	PoolCommitsAsynchronously Mutation = "pool-commits-asynchronously"
	RestoreStopsAtBackup      Mutation = "restore-stops-at-backup"
	PlannedWorkWarns          Mutation = "planned-work-warns"
	ProxyDropsClients         Mutation = "proxy-drops-clients"
	MessagesAreSentTwice      Mutation = "messages-are-sent-twice"
	ArchiveOutageNeverEnds    Mutation = "archive-outage-never-ends"
	ProxyLeaksDescriptors     Mutation = "proxy-leaks-descriptors"
	RequiredModeDegrades      Mutation = "required-mode-degrades"
	StandbyUnderstatesWAL     Mutation = "standby-understates-wal"
	ColdStartReportsLoss      Mutation = "cold-start-reports-loss"
	DamageNeedsReinit         Mutation = "damage-needs-reinit"
	RestorePassesLostTarget   Mutation = "restore-passes-lost-target"
)

// The mutations of SQLite's failover.
const (
	AnyStandbyTakesOver          Mutation = "any-standby-takes-over"
	StandbyRecordsShareAKey      Mutation = "standby-records-share-a-key"
	StandbyConfirmsAfterItsClaim Mutation = "standby-confirms-after-its-claim"
	RebootedPrimaryLeads         Mutation = "rebooted-primary-leads"
	StandbyIsGivenUpUnflushed    Mutation = "standby-is-given-up-unflushed"
	RetiredLogIsResumed          Mutation = "retired-log-is-resumed"
	StandbyIsGivenUpUnlisted     Mutation = "standby-is-given-up-unlisted"
	PromoteIgnoresTheLease       Mutation = "promote-ignores-the-lease"
	LoneHostAcceptsAStandby      Mutation = "lone-host-accepts-a-standby"
	UnverifiedLogIsApplied       Mutation = "unverified-log-is-applied"
)

// The mutations of SQLite's commit gate. Each must cost readiness, and no data.
const (
	GateTrustsOldHeader   Mutation = "gate-trusts-old-header"
	NobodyChecksOldHeader Mutation = "nobody-checks-old-header" // the same, and the standby verifies no checksum
	GateMissesCommits     Mutation = "gate-misses-commits"
)

// The mutations of base backups, which the property test of package archive must detect.
const (
	IncrementTrustsWALForMaps    Mutation = "increment-trusts-wal-for-maps"
	IncrementIgnoresChecksums    Mutation = "increment-ignores-pg-checksums"
	IncrementIgnoresNewFiles     Mutation = "increment-ignores-new-files"
	IncrementIgnoresDatabases    Mutation = "increment-ignores-databases"
	IncrementIgnoresTruncation   Mutation = "increment-ignores-truncation"
	IncrementIgnoresExtension    Mutation = "increment-ignores-extension"
	IncrementIgnoresUnknownWAL   Mutation = "increment-ignores-unknown-wal"
	IncrementIgnoresGaps         Mutation = "increment-ignores-gaps"
	IncrementIgnoresHistory      Mutation = "increment-ignores-history"
	IncrementIgnoresOrder        Mutation = "increment-ignores-order"
	IncrementIgnoresRepairs      Mutation = "increment-ignores-repairs"
	IncrementStartsAtParentsEnd  Mutation = "increment-starts-at-parents-end"
	IncrementReadsOneBlock       Mutation = "increment-reads-one-block-of-a-record"
	BackupCopiesUnloggedTables   Mutation = "backup-copies-unlogged-tables"
	BackupCopiesControlFileFirst Mutation = "backup-copies-control-file-first"
	BackupExcusesEveryBadPage    Mutation = "backup-excuses-every-bad-page"
)

// Active reports whether this build has the bug.
func (m Mutation) Active() bool { return chosen == string(m) }
