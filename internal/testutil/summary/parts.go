package main

// dataGuards must pass in `make test`: one end-to-end test of each operation that can lose data.
var dataGuards = []guard{
	{"failover", in("e2e/node", "PrimaryLosesPower")},
	{"recovery", in("e2e/lifecycle", "NoRecoveryBesideALivePrimary OldRecoveryIsRolledBack")},
	{"restore", append(in("e2e/history", "FixedHistory"), in("archive", "IncrementalBackups ChainEqualsABaseBackup")...)},
	{"rollback", in("e2e/backup", "RollbackAndUndo RollbackCarriesLoginsAndSequences")},
	{"undo and restore of one database", in("e2e/undo", "UndoAndRestore")},
	{"catch-up from the archive", in("e2e/backup", "CatchUpFromArchive ForcedFailoverReplaysTheArchive")},
	{"repair in place", append(in("node/instance/rebuild", "Repair"), in("archive", "IncrementalBackups/delta")...)},
	{"import under load", in("e2e/importdb", "Import ApplicationSeesNoChange")},
	{"major upgrade", in("e2e/upgrade", "UpgradeThenFailOverAndRestore PrimaryLost/installing")},
	{"pooled switchover under load", in("e2e/proxy", "Proxy/switchover")},
	{"pooled clients keep their backends", in("e2e/proxy", "Proxy/own_backends")},
	{"pooled clients share no session state", in("e2e/proxy", "Proxy/pool/isolation Proxy/pool/equals_direct")},
	{"SQLite failover", in("e2e/sqlite", `AutomaticFailover/partition SecondFailure DirectoryFailsOverTogether ForeignWritersLoseNothing
		KilledPrimaryLosesNothing/NORMAL/file ExecLosesNothing/power_cut`)},
	{"simulator mutations", in("cluster/sim", "MutationSample")},
}

