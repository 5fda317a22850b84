// Package recovery carries out `holdfast cluster recover`, which makes one survivor the whole cluster.
package recovery

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/cluster/change"
	"github.com/holdfast-db/holdfast/internal/node/backup"
	"github.com/holdfast-db/holdfast/internal/node/instance"
	"github.com/holdfast-db/holdfast/internal/node/observe"
	"github.com/holdfast-db/holdfast/internal/node/process"
	"github.com/holdfast-db/holdfast/internal/node/quorum"
	"github.com/holdfast-db/holdfast/internal/node/store"
	"github.com/holdfast-db/holdfast/internal/node/transport"
	"github.com/holdfast-db/holdfast/internal/sys/atomicfile"
	"github.com/holdfast-db/holdfast/internal/sys/statefile"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// Recoverer runs `cluster recover`. The agent restarts twice within its operating system
// process: to replace the Raft log, and to run the core on it. Package change orders the steps.
type Recoverer struct {
	proc     *process.Process
	obs      *observe.Observations
	store    *store.Store
	client   *transport.Client
	inst     *instance.Instance
	backups  *backup.Service
	progress *Progress

	promise   cluster.Epoch        // at the start
	saved     File                 // set by Begin or plan
	recovered cluster.ClusterState // set by change.InspectWAL
	replayErr error                // set by change.ReplayArchive
}

// New returns a Recoverer, and marks p as recovering if a recovery is not final. inst and
// backups are nil on a witness.
func New(p *process.Process, obs *observe.Observations, state *store.Store, client *transport.Client, inst *instance.Instance, backups *backup.Service, progress *Progress) *Recoverer {
	a := &Recoverer{proc: p, obs: obs, store: state, client: client, inst: inst, backups: backups, progress: progress}
	_, err := os.Stat(a.storedRecovery().Path)
	if err == nil {
		p.BeginRecovery()
	}
	return a
}

// Progress is the state of a recovery that outlives process.ErrRestart, but not the operating system process.
type Progress struct {
	mu        sync.Mutex
	stage     change.RecoveryStage
	consent   change.Consent
	postgres  cluster.Postgres // inspected before the promotion
	abandoned string           // why the last recovery was rolled back
}

// LastAbandoned returns why the last recovery was rolled back, or "".
func (r *Progress) LastAbandoned() string {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.abandoned
}

// File marks a recovery that is not final, and holds what a rollback restores.
type File struct {
	store.Record                    // the last known cluster state
	Version      int                `json:"recovery_format,omitempty"` // 0: its writer kept no former Raft log
	Roster       cluster.Membership `json:"roster,omitzero"`
}

// fileFormat is the value of File.Version.
const fileFormat = 1

// storedRecovery checks no format: that field belongs to the cluster state in it.
func (rec *Recoverer) storedRecovery() *statefile.File[File] {
	return &statefile.File[File]{Path: filepath.Join(rec.proc.Config.State, "recovery.json")}
}

// formerVoterDir holds the Raft log from before a provisional recovery.
func (rec *Recoverer) formerVoterDir() string { return rec.proc.VoterDir() + ".before-recovery" }

// Check says what a recovery from this node may lose. The text is empty if the cluster has
// been recovered here, or is being recovered.
func (rec *Recoverer) Check(ctx context.Context, allowUnreplayed bool) (warning string, s change.Survey, err error) {
	if rec.proc.Recovering() {
		return "", s, nil
	}
	if rec.inst == nil {
		return "", s, process.Refusal(errors.New("a witness has no data: recover on a member that runs Postgres"))
	}
	observe.WaitFor(ctx, 2*time.Second, func() bool { return rec.obs.Latest().Postgres.Exists }) // the agent may have just started
	for deadline := time.Now().Add(store.UpdateTimeout); ; {
		m := rec.proc.Roster.Current()
		s = rec.survey(ctx, m, nil)
		s.AllowUnreplayed = allowUnreplayed
		err := change.CheckRecovery(s)
		if err == nil {
			return rec.checkArchive(ctx, s)
		}
		recoveredHere := m.Generation > 0 && len(m.Hosts) == 1
		if errors.Is(err, change.ErrHasQuorum) && recoveredHere {
			return "", s, nil
		}
		mayPassSoon := errors.Is(err, change.ErrAlive) && !time.Now().After(deadline)
		if !mayPassSoon || !wait.Sleep(ctx, 200*time.Millisecond) {
			return "", s, process.Refusal(err)
		}
	}
}

