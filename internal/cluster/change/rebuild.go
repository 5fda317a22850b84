package change

import (
	"errors"
	"fmt"
	"slices"

	"github.com/holdfast-db/holdfast/internal/cluster"
)

// This file decides how a member's data directory is changed or replaced, and when it may be given
// up. The core has already decided that the member cannot follow as it is, and has taken it out of
// the synchronous standbys. rebuildfacts.go has the facts.

// Steps of a catch-up, which leaves the data directory in place.
const (
	CatchUp      Step = "catch-up"      // go on fetching the missing WAL
	RequestClone Step = "request-clone" // tell the core that no WAL can help
)

// Steps of a rewind.
const (
	LocateFork      Step = "locate-fork"
	SaveDivergedWAL Step = "save-diverged-wal"
	PrepareRewind   Step = "prepare-rewind" // read the files that pg_rewind would replace or delete
	RecoverCrash    Step = "recover-crash"  // unless Postgres was shut down cleanly
	MarkRewind      Step = "mark-rewind"    // no agent starts a marked directory
	RunRewind       Step = "run-rewind"     // pg_rewind, and then put the node's own files back
	UnmarkRewind    Step = "unmark-rewind"
	CheckRewind     Step = "check-rewind" // complete the WAL, and check that it has no diverged part
	AbortRewind     Step = "abort-rewind" // flush and unmark a directory that pg_rewind has not changed
)

// Steps that prepare a new data directory in the staging area, beside the old one.
const (
	CheckSource   Step = "check-source" // have the source's pages checked; see SourceCheck
	ProbeSource   Step = "probe-source" // ask whether it can serve a repair
	DiscardSpool  Step = "discard-spool"
	ClearStaging  Step = "clear-staging"  // remove what earlier attempts have left
	ResumeStaging Step = "resume-staging" // the same, but keep the unfinished copy
	SaveWAL       Step = "save-wal"       // the part that the primary may lack
	MeasureSpace  Step = "measure-space"  // and choose where WAL and tablespaces go
	DeleteData    Step = "delete-data"    // GIVES UP the data directory, to make space
	ReserveWAL    Step = "reserve-wal"    // create the new directory's slot on the primary
	TakeData      Step = "take-data"      // GIVES UP the data directory, which becomes the unfinished copy
	CopyData      Step = "copy-data"      // copy it to the staging area instead
	FetchPages    Step = "fetch-pages"    // those in which the unfinished copy differs
	RestoreBackup Step = "restore-backup" // from the archive
	BaseBackup    Step = "base-backup"

	OpenLinkSet    Step = "open-link-set" // and apply CheckLink
	PlanLayout     Step = "plan-layout"   // choose where WAL and tablespaces go
	LinkFiles      Step = "link-files"    // and prove that the result starts
	ReserveLinkWAL Step = "reserve-link-wal"
)

// Steps that install a complete directory.
const (
	SavePending    Step = "save-pending" // its incarnation, so that the next agent can finish
	SwapData       Step = "swap-data"    // the old directory goes to the staging area
	SettleLayout   Step = "settle-layout"
	FinishInstall  Step = "finish-install" // record the incarnation
	RemoveOld      Step = "remove-old"
	ReleaseOldSlot Step = "release-old-slot"
	ForgetFullCopy Step = "forget-full-copy"
)

// Steps after a failure.
const (
	ReleaseSlot    Step = "release-slot"
	DiscardStaging Step = "discard-staging" // remove all that this attempt has written
)

// PlanRebuild returns the next steps of a rebuild, or says why it must not go on.
//
// Some facts are known only after earlier steps. The executor therefore runs the list, records what
// it has learned and the last step in f, and asks again until the list is empty. If a step fails,
// it sets f.Failed and runs one more list.
func PlanRebuild(f RebuildFacts) ([]Step, error) {
	switch {
	case f.Failed:
		return cleanUp(f), nil
	case f.After == "":
		return beginRebuild(f)
	case f.After == ProbeSource:
		return prepareStaging(f)
	case f.After == MeasureSpace:
		return fillStaging(f)
	case f.After == RestoreBackup:
		return completeSeed(f), nil
	}
	return nil, nil
}

func beginRebuild(f RebuildFacts) ([]Step, error) {
	switch f.Method() {
	case ByCatchUp:
		if f.CatchUp.mayHelp() {
			return []Step{CatchUp}, nil
		}
		return []Step{RequestClone}, nil
	case ByRewind:
		return rewind(f)
	case ByLink: // the old directory is only read, so a rollback can use it until the swap
		return slices.Concat([]Step{OpenLinkSet, ClearStaging, PlanLayout, LinkFiles, ReserveLinkWAL}, install(f)), nil
	}
	var steps []Step
	if f.checksSource() {
		// The check may take hours. A standby that streamed meanwhile could become synchronous again.
		steps = append(steps, StopPostgres, CheckSource)
	}
	if f.Method() == ByRepair {
		return append(steps, ProbeSource), nil
	}
	rest, err := prepareStaging(f)
	return append(steps, rest...), err
}

func rewind(f RebuildFacts) ([]Step, error) {
	if f.HalfRewound {
		return nil, errors.New("an earlier rewind was interrupted: the data directory must be recloned")
	}
	steps := []Step{StopPostgres, LocateFork, SaveDivergedWAL, PrepareRewind, RecoverCrash, MarkRewind, RunRewind, UnmarkRewind, CheckRewind}
	if f.Mutation.Is(cluster.RewindUnmarked) {
		return without(steps, MarkRewind), nil
	}
	return steps, nil
}

