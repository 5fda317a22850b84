package cluster

// Mutation is a deliberate bug that the simulator must detect. The zero value is
// the correct core. Mutations take effect only under the build tag "mutations";
// otherwise the compiler removes their branches.
type Mutation uint8

// The mutations. Test for one with machine.is, never with ==.
const (
	Correct                   Mutation = iota
	NamingDropsX                       // S := S∖{X} when X is named
	ClientsBeforeS                     // clients are allowed before S' is committed
	RemoveWithoutWait                  // a member leaves S before the rest hold what it confirmed
	RaiseWithoutWait                   // K is raised in the cluster state first
	SampleBeforeInForce                // L is read before the new SSN acts
	RowByCommit                        // the epoch row counts when its COMMIT returns
	ReloadIsInForce                    // a reload that returned is taken for an SSN in force everywhere
	CASWithoutVersion                  // the cluster state compares the epoch only
	UnknownMeansFailed                 // a write of unknown outcome is taken for one that failed
	RetryOnConflict                    // a refused write is sent again against the new version
	RestartForgetsWrites               // a restarted agent ignores writes of its previous process
	LeaderEditsS                       // the raft leader removes dead standbys from S
	WidenBeforeCommit                  // a standby enters SSN before it is in S
	LowerBeforeCommit                  // k falls in SSN before it falls in the cluster state
	HolderIgnored                      // a recruit that cannot be promoted is not a holder either
	ChoiceByReplay                     // the highest replayed LSN wins
	ChoiceByPromise                    // the epoch of the promise is taken for that of the last record
	ChoiceByControlFile                // the timeline is read from pg_control
	TimelineReused                     // the new timeline is the candidate's plus one
	StaleReport                        // late recruit reports count
	RecloneInS                         // a member is rebuilt while S names it
	IncarnationIgnored                 // S is compared by node
	DuplicateNames                     // the archiver streams under a member's name
	ReportBeforeReceiversGone          // a recruit reports while a walreceiver lives
	CredentialKept                     // a recruit relies on the reload alone
	DurableAllows                      // without its permits Postgres runs without SSN
	LocalRead                          // decisions are made on the local FSM
	VoterUnchecked                     // a voter starts without asking what its peers remember
	PermitsDurable                     // permits survive a reboot
	BumpWhileDegraded                  // an election begins although S is empty
	FollowBeforeCommit                 // a naming is acted upon before it has committed
	NoRecruit                          // a primary is named from heartbeats
	PromiseNotSynced                   // a recruit reports before its promise is on disk
	QuorumOffByOne                     // n-k recruits are enough
	PriorityFirst                      // the preferred node wins over the one with more WAL
	DegradeBeforeCommit                // SSN is emptied before S
	ReturnEarly                        // S is committed before its members caught up
	RestartAllowsClients               // a restarted primary serves at once
	NoCanary                           // returning from degraded trusts pg_stat_replication
	AmnesiacCounted                    // a member that lost confirmed WAL still counts
	InFlightForgotten                  // a write on its way is forgotten when the cluster state was lost meanwhile
	StartNotStopped                    // a recruit reports although a start is under way
	AmnesiacLeads                      // a primary that lost confirmed WAL goes on
	OwnDiskAlways                      // the primary's own disk counts though S does not name it
	ReaderInS                          // a reader enters S as any other standby does
	ForeignKept                        // a server that somebody else started is left as it is
	StopHangs                          // a stop that somebody began is left hanging
	WaitsForDiverged                   // required: a new primary waits for members of S that can never confirm
	LeavesAnyway                       // a node that leaves takes its vote along while others wait to be let in
	SelfPromotionTrusted               // a timeline that pg_promote() began is taken for the cluster's
	SelfPromotedBehind                 // a self-promoted standby is elected although another received more
	LeaderIgnoresLinks                 // a Raft leader stays although it reaches neither the primary nor enough standbys
	PrimaryIgnoresLinks                // a primary stays although no standby can connect to it
	VotesAtOnce                        // a new member votes before it has data
	ConsentNeverExpires                // an interrupted recovery resumes unchecked
	RecoveryIgnoresLife                // a recovery asks only the agents whether the cluster is alive
	LineageIgnored                     // member lists are compared across bootstraps
	KeeperBehind                       // an upgrade relies on a standby that lacks the last WAL
	AdmitsBeforeCopy                   // an upgraded primary admits clients before it has a standby
	RollbackUnfenced                   // a rollback promotes a keeper that may be installing a clone
	ResultOutlivesPhase                // an upgrade elects the directory that an earlier one converted
	ReleaseBeforeStop                  // an agent records another release while Postgres runs
	LogBeforeRevocation                // a recovery runs its new voter while the others are members
	FormerLogNotKept                   // a recovery overwrites the Raft log
	FormerLogDiscardedEarly            // the former Raft log goes before the recovery is final
	RollbackAlwaysRemovesLog           // a rollback removes the Raft log although it is the former one
	RollbackEndsEarly                  // a rollback is over before the member list is restored
	YieldNotSaved                      // setting data aside does not resume after a crash
	MovesRunningData                   // a data directory is set aside before Postgres has stopped
	MembersMovedAside                  // the winner's member list is set aside with the loser's files
	YieldEndsEarly                     // setting data aside is over before the winner's lineage is saved
	DamagedPromoted                    // an election ignores damaged pages
	RebuildFromUnchecked               // a damaged standby is rebuilt from a member that was not checked since
	LinksUnwritten                     // a standby links its files in an upgrade, whatever its pg_control says
	LinksDamaged                       // a standby links its files although some are known to be damaged
	SlowIsDead                         // a silent or late host gets no more time for its other signs of life
	RepeatsVainFailover                // an overloaded primary is replaced although that did not help the last time
	DeletesLastCopy                    // a clone deletes the data directory to make space, although no other standby has the data
	RepairsLastCopy                    // a repair works on the data directory itself, although no other standby has the data
	SwapsUnrecorded                    // a new data directory is swapped in before its incarnation is saved
	RewindUnmarked                     // pg_rewind writes to a data directory that is not marked as unusable
	RequiredUnblocked                  // required: commits do not wait while S is empty
	RequiredGoesShort                  // required: k is lowered when standbys are missing, as in mode preferred
	RefusedForceStays                  // a forced failover that was refused goes ahead later
	ForceOutlivesChange                // a confirmed failover begins although the cluster state has changed since
	RecoveryIgnoresLostWAL             // a recovery goes on although the survivor has less WAL than was shown
	WaitsForWiped                      // an election waits for a wiped member of S, although the rest are a quorum
	GivesUpUnarchived                  // a rollback elects its copies before the archive has the old state
	ElectsUnconfirmedCopy              // a rollback relies on a report of a copy from before it began
	DiscardsOfferedCopy                // a member reports its restored copy while it decides to discard it
	RollbackConsentStays               // a confirmation still counts after writes have reopened
	RollbackUnmarked                   // the history does not record that a rollback gave commits up
	ElectsGivenUp                      // a member with the history from before a rollback can be promoted
	ForceSkipsArchive                  // a forced failover does not replay the archive
	ForceIgnoresUnreadArchive          // a forced failover needs no separate consent when the archive cannot be read
	RecoverySkipsArchive               // a recovery does not replay the archive
	ReplaysGivenUp                     // the replay of the archive goes past a fork of the cluster's history
	IncompatiblePromoted               // an election ignores that a standby sorts differently or lacks an extension
	RaisesModeUnspared                 // a mode that nobody chose becomes required although no host can be spared
	SwitchesToUnchecked                // a damaged primary switches over to a standby that was not checked since
	SwitchesForDamageAgain             // the successor of a damaged primary switches over by itself too
	CarriesWhileOpen                   // a rollback reads the logins and sequences while clients still write
	ElectsWithoutCarried               // a rollback elects a copy whose member has not stored those values
	AdmitsBeforeReplay                 // a standby admits readers before it has replayed those values
	MutationEnd
)

// Is reports whether m is x, in a build with mutations.
func (m Mutation) Is(x Mutation) bool { return MutationsEnabled && m == x }