// Begin starts a recovery. shown is what the operator confirmed; older clients send none.
func (rec *Recoverer) Begin(ctx context.Context, shown *change.Consent, allowUnreplayed bool) error {
	warning, s, err := rec.Check(ctx, allowUnreplayed)
	if err != nil || warning == "" {
		return err
	}
	if shown != nil {
		if err := shown.Check(s); err != nil {
			return process.Refusal(err)
		}
	}
	if !rec.proc.BeginRecovery() {
		return nil
	}
	rec.saved = File{Record: store.Record{Format: store.FormatOf(s.Last), Cluster: rec.proc.Config.Cluster, State: s.Last}, Version: fileFormat, Roster: rec.proc.Roster.Current()}
	if err := process.RunSteps(ctx, change.ConfirmRecovery(), rec.do); !errors.Is(err, process.ErrRestart) {
		rec.proc.EndRecovery()
		return err
	}
	p := rec.progress
	p.mu.Lock()
	defer p.mu.Unlock()
	p.stage, p.consent, p.abandoned = change.RecoveryConfirmed, change.ConsentFor(s), ""
	time.AfterFunc(200*time.Millisecond, func() { rec.proc.Cancel(process.ErrRestart) }) // after the reply
	return nil
}

// lastKnownState returns the end of the local Raft log, or the settings of node.yaml if that is lost.
func (rec *Recoverer) lastKnownState() cluster.ClusterState {
	r := rec.store.Logged()
	if r.Version == 0 {
		r.WantK, r.Mode = rec.proc.Config.K, process.ModeOf(rec.proc.Config.Mode)
		if l := rec.proc.Lineage.Get(); l.HadData {
			r.Origin = l.Born
		}
	}
	if m := rec.proc.Roster.Current(); !r.Membership.After(m) {
		r.Membership = m
	}
	if s := rec.inst.ClusterSettings(); s.Revision > r.Settings.Revision {
		r.Settings = s
	}
	r.CommonFormat = store.Format
	return r
}

// warning returns the text that the operator must confirm.
func (rec *Recoverer) warning(ctx context.Context, s change.Survey) string {
	var others []string
	for _, p := range s.Peers {
		others = append(others, string(p.Name))
	}
	when, pg, kept := "", s.Postgres, s.Kept()
	if at := rec.inst.LastReplayedCommit(ctx); !at.IsZero() && kept.End == pg.End {
		when = " (last replayed commit: " + at.UTC().Format(time.RFC3339) + ")"
	}
	verb := "will"
	if s.AllowUnreplayed && s.Offer.WorthTrying() {
		verb = "may"
	}
	return fmt.Sprintf("%s will become the primary and only member of cluster %s.\n%s\n"+
		"Everything written after %s on timeline %d%s %s be lost.%s\n"+
		"These members will be removed: %s. Make sure that they are off: if they are only cut off from %[1]s, they may still accept writes.",
		rec.proc.Self, rec.proc.Config.Cluster, change.Exposure(s.Last, cluster.Member{Node: rec.proc.Self, Incarnation: pg.Incarnation}),
		kept.End.Text(), kept.Timeline, when, verb, s.Offer.Describe(s.AllowUnreplayed), cmp.Or(strings.Join(others, ", "), "none"))
}

