package change

import (
	"fmt"
	"slices"

	"github.com/holdfast-db/holdfast/internal/cluster"
)

// Step is one action on a host. This file orders the steps of each operation. The agent and the
// simulator only execute them: one at a time, each durable before the next, up to the first error.
// A host may crash between any two.
type Step string

// Steps of several operations.
const (
	StopPostgres Step = "stop-postgres"
	Restart      Step = "restart" // the agent, within its operating system process
)

// Steps of a recovery and of its rollback.
const (
	DiscardFormerLog Step = "discard-former-log"
	SaveRecovery     Step = "save-recovery" // with the member list that a rollback restores
	UnlinkCredential Step = "unlink-credential"
	ReplayArchive    Step = "replay-archive" // a failure is no error: CheckConsent judges the result
	InspectWAL       Step = "inspect-wal"    // and derive the Recovered state from its end
	CheckConsent     Step = "check-consent"  // survey the cluster again; see Consent.Check
	MoveLog          Step = "move-log"       // the Raft log becomes the former log
	RevokeMembers    Step = "revoke-members"
	WriteLog         Step = "write-log"       // a new voter runs, and commits the Recovered state
	AwaitPromotion   Step = "await-promotion" // enter RecoveryPrepared
	FinishRecovery   Step = "finish-recovery" // remove the saved recovery, which makes it final

	RemoveLog      Step = "remove-log"
	RestoreLog     Step = "restore-log" // the former log becomes the Raft log, whose directory must be gone
	RestoreMembers Step = "restore-members"
	ForgetRecovery Step = "forget-recovery" // remove the saved recovery, which ends the rollback
)

// Steps of setting a losing history aside.
const (
	SaveYield    Step = "save-yield" // with the winner's member list and lineage
	MoveData     Step = "move-data"
	MoveState    Step = "move-state" // all of the agent's files, except the saved yield
	AdoptMembers Step = "adopt-members"
	AdoptLineage Step = "adopt-lineage"
	ForgetYield  Step = "forget-yield"
)

// Steps of a major upgrade. Convert, FlushReplay and Analyze start a task; see UpgradeTracker.TaskEnded.
const (
	CancelTask    Step = "cancel-task"
	ResumeProxies Step = "resume-proxies"
	Convert       Step = "convert"      // finish the old archive and run pg_upgrade
	FlushReplay   Step = "flush-replay" // on a standby: replay all WAL and run a restartpoint; a failure is no result
	Analyze       Step = "analyze"
	SaveRelease   Step = "save-release" // whatever opens the data directory next installs the elected one
)

// UnknownStepError is an executor's answer to a step of another operation.
type UnknownStepError struct{ Step Step }

func (e UnknownStepError) Error() string { return fmt.Sprintf("unknown step %q", e.Step) }

// ConfirmRecovery begins a recovery. A former log that an earlier recovery left goes first,
// or a rollback would restore it.
func ConfirmRecovery() []Step { return []Step{DiscardFormerLog, SaveRecovery, Restart} }

// SavedRecovery is a recovery that is not final.
type SavedRecovery struct {
	Last    cluster.ClusterState
	Members cluster.Membership // before the recovery
	InPlace bool               // version 0.2 saved it, which overwrote the Raft log after RevokeMembers
}

// RecoveryFacts is what an agent knows when it starts.
type RecoveryFacts struct {
	Saved     *SavedRecovery // nil if there is none
	FormerLog bool
	Members   cluster.Membership // the present list

	Stage    RecoveryStage
	Consent  Consent
	Mutation cluster.Mutation
}

// ResumeRecovery returns what an agent does at every start. The core runs after a list without Restart.
func ResumeRecovery(f RecoveryFacts) []Step {
	switch {
	case f.Saved == nil && f.FormerLog:
		return []Step{DiscardFormerLog}
	case f.Saved == nil || f.Stage == RecoveryPrepared:
		return nil
	case f.Stage == RecoveryNone && !f.Mutation.Is(cluster.ConsentNeverExpires):
		return rollBackRecovery(f)
	}
	return prepareRecovery(f)
}

