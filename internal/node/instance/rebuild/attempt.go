package rebuild

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/cluster/change"
	"github.com/holdfast-db/holdfast/internal/node/instance/datadir"
	"github.com/holdfast-db/holdfast/internal/node/instance/linkset"
	"github.com/holdfast-db/holdfast/internal/node/instance/staging"
	"github.com/holdfast-db/holdfast/internal/sys/fileops"
)

// attempt is one run of change.PlanRebuild. Its steps pass their results on through its fields.
type attempt struct {
	*Rebuilder
	facts    change.RebuildFacts
	upstream server // the primary
	source   server // whose files are copied: the primary or a standby

	oldSlot     string
	onChain     bool // see cluster.Reclone
	layout      *staging.Layout
	size        int64               // of the databases
	incarnation cluster.Incarnation // of the new directory
	stopSpool   func()              // nil unless WAL is being spooled

	rewind    rewindState
	linkSet   *linkset.Set
	onPrimary *pgx.Conn // a session there, while linking

	deferred []func() // run in reverse order when the attempt ends
}

func (rb *Rebuilder) newAttempt(need change.RebuildNeed) *attempt {
	return &attempt{Rebuilder: rb, oldSlot: rb.slotOf(rb.data.CurrentIncarnation()),
		facts: change.RebuildFacts{Need: need, HalfRewound: rb.data.RewindInterrupted()}}
}

// newClone reads the facts that a new data directory depends on. The caller holds the staging area's lock.
func (rb *Rebuilder) newClone(x cluster.Reclone, upstream server) *attempt {
	a, major := rb.newAttempt(change.NeedsClone), datadir.MajorIn(rb.DataDir)
	a.upstream, a.source, a.onChain = upstream, upstream, x.OnChain
	f := &a.facts
	f.ForDamage = x.ForDamage
	f.HasData = rb.data.HasDataDir()
	f.SameMajor = major == rb.Major
	f.Linkable = rb.agent.LinkSet != nil && rb.data.HasOtherMajor() && major <= rb.Major
	f.Unfinished = rb.staging.HasUnfinished()
	f.FirstDirectory = rb.data.CurrentIncarnation() == 0
	f.FullCopy = fileops.Exists(rb.fullCopyPath())
	f.CanRepair = rb.agent.Repair != nil
	f.CanSeed = rb.agent.Seed != nil
	f.SourceChecked = rb.checked == checkedSource{x.From(), rb.data.CurrentIncarnation()}
	f.FailedRepairs, f.FailedLinks = rb.failedRepairs, rb.link.failures
	return a
}

// fromStandby reports whether the source is not the primary.
func (a *attempt) fromStandby() bool { return a.source.Node != a.upstream.Node }

// execute runs the plan to its end, or up to the first error and then the plan's cleanup.
func (a *attempt) execute(ctx context.Context) error {
	defer func() {
		for _, fn := range slices.Backward(a.deferred) {
			fn()
		}
	}()
	for {
		if a.agent.Copies != nil {
			a.facts.Copies = a.agent.Copies()
		}
		steps, err := change.PlanRebuild(a.facts)
		if len(steps) == 0 {
			return err
		}
		if err := a.run(ctx, steps); err != nil {
			return errors.Join(err, a.cleanUp(ctx, err))
		}
	}
}

func (a *attempt) run(ctx context.Context, steps []change.Step) error {
	for _, step := range steps {
		a.facts.After = step
		if err := a.step(ctx, step); err != nil {
			if what := fileSteps[step]; what != "" {
				return fmt.Errorf("%s: %w", what, err)
			}
			return err
		}
	}
	return nil
}

// fileSteps says what the steps do whose errors would only name a file.
var fileSteps = map[change.Step]string{
	change.MarkRewind:     "mark the data directory for the rewind",
	change.UnmarkRewind:   "unmark the rewound data directory",
	change.ClearStaging:   "remove the files of an earlier attempt",
	change.ResumeStaging:  "resume an earlier attempt",
	change.DeleteData:     "remove the old data directory",
	change.TakeData:       "move the data directory for the repair",
	change.CopyData:       "copy the data directory for the repair",
	change.SavePending:    "record the new data directory",
	change.SwapData:       "swap the data directories",
	change.SettleLayout:   "move the new WAL and tablespaces into place",
	change.FinishInstall:  "install the new data directory",
	change.DiscardStaging: "remove the unfinished data directory",
}