// Resume runs at every start of the agent. It returns process.ErrRestart after it has prepared or rolled
// back a recovery, and reports whether the core is to promote a provisional one.
func (rec *Recoverer) Resume(ctx context.Context, promise cluster.Epoch) (provisional bool, err error) {
	rec.promise = promise
	steps, err := rec.plan()
	if err != nil {
		return false, err
	}
	stage := rec.progress.stage
	if stage == change.RecoveryConfirmed {
		rec.obs.SetStartup("recovering the cluster from " + rec.proc.Config.Node)
	} else if slices.Contains(steps, change.ForgetRecovery) {
		if rec.progress.LastAbandoned() == "" {
			rec.abandon(errors.New("the agent stopped before it finished: run `holdfast cluster recover` again if it is still needed"))
		}
		rec.proc.Log.Warn("rolling back an unfinished recovery", "why", rec.progress.LastAbandoned())
	}
	err = process.RunSteps(ctx, steps, rec.do)
	if err == nil || stage != change.RecoveryConfirmed {
		return stage == change.RecoveryPrepared, err
	}
	if !errors.Is(err, process.ErrRestart) {
		rec.abandon(err)
	}
	return false, cmp.Or(context.Cause(ctx), process.ErrRestart)
}

// plan reads what a recovery has left on disk, and returns the steps for this start.
func (rec *Recoverer) plan() ([]change.Step, error) {
	p := rec.progress // no request changes it while Process.Recovering is set
	f := change.RecoveryFacts{Members: rec.proc.Roster.Current(), Stage: p.stage, Consent: p.consent}
	_, err := os.Stat(rec.formerVoterDir())
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("look for the Raft log from before a recovery: %w", err)
	}
	f.FormerLog = err == nil
	saved, found, err := rec.storedRecovery().Load()
	if err != nil {
		return nil, err
	}
	if found {
		if saved.Version == 0 {
			saved.Roster = saved.State.Membership
		}
		rec.saved, f.Saved = saved, &change.SavedRecovery{Last: saved.State, Members: saved.Roster, InPlace: saved.Version == 0}
	}
	return change.ResumeRecovery(f), nil
}

// abandon lets the consent expire. The next start rolls back.
func (rec *Recoverer) abandon(why error) {
	p := rec.progress
	p.mu.Lock()
	defer p.mu.Unlock()
	p.stage, p.abandoned = change.RecoveryNone, why.Error()
}

// Commit carries out cluster.CommitRecovery.
func (rec *Recoverer) Commit(ctx context.Context) (ok bool) {
	if !rec.proc.Recovering() {
		return true
	}
	err := process.RunSteps(ctx, change.CommitRecovery(cluster.Correct), rec.do)
	if err != nil {
		rec.abandon(err)
		rec.proc.Cancel(process.ErrRestart)
	}
	return err == nil
}

// do executes one step of a recovery or of its rollback.
func (rec *Recoverer) do(ctx context.Context, step change.Step) error {
	// flushed syncs the state directory even after a failed step, which may have changed a part of it.
	flushed := func(stepErr error) error {
		syncErr := atomicfile.SyncDir(rec.proc.Config.State)
		return cmp.Or(stepErr, syncErr)
	}
	switch p := rec.progress; step {
	case change.DiscardFormerLog:
		return flushed(os.RemoveAll(rec.formerVoterDir()))
	case change.SaveRecovery:
		return rec.storedRecovery().Save(rec.saved)
	case change.UnlinkCredential:
		return rec.runEffect(ctx, cluster.UnlinkCredential{ID: 1}, nil)
	case change.StopPostgres:
		return rec.runEffect(ctx, cluster.StopPostgres{ID: 2}, nil)
	case change.ReplayArchive:
		rec.replayArchive(ctx)
		return ctx.Err()
	case change.InspectWAL:
		return rec.inspectWAL(ctx)
	case change.CheckConsent:
		err := p.consent.Check(rec.survey(ctx, rec.saved.Roster, &p.postgres))
		if err != nil && rec.replayErr != nil {
			return fmt.Errorf("%w; %w", rec.replayErr, err)
		}
		return cmp.Or(err, ctx.Err())
	case change.MoveLog:
		return flushed(os.Rename(rec.proc.VoterDir(), rec.formerVoterDir()))
	case change.RevokeMembers:
		return rec.proc.Roster.Replace(rec.recovered.Membership)
	case change.WriteLog:
		return flushed(rec.writeRaftLog(ctx, rec.recovered))
	case change.AwaitPromotion:
		p.stage = change.RecoveryPrepared
		return nil
	case change.FinishRecovery:
		if err := flushed(os.Remove(rec.storedRecovery().Path)); err != nil {
			return err
		}
		rec.proc.Log.Warn("recovered the cluster from this node", "from_timeline", change.TimelineOf(p.postgres), "lsn", p.postgres.End.Text())
		p.stage = change.RecoveryNone
		rec.proc.EndRecovery()
		return nil
	case change.RemoveLog:
		return flushed(os.RemoveAll(rec.proc.VoterDir()))
	case change.RestoreLog:
		return flushed(os.Rename(rec.formerVoterDir(), rec.proc.VoterDir()))
	case change.RestoreMembers:
		return rec.proc.Roster.Replace(rec.saved.Roster)
	case change.ForgetRecovery:
		return flushed(os.Remove(rec.storedRecovery().Path))
	}
	return change.UnknownStepError{Step: step}
}