// prepareRecovery replaces the Raft log with one that elects the survivor. The other members are
// revoked before the new voter runs, so that their log never meets the new one.
func prepareRecovery(f RecoveryFacts) []Step {
	steps := []Step{UnlinkCredential, StopPostgres, InspectWAL, CheckConsent, MoveLog, RevokeMembers, WriteLog, AwaitPromotion, Restart}
	if f.Consent.Replay {
		steps = slices.Insert(steps, slices.Index(steps, InspectWAL), ReplayArchive)
	}
	if commitsEarly(f.Saved.Last, f.Consent.Survivor) {
		steps[slices.Index(steps, AwaitPromotion)] = FinishRecovery
	}
	switch m := f.Mutation; {
	case m.Is(cluster.LogBeforeRevocation):
		return swapped(steps, RevokeMembers, WriteLog)
	case m.Is(cluster.FormerLogNotKept):
		return without(steps, MoveLog)
	}
	return steps
}

// commitsEarly reports whether a recovery becomes final before the promotion. Without
// synchronous standbys the former cluster can only be led by its primary on the same
// timeline, so a rollback after the promotion would leave it without one.
func commitsEarly(last cluster.ClusterState, survivor cluster.Member) bool {
	return last.Primary == survivor && len(last.S) == 0
}

// CommitRecovery carries out cluster.CommitRecovery. The former log stays until the next start.
func CommitRecovery(m cluster.Mutation) []Step {
	if m.Is(cluster.FormerLogDiscardedEarly) {
		return []Step{CheckConsent, DiscardFormerLog, FinishRecovery}
	}
	return []Step{CheckConsent, FinishRecovery}
}

// rollBackRecovery makes the survivor a member of its former cluster again. If Postgres was already
// promoted, the cluster rewinds it like a standby promoted by hand.
func rollBackRecovery(f RecoveryFacts) []Step {
	steps := []Step{StopPostgres}
	switch { // otherwise the Raft log is still the former one, or is that again
	case f.FormerLog:
		steps = append(steps, RemoveLog, RestoreLog)
	case f.Saved.InPlace && f.Members.After(f.Saved.Members), f.Mutation.Is(cluster.RollbackAlwaysRemovesLog):
		steps = append(steps, RemoveLog)
	}
	steps = append(steps, RestoreMembers, ForgetRecovery, Restart)
	if f.Mutation.Is(cluster.RollbackEndsEarly) {
		return swapped(steps, RestoreMembers, ForgetRecovery)
	}
	return steps
}

// SetAside turns a node whose history has lost into a blank member of the winning cluster.
func SetAside(m cluster.Mutation) []Step {
	steps := slices.Concat([]Step{SaveYield}, ResumeSetAside(m))
	if m.Is(cluster.YieldNotSaved) {
		return without(steps, SaveYield)
	}
	return steps
}

// ResumeSetAside is for an agent that finds a saved yield. It deletes nothing. The winner's member
// list and lineage are written last, because MoveState would move them too.
func ResumeSetAside(m cluster.Mutation) []Step {
	steps := []Step{StopPostgres, MoveData, MoveState, AdoptMembers, AdoptLineage, ForgetYield, Restart}
	switch {
	case m.Is(cluster.MovesRunningData):
		return swapped(steps, StopPostgres, MoveData)
	case m.Is(cluster.MembersMovedAside):
		return swapped(steps, MoveState, AdoptMembers)
	case m.Is(cluster.YieldEndsEarly):
		return swapped(steps, AdoptLineage, ForgetYield)
	}
	return steps
}

// SwitchRelease is for an agent that has read another release than its own. Postgres stops first,
// because the other release's programs do not manage it.
func SwitchRelease(m cluster.Mutation) []Step {
	steps := []Step{StopPostgres, SaveRelease, Restart}
	if m.Is(cluster.ReleaseBeforeStop) {
		return swapped(steps, StopPostgres, SaveRelease)
	}
	return steps
}

func swapped(steps []Step, a, b Step) []Step {
	i, j := slices.Index(steps, a), slices.Index(steps, b)
	steps[i], steps[j] = b, a
	return steps
}

func without(steps []Step, s Step) []Step {
	return slices.DeleteFunc(steps, func(x Step) bool { return x == s })
}