// parts has the long tests of `make test-all`. The others run in `make soak`.
var parts = map[string]part{
	// The programs that these tests start run under the detector too. The soak runs whole parts under it.
	"race": {parallel: 1, guards: []guard{
		{"the agent", append(in("e2e/node", "PrimaryLosesPower"), in("e2e/backup", "RollbackAndUndo")...)},
		{"the proxy", in("e2e/proxy", "Proxy")},
		{"backups", in("archive", "IncrementalBackups/delta Shipping")},
	}, alone: []guard{
		// Their buckets pass through the test's own process, which other agents would stall for longer than a lease.
		{"SQLite", in("e2e/sqlite", "AutomaticFailover/partition DirectoryFailsOverTogether")},
	}},

	"tours": {parallel: 2, guards: []guard{
		{"every operation and fault of a cluster", in("e2e/history", "Tours")},
		{"the oracles' negative controls", in("e2e/history", "OraclesCatchMutations")},
	}},

	"cluster": {parallel: 1, perCPU: 1, guards: []guard{
		{"health", in("e2e/dba", "FrozenSingleNode MissingExtension Wraparound ReplayBacklog")},
		{"a DBA's changes", in("e2e/dba", "UserSettings FailoverSlots")},
		{"databases and roles", in("e2e/ops", "DatabasesAndRoles")},
		{"their SQL on other majors", in("postgres/apps", "AppsOnOtherMajors")},
		{"containers", in("e2e/dba", "InvisiblePostgres")},
		{"settings", in("e2e/ops", "EditedRules")},
		{"maintenance", in("e2e/ops", "MoveToAnotherHost MaintenanceWithWitness RollingMinorUpgrade RenewalServerCertificateAndHook")},
		{"startup checks", in("e2e", "NodeRefuses")},
		{"older directories", in("e2e/ops", "LateMount")},
		{"zones", in("e2e/ops", "LossOfThePrimarysZone")},
		{"HAProxy", in("e2e/ops", "HAProxyThroughFailover")},
		{"the pool", in("e2e/proxy", `PoolBudget PoolFindsStateInTheCatalog PooledLoginsEqualDirect DrainsKeepTheirPromise FullPoolAdmitsTenantsTogether
			CancelledCommitIsNoSuccess PooledBegin`)},
		{"the proxy", in("e2e/proxy", "HealthBeforeAClientFails ReadPort Applications")},
		{"power cuts", in("e2e/node", "StartedByHand Survivor Leave")},
		{"one writable cluster", in("e2e/lifecycle", "BlankFounderYields TwoRecoveriesMeet")},
		{"notifications and the dashboard", in("e2e/notify", "FailoverIsToldAndShown UndoIsTold")},
		{"the status page in a browser", in("node/statuspage", "PageKeepsSelectionAndFocus SnapshotZooms")},
		{"the history", append(in("e2e/notify", "LastNightIsExplained ChangesLeadToTheRollback"), in("postgres/changes", "AccidentsOnEveryMajor/13 AccidentsOnEveryMajor/19")...)},
		{"indexes", append(in("e2e/ops", "IndexesOfACluster"), in("measure/indexes", `Missing AdviceDoesNoHarm IndexesOfOtherMajors/13
			IndexesOfOtherMajors/18`)...)},
		{"Raft", in("e2e/register", "FrozenLeader NothingConfirmedIsLost")},
		{"standbys that admit no session", in("node/instance/standby", "ShutIn")},
		{"drivers", in("postgres/dsn", "Retry")},
	}, alone: []guard{
		{"idle agents", in("e2e/node", "AtRest")},
		{"firewalls", in("e2e/node", "OneWayAgentPort")},
		{"overload", in("e2e/node", "ShortStorm")},
	}},

	"backup": {parallel: 1, perCPU: 1, guards: []guard{
		{"the archive's promise", in("e2e/backup", "ArchiveAddedToRunningCluster WALThatWaitsForTheQuorum PlannedStop")},
		{"verification", in("e2e/backup", "NextAgentRemovesAnInterruptedVerification")},
		{"rollback", in("e2e/backup", "RollbackReopensTheOldState RollbackKeepsDisks")},
		{"undo", in("e2e/undo", "UndoCases UndoProperty UndoSeries DatabaseRestore")},
		{"transactions that are open at a rollback's target", in("e2e/backup", "RollbackListsPreparedTransactions")},
		{"disaster recovery", in("e2e/backup", "SeedAndDisasterRecovery RecoveredClusterKeepsItsConfiguration ScheduleRetentionAndCopy")},
		{"replay of the archive", in("e2e/backup", "ReplayOfALaterTimeline ForcedFailoverTellsWhatItLost")},
		{"full disks", in("e2e/backup", "PooledSessionsFollowTheRefusal RunawayStatementsEndBeforeTheDiskIsFull")},
		{"the default mode", in("e2e/backup", "DefaultModeWithOneHostDown")},
		{"disk images", in("e2e/backup", "CommitsInDoubt")},
		{"damaged pages", in("e2e/backup", "DamagedPages")},
		{"pgBackRest", in("e2e/backup", "PgBackRest")},
		{"restore targets", in("archive", "Restore TablespacesAndBranch BranchDropsUserMappings IncrementalBackups EncryptedArchiveOnS3")},
		{"a staging branch", in("archive", "StagingBranch")},
		{"the archive through failovers and upgrades", in("archive", "FailoverDuringASegmentSwitch CommandsFollowAMajorUpgrade")},
		{"an aged archive", in("archive", "RoutineListingsSkipDeletedKeys")},
		{"the oldest and the newest PostgreSQL", append(in("archive", "EveryMajorVersion/13 EveryMajorVersion/19"), in("postgres/wal", "ControlOfEveryMajor")...)},
		{"increments from the WAL", in("archive", "ChainEqualsABaseBackup ChainEqualsABaseBackupOfEveryMajor/13 ChainEqualsABaseBackupOfEveryMajor/19 BackupTraps BackupTrapsCatchMutations")},
		{"databases that move during a backup", in("archive", "DatabaseIsCopiedDuringABackup")},
		{"archives of releases", in("archive", "ReleasedArchiveRestoresAndContinues ReleasedChainRestoresAndContinues")},
		{"one history in an archive", in("archive", "RolledBackPrimaryIsRefused CorruptionInTheSource")},
		{"other tools", in("archive", "BarmanRestoresOurArchive WeRestoreBarmansArchive RestoreWithoutHoldfast")},
		{"real object stores", append(in("infra/bucket", "Garage Ceph"), in("archive", "VersionedBucket")...)},
		{"rewind and repair", in("node/instance/rebuild", "RepairCases")},
	}},

	"upgrade": {parallel: 1, perCPU: 1, guards: []guard{
		{"import", in("e2e/importdb", "Offline RefusedCutovers Abort MoveOut")},
		{"an import's credentials", in("e2e/importdb", "CredentialsStayOutOfTheWAL ImportWithPlainCredentialsResumes")},
		{"major upgrade", in("e2e/upgrade", "LinkFromEveryVersion/13 RollbackWhileTheKeeperLinks/standby-extracting KeepsOrNames")},
		{"PostgreSQL 19", append(in("e2e/upgrade", "UpgradeTo19"), in("e2e/importdb", "ImportInto19")...)},
		{"upgrade from each release", in("e2e/compat", "RollingUpgrade StoppedUpgrade/4d807f9 StoppedUpgrade/9807386d ArchiveAcrossAnUpgrade/3182f497 RollbackAcrossAnUpgrade ProxiesAcrossAnUpgrade")},
		{"page checks across an upgrade", in("e2e/compat", "PageCheckWithReleasedAgents")},
		{"indexes across an upgrade", in("e2e/compat", "IndexesBesideAReleasedAgent")},
	}},

	"sqlite": {parallel: 2, perCPU: 2, guards: []guard{
		{"histories", in("e2e/sqlite", "Histories/seed-1 HistoriesOfReplicateAndFollow/seed-1 ForeignWritersLoseCommitsWithoutTheSeal")},
		{"failover", in("e2e/sqlite", `AutomaticFailover/power_cut EveryHostLosesPower PrimaryAndStandbyRideOutABucketOutage CaseLitestream224OldPrimaryReturns
			SimultaneousPromotions PlannedHandoverToAStandbyThatStalls EveryDescendantEnds`)},
		{"the commit gate", in("e2e/sqlite", `KilledPrimaryLosesNothing/FULL/directory KilledPrimaryLosesCommitsWithoutTheGate NewDatabaseSurvivesItsPrimary
			UnprivilegedUserLosesNothing ExecRunsOnlyOnThePrimary`)},
		{"the SQLite drivers that users bring", in("e2e/sqlite", "DriversLoseNoCommit")},
		{"readiness rests on proof", in("e2e/sqlite", `PlantedBugsOfTheGateAreCaught ApplicationThatBypassesTheGateIsNotReady CronJobKeepsReadinessAndIsNotCalledSafe
			UncoveredDatabaseEndsReadiness`)},
		{"commits of SQLite before 3.50.2 that lack checksums", in("e2e/sqlite", "CommitWithoutChecksumsReachesTheBucket")},
		{"a living primary stays", in("e2e/sqlite", `PrimaryCutOffFromTheBucketStays PrimaryWhoseUploadsFailStaysUntilItDies/file ApplicationRestartsInPlaceWithoutTheBucket
			ApplicationThatKeepsFailingMoves`)},
		{"who may take over", in("e2e/sqlite", `StandbyThatWasGivenUpNeedsConsent/killed SpareReplacesTheStandby PrimaryThatLostItsTailWaitsForTheStandby
			StandbyFromADiskSnapshotDoesNotTakeOver EmptyDiskRestoresByItselfOnlyOnALoneHost`)},
		{"the link", in("e2e/sqlite", "StrangerOnTheLink DroppedConnectionsLoseNothing StandbyRestartsInABucketOutage CloneOfAStandbyBecomesASpare")},
		{"two versions on one host", in("e2e/sqlite", "NewVersionTakesOverOnTheSameHost StandbyAnswersOnlyTheProxysOwnCheck")},
		{"deploys", in("e2e/sqlite", `DeployBesideABatchJob DeployUploadsLittle CronJobDuringTheLastUpload FailedHandoverIsRolledBack StopThatCannotUploadFails
			PlannedHandoverAndBack Reload PrimaryIsGreenOnlyOnceTheApplicationAnswers`)},
		{"sealed copies", in("e2e/sqlite", "StopSealsUnlessNoStandbyCanTakeOver SealNeverReachesTheBucket LostLeaseSeals/directory UnsealCopiesOfAStandby")},
		{"files that users replace", in("e2e/sqlite", `RestartAfterAnOverwrite EditedCopyAfterACleanStop StaleFile CrashesKeepUnreplicatedCommits
			DirectoryOutlivesItsState/just_before_a_restart MigrationDropsUnknownTables`)},
		{"a broken WAL", in("e2e/sqlite", "CommitBesideASecondWAL CommitToAnEmptiedWAL ConnectionOutlivesItsWAL")},
		{"damage", in("e2e/sqlite", `DamageIsReportedAndRepaired/truncated_snapshot RestoreWorksAroundADamagedFile CorruptDatabaseIsNotHealthy PromoteStoppedAndDamagedStandby
			CaseLitestream1515StandbyAtGap`)},
		{"hosted buckets", in("e2e/sqlite", "StallPausesTheApplication DayOldBucket/file WritesToOneKeyAreSpaced S3Access")},
		{"encryption and cost", in("e2e/sqlite", "EncryptedFailover SteadyPair")},
		{"uploads and the application's own tools", in("e2e/sqlite", `UploadsSurviveAFailover FilesFollowTheirDirectory FailoverNamesTheFileThatItCosts
			UpgradeKeepsEveryHostsFiles ApplicationRestoresItsOwnBackup SignalsInterruptNoOpenOrRename HugeFileGoesThroughTheBucket EncryptionCoversUploads`)},
		{"a database for each customer", in("e2e/sqlite", `SignUpsAreCoveredWhateverTheirNames TenantWithoutADatabasesNameIsAdopted StuckDatabaseStopsNoOther
			RenamedTenantSurvivesItsPrimary`)},
		{"a lone host", in("e2e/sqlite", "LoneHostRestartsInABucketOutage")},
		{"confirmed commits", in("e2e/sqlite", "Sync SyncOfAReplacedPrimary")},
		{"readers", in("e2e/sqlite", "ReadersSeeWholeTransactionsInWALMode ConsoleOnAStandby DatabaseOfAnotherSQLiteVersion")},
		{"the manual's procedures", in("e2e/sqlite", "OfflineMigration RollTheDatabaseBack RestoreAcrossEpochsAndRetention Django")},
		{"monitoring", in("e2e/sqlite", "MetricsAndAlertRules Notifications")},
		{"releases and plain Litestream", in("e2e/sqlite", `UpgradeToVerifiedCommits ReleasedLease ReleasedDirectory FormatVersion1CanBeTakenOver PlainLitestream
			ReplicaOfLitestreamsDirectoryMode`)},
		{"commit logs of 1.1", in("e2e/sqlite", "ReleasedCommitLog ReleasedCommitLogOfADirectory ReleasedStoredCommitLog")},
	}, alone: []guard{
		{"disk space", in("e2e/sqlite", "VacuumNeedsTwiceTheDatabase")},
	}},

	"manual": {parallel: 1, perCPU: 1, guards: []guard{
		{"the manual", in("e2e/manual", "InstallPage BackupsPage ImportPage DisasterRecoveryPage UpgradePage MajorUpgradePage")},
		{"the quickstart and the demos", in("e2e", "Quickstart Demo")},
		{"the comparison of two disks", in("e2e", "StorageOnRealDisks")},
		{"packages", in("cmd/holdfast", "Dist")},
	}},

	"lab": {parallel: 1, perCPU: 1, guards: []guard{
		{"the lab", in("e2e", "PowerOff ShortCommit Interrupt Killed Resume TruncatedHistory SQLiteStandbySurvivesAPowerCut")},
		{"other projects' failures", in("e2e", "CaseCNPGIssue7407 CaseUbicloudIssue5526")},
		{"negative controls", in("e2e", "LiarsAreCaught")},
		{"the lab on servers", in("e2e/servers", "LabPowerCommands SQLiteOverSSH")},
		{"Hetzner", in("lab/place/hetzner", "Servers")},
		{"Patroni", in("lab/catalog", "Conformance/patroni-fast")},
		{"the report", in("lab/report", "InBrowser")},
		{"diagnose on every PostgreSQL version", in("measure/diagnose", "Majors RecorderOnEveryMajor")},
		{"the causes of incidents", append(in("measure/history", "CausesOnARealServer"), in("postgres/explain", "PlansOfOtherMajors/13 PlansOfOtherMajors/18")...)},
	}},

	"chart": {parallel: 2, guards: []guard{
		{"the chart", in("e2e/chart", "Install Upgrade PowerOff AllVolumesLost ClusterRollback InvalidValues PoolValues")},
		{"the chart's proxies", in("e2e/chart", "ProxyService")},
		{"the chart's defaults", in("e2e/chart", "RenderedDefaults")},
		{"the chart's revisions", in("e2e/chart", "RollbackKeepsMembersAndCredentials/client-side UpgradeFromTheReleasedChart/server-side")},
		{"the chart's first week", in("e2e/chart", "DriversReadTheSecret InitSQL LowerLimitAndLargerVolumes")},
	}},

	"systemd": {parallel: 1, perCPU: 1, guards: []guard{
		{"the packages and units", in("e2e/servers", "Units SQLiteUnit")},
		{"SQLite in containers", in("e2e/servers", "SQLiteWithKamalsSteps SQLiteWithCompose")},
		{"deploy", in("e2e/servers", "Deploy DeployFollowsTheCluster Remote")},
		{"the members in a deployed proxy.yaml", in("provision/deploy", "ProxyFileFollowsTheMembers")},
		{"operating from a workstation", in("e2e/servers", "OperateFromAWorkstation")},
		{"a new CA under load", in("e2e/servers", "CertRotate")},
		{"apt", in("e2e/servers", "PackageWork")},
		{"minor releases install themselves", in("e2e/servers", "ClusterPatchesItself/an_ordinary_night")},
		{"a staging branch", in("e2e/servers", "StagingSurvivesAReboot")},
		{"upgrades by deploy", in("e2e/servers", "DeployUpgrade MinorReleaseInTheDefaultMode")},
	}},
}