// prepareStaging makes all the space that can be made without touching the data directory.
func prepareStaging(f RebuildFacts) ([]Step, error) {
	if f.Method() == ByRepair && f.Probe.Err != nil {
		return nil, f.Probe.Err
	}
	tidy := ClearStaging
	if f.Resumes() {
		tidy = ResumeStaging
	}
	return []Step{StopPostgres, DiscardSpool, tidy, SaveWAL, MeasureSpace}, nil
}

// fillStaging is the only place where a data directory is given up before its replacement is complete.
func fillStaging(f RebuildFacts) ([]Step, error) {
	tight, err := needsOldSpace(f)
	if err != nil {
		return nil, err
	}
	if f.Method() == ByRepair {
		return slices.Concat(repair(f, tight), finishClone(f)), nil
	}
	var steps []Step
	if tight {
		steps = append(steps, DeleteData)
	}
	if f.Method() == BySeed {
		return append(steps, ReserveWAL, RestoreBackup), nil
	}
	return slices.Concat(steps, []Step{ReserveWAL, BaseBackup}, finishClone(f)), nil
}

// needsOldSpace reports whether the new directory fits only in place of the old one. It refuses if
// that is not enough either, or if the old one must stay.
func needsOldSpace(f RebuildFacts) (tight bool, err error) {
	expendable := f.HalfRewound || f.Copies.mayDeleteFirst() || f.Mutation.Is(cluster.DeletesLastCopy)
	for _, d := range f.Disks {
		free, old, needed := d.Free>>20, d.Old>>20, d.Needed>>20
		switch {
		case d.Free > d.Needed:
			continue
		case d.Free+d.Old <= d.Needed:
			return false, fmt.Errorf("%s: %d MB are free and the old data directory uses %d MB, but a clone needs %d MB: free disk space", d.Path, free, old, needed)
		case !expendable:
			return false, fmt.Errorf("%s: %d MB are free, but a clone needs %d MB. Removing the old data directory (%d MB) first would leave the primary with the only copy: "+
				"free disk space, or accept the risk with `holdfast reinit`", d.Path, free, needed, old)
		}
		tight = true
	}
	return tight, nil
}

// repair works on the data directory itself if another standby has the data, or if a copy does not
// fit. An operator's consent counts only in the second case, where needsOldSpace has asked for it.
func repair(f RebuildFacts, tight bool) []Step {
	switch {
	case f.Resumes():
		return []Step{ReserveWAL, FetchPages}
	case tight, f.Copies.redundant(), f.Mutation.Is(cluster.RepairsLastCopy):
		return []Step{ReserveWAL, TakeData, FetchPages}
	}
	return []Step{ReserveWAL, CopyData, FetchPages}
}

// completeSeed falls back to the primary if the archive had no usable backup.
func completeSeed(f RebuildFacts) []Step {
	switch f.Seed {
	case Seeded:
		return finishClone(f)
	case SeedFailed:
		return slices.Concat([]Step{DiscardStaging, BaseBackup}, finishClone(f))
	}
	return slices.Concat([]Step{BaseBackup}, finishClone(f))
}

func install(f RebuildFacts) []Step {
	steps := []Step{SavePending, SwapData, SettleLayout, FinishInstall, RemoveOld}
	if f.Mutation.Is(cluster.SwapsUnrecorded) {
		return swapped(steps, SavePending, SwapData)
	}
	return steps
}

func finishClone(f RebuildFacts) []Step {
	steps := append(install(f), ReleaseOldSlot)
	if f.FullCopy {
		steps = append(steps, ForgetFullCopy)
	}
	return steps
}

// writesStaging are the steps that can leave an unfinished directory.
var writesStaging = []Step{TakeData, CopyData, FetchPages, RestoreBackup, DiscardStaging, BaseBackup, LinkFiles, ReserveLinkWAL,
	SavePending, SwapData, SettleLayout, FinishInstall}

// cleanUp follows the failure of f.After. An unfinished copy stays if it is all that the next
// attempt can start from, unless it fills a disk.
func cleanUp(f RebuildFacts) []Step {
	left := f.Remains
	switch {
	case f.After == RecoverCrash, f.After == RunRewind && !left.Overwritten:
		return []Step{AbortRewind}
	case !slices.Contains(writesStaging, f.After):
		return nil
	case f.Method() == ByLink && left.OldMajor: // the primary drops the slot when it sees another incarnation
		return []Step{DiscardStaging}
	case f.Method() == ByLink:
		return nil
	case f.CanRepair && !left.HasData && !left.NearlyFull:
		return []Step{ReleaseSlot}
	}
	return []Step{ReleaseSlot, DiscardStaging}
}

// Leftovers is what an agent finds when it starts. Every release leaves these files.
type Leftovers struct {
	Pending   cluster.Incarnation // that SavePending recorded, or 0
	Staged    cluster.Incarnation // of the staged directory, or 0
	Restored  cluster.Incarnation // of a rollback's complete copy, or 0
	InPlace   cluster.Incarnation // of the data directory, or 0
	Directory bool                // the data directory exists, though it may be empty
	HasData   bool
}

// ResumeRebuild completes an installation that a crash interrupted. It starts no other work again:
// the core asks for a new rebuild. Without data in place the staging area stays, because it may
// hold the only copy.
func ResumeRebuild(f Leftovers) []Step {
	switch {
	case f.Pending != 0 && f.Restored == f.Pending: // see InstallCopy
		return []Step{SwapCopy, SettleLayout, FinishInstall, ClearStaging}
	case f.Pending != 0 && !f.Directory && f.Staged == f.Pending: // a swap by two renames stopped halfway
		return []Step{SwapData, SettleLayout, FinishInstall, ClearStaging}
	case f.Pending != 0 && f.InPlace == f.Pending:
		return []Step{SettleLayout, FinishInstall, ClearStaging}
	case f.HasData:
		return []Step{ClearStaging}
	}
	return nil
}