// runEffect carries out an effect on Postgres before the core has started. result may be nil.
func (rec *Recoverer) runEffect(ctx context.Context, e cluster.Effect, result *cluster.Done) error {
	done := make(chan cluster.Done, 1)
	rec.inst.Begin(e, func(e cluster.Event) {
		if d, ok := e.(cluster.Done); ok {
			done <- d
		}
	})
	select {
	case d := <-done:
		if !d.OK {
			return errors.New(d.Why)
		}
		if result != nil {
			*result = d
		}
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// replayArchive appends the archived WAL. It can take long, so the status names it.
func (rec *Recoverer) replayArchive(ctx context.Context) {
	rec.obs.SetStartup("fetching missing WAL from the archive, to recover the cluster from " + rec.proc.Config.Node)
	defer rec.obs.SetStartup("recovering the cluster from " + rec.proc.Config.Node)
	rec.replayErr = rec.runEffect(ctx, cluster.ReplayArchive{ID: 4, Chain: rec.knownChain(rec.saved.State), Survivor: true}, nil)
	if rec.replayErr != nil {
		rec.proc.Log.Warn("cannot replay all of the archive", "error", rec.replayErr)
	}
}

// knownChain returns the history of last, unless that is from the other side of a major upgrade.
func (rec *Recoverer) knownChain(last cluster.ClusterState) []cluster.Branch {
	if last.Release != rec.proc.Release.Release {
		return nil
	}
	return last.Chain
}

// inspectWAL finds the end of the WAL, and derives the cluster state that elects this node there.
func (rec *Recoverer) inspectWAL(ctx context.Context) error {
	var d cluster.Done
	if err := rec.runEffect(ctx, cluster.InspectWAL{ID: 3}, &d); err != nil {
		return err
	}
	if d.Postgres == nil || d.Postgres.AtLeast {
		return errors.New("cannot find the end of the WAL")
	}
	if err := change.CheckSurvivor(*d.Postgres); err != nil {
		return err
	}
	rec.progress.postgres = *d.Postgres
	s := change.Survivor{Host: rec.proc.OwnHost(), Voter: process.RandomID(), Promise: rec.promise, Postgres: *d.Postgres, Release: rec.proc.Release.Release}
	rec.recovered = change.Recovered(rec.saved.State, s, time.Now())
	return nil
}

// writeRaftLog creates a Raft log that holds only r, whose only node is this one.
func (rec *Recoverer) writeRaftLog(ctx context.Context, r cluster.ClusterState) error {
	system, _, err := rec.inst.Identity(ctx)
	if err != nil {
		return fmt.Errorf("read the system identifier: %w", err)
	}
	data, err := store.Encode(rec.proc.Config.Cluster, system, r)
	if err != nil {
		return err
	}
	voter := r.Nodes[0].Voter
	n, err := rec.store.OpenVoter(voter, true, []quorum.Voter{{ID: voter, Address: rec.proc.Member.Address}})
	if err != nil {
		return fmt.Errorf("create the Raft log: %w", err)
	}
	res := n.Propose(ctx, quorum.Proposal{NextEpoch: uint64(r.Epoch), Data: data})
	if res.Outcome != quorum.Applied {
		err = errors.Join(fmt.Errorf("write the cluster state: outcome %s", res.Outcome), res.Err)
	}
	return errors.Join(err, n.Close())
}