// cleanUp follows the failure of the step in a.facts.After.
func (a *attempt) cleanUp(ctx context.Context, cause error) error {
	_ = a.endSpool(cause)
	a.countFailedRepair(ctx, cause)
	a.facts.Failed = true
	a.facts.Remains = change.Remains{HasData: a.data.HasDataDir(), OldMajor: a.data.HasOtherMajor(), Overwritten: a.rewind.overwritten,
		NearlyFull: a.layout != nil && a.staging.NearlyFull(a.layout)}
	steps, err := change.PlanRebuild(a.facts)
	if err != nil {
		return err
	}
	return a.run(ctx, steps)
}

// step carries out one step. change/rebuild.go describes them.
func (a *attempt) step(ctx context.Context, step change.Step) error {
	switch step {
	case change.StopPostgres:
		return a.stopPostgres(ctx)

	case change.LocateFork:
		return a.locateFork(ctx)
	case change.SaveDivergedWAL:
		return a.saveDivergedWAL(ctx)
	case change.PrepareRewind:
		return a.prepareRewind()
	case change.RecoverCrash:
		return a.recoverCrash(ctx)
	case change.MarkRewind:
		return a.markRewind()
	case change.RunRewind:
		return a.runRewind(ctx)
	case change.UnmarkRewind:
		return fileops.Remove(a.data.RewindMarkerPath())
	case change.CheckRewind:
		return a.checkRewind(ctx)
	case change.AbortRewind:
		return a.abortRewind(ctx)

	case change.CheckSource:
		return a.checkSource(ctx)
	case change.ProbeSource:
		a.probeSource(ctx)
	case change.DiscardSpool:
		a.catchUp.RemoveSpool()
	case change.ClearStaging:
		return a.staging.Clear()
	case change.ResumeStaging:
		return a.staging.Resume()
	case change.SaveWAL:
		return a.saveOldWAL(ctx, a.upstream.Node)
	case change.MeasureSpace:
		return a.measureSpace(ctx)
	case change.DeleteData:
		a.Log.Warn("not enough disk space for two copies, removing old data directory before clone")
		return a.staging.DeleteData(a.layout)
	case change.ReserveWAL:
		return a.reserveWAL(ctx)
	case change.TakeData:
		a.spoolIfFromStandby(ctx)
		return a.staging.TakeData(a.layout)
	case change.CopyData:
		a.spoolIfFromStandby(ctx)
		return a.copyData(ctx)
	case change.FetchPages:
		a.spoolIfFromStandby(ctx)
		return a.endSpool(a.fetchPages(ctx))
	case change.RestoreBackup:
		return a.restoreBackup(ctx)
	case change.BaseBackup:
		a.spoolIfFromStandby(ctx)
		return a.endSpool(a.baseBackup(ctx))

	case change.OpenLinkSet:
		return a.openLinkSet(ctx)
	case change.PlanLayout:
		return a.planLayout(ctx, a.onPrimary)
	case change.LinkFiles:
		return a.linkFiles(ctx)
	case change.ReserveLinkWAL:
		return a.reserveLinkWAL(ctx)
	default:
		return a.installStep(ctx, step)
	}
	return nil
}

// installStep carries out the steps that follow a complete directory or a failure.
func (a *attempt) installStep(ctx context.Context, step change.Step) error {
	switch step {
	case change.SavePending:
		if ctx.Err() != nil { // the last chance to stop
			return context.Cause(ctx)
		}
		return a.staging.Label(a.incarnation, a.layout)
	case change.SwapData:
		return a.staging.Swap()
	case change.SettleLayout:
		return a.staging.Settle()
	case change.FinishInstall:
		a.following.SetLacksWAL(false)
		return a.staging.Finish(a.incarnation)
	case change.RemoveOld:
		a.staging.RemoveOld(a.layout)
	case change.ReleaseOldSlot:
		a.failedRepairs = 0
		a.dropSlot(ctx, a.oldSlot)
	case change.ForgetFullCopy:
		return a.SetFullCopy(false)
	case change.ReleaseSlot:
		a.dropSlot(ctx, a.slotOf(a.incarnation))
	case change.DiscardStaging:
		return a.staging.Discard(a.layout)
	default:
		return change.UnknownStepError{Step: step}
	}
	return nil
}

// stopTimeout bounds the stop before a directory is rebuilt.
const stopTimeout = 3 * time.Second

func (rb *Rebuilder) stopPostgres(ctx context.Context) error {
	rb.following.Dismiss()
	if err := rb.postmaster.Terminate(ctx, stopTimeout); err != nil {
		return err
	}
	return rb.postmaster.AwaitOrphans(ctx)
}
