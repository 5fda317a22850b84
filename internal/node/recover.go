package node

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
	"github.com/holdfast-db/holdfast/internal/node/quorum"
	"github.com/holdfast-db/holdfast/internal/node/transport"
	"github.com/holdfast-db/holdfast/internal/sys/atomicfile"
	"github.com/holdfast-db/holdfast/internal/sys/statefile"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// recoverer runs `cluster recover`. The agent restarts twice within its operating system
// process: to replace the Raft log, and to run the core on it. Package change orders the steps.
type recoverer struct {
	*process
	obs      *observations
	store    *stateStore
	client   *transport.Client
	inst     *instance.Instance
	backups  *backup.Service
	progress *recoveryProgress

	promise   cluster.Epoch        // at the start
	saved     recoveryFile         // set by begin or plan
	recovered cluster.ClusterState // set by change.InspectWAL
}

// newRecoverer returns a Recoverer, and sets p.Recovering if a recovery is not final. inst and
// backups are nil on a witness.
func newRecoverer(p *process, obs *observations, state *stateStore, client *transport.Client, inst *instance.Instance, backups *backup.Service, progress *recoveryProgress) *recoverer {
	a := &recoverer{process: p, obs: obs, store: state, client: client, inst: inst, backups: backups, progress: progress}
	_, err := os.Stat(a.storedRecovery().Path)
	p.recovering.Store(err == nil)
	return a
}

// recoveryProgress outlives errAgain, but not the operating system process.
type recoveryProgress struct {
	mu        sync.Mutex
	stage     change.RecoveryStage
	consent   change.Consent
	postgres  cluster.Postgres // inspected before the promotion
	abandoned string           // why the last recovery was rolled back
}

func (r *recoveryProgress) lastAbandoned() string {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.abandoned
}

// recoveryFile marks a recovery that is not final, and holds what a rollback restores.
type recoveryFile struct {
	content                    // the last known cluster state
	Version int                `json:"recovery_format,omitempty"` // 0: its writer kept no former Raft log
	Roster  cluster.Membership `json:"roster,omitzero"`
}

// recoveryFormat is the value of File.Version.
const recoveryFormat = 1

// storedRecovery checks no format: that field belongs to the cluster state in it.
func (a *recoverer) storedRecovery() *statefile.File[recoveryFile] {
	return &statefile.File[recoveryFile]{Path: filepath.Join(a.c.State, "recovery.json")}
}

// formerVoterDir holds the Raft log from before a provisional recovery.
func (a *recoverer) formerVoterDir() string { return a.voterDir() + ".before-recovery" }

// check says what a recovery from this node may lose. The text is empty if the cluster has
// been recovered here, or is being recovered.
func (a *recoverer) check(ctx context.Context) (warning string, s change.Survey, err error) {
	if a.recovering.Load() {
		return "", s, nil
	}
	if a.inst == nil {
		return "", s, refusal(errors.New("a witness has no data: recover on a member that runs Postgres"))
	}
	pollUntil(ctx, 2*time.Second, func() bool { return a.obs.now().pg.Exists }) // the agent may have just started
	for deadline := time.Now().Add(updateWithin); ; {
		m := a.roster.Current()
		s = a.survey(ctx, m, a.lastKnownState(), nil)
		switch err := change.CheckRecovery(s); {
		case err == nil:
			return a.checkArchive(ctx, s)
		case errors.Is(err, change.ErrHasQuorum) && m.Generation > 0 && len(m.Hosts) == 1:
			return "", s, nil
		case !errors.Is(err, change.ErrAlive) || time.Now().After(deadline) || !wait.Sleep(ctx, 200*time.Millisecond):
			return "", s, refusal(err)
		}
	}
}

// begin starts a recovery. shown is what the operator confirmed; older clients send none.
func (a *recoverer) begin(ctx context.Context, shown *change.Consent) error {
	warning, s, err := a.check(ctx)
	if err != nil || warning == "" {
		return err
	}
	if shown != nil {
		if err := shown.Check(s); err != nil {
			return refusal(err)
		}
	}
	if a.recovering.Swap(true) {
		return nil
	}
	a.saved = recoveryFile{content{formatOf(s.Last), a.c.Cluster, "", s.Last}, recoveryFormat, a.roster.Current()}
	if err := runSteps(ctx, change.ConfirmRecovery(), a.do); !errors.Is(err, errAgain) {
		a.recovering.Store(false)
		return err
	}
	p := a.progress
	p.mu.Lock()
	defer p.mu.Unlock()
	p.stage, p.consent, p.abandoned = change.RecoveryConfirmed, change.ConsentFor(s), ""
	time.AfterFunc(200*time.Millisecond, func() { a.cancel(errAgain) }) // after the reply
	return nil
}

// lastKnownState returns the end of the local Raft log, or the settings of node.yaml if that is lost.
func (a *recoverer) lastKnownState() cluster.ClusterState {
	r := a.store.logged()
	if r.Version == 0 {
		r.WantK, r.Mode = a.c.K, modeOf(a.c)
		if l := a.lineage.get(); l.HadData {
			r.Origin = l.Born
		}
	}
	if m := a.roster.Current(); !r.Membership.After(m) {
		r.Membership = m
	}
	if s := a.inst.ClusterSettings(); s.Revision > r.Settings.Revision {
		r.Settings = s
	}
	r.CommonFormat = stateFormat
	return r
}

func (a *recoverer) warning(ctx context.Context, s change.Survey) string {
	var others []string
	for _, p := range s.Peers {
		others = append(others, string(p.Name))
	}
	when, pg := "", s.Postgres
	if at := a.inst.LastReplayedCommit(ctx); !at.IsZero() {
		when = " (last replayed commit: " + at.UTC().Format(time.RFC3339) + ")"
	}
	return fmt.Sprintf("%s will become the primary and only member of cluster %s.\n%s\n"+
		"Everything written after %s on timeline %d%s will be lost.\n"+
		"These members will be removed: %s. Make sure that they are off: if they are only cut off from %[1]s, they may still accept writes.",
		a.self, a.c.Cluster, change.Exposure(s.Last, cluster.Member{Node: a.self, Incarnation: pg.Incarnation}),
		pg.End.Text(), change.TimelineOf(pg), when, cmp.Or(strings.Join(others, ", "), "none"))
}

// resume runs at every start of the agent. It returns errAgain after it has prepared or rolled
// back a recovery, and reports whether the core is to promote a provisional one.
func (a *recoverer) resume(ctx context.Context, promise cluster.Epoch) (provisional bool, err error) {
	a.promise = promise
	steps, err := a.plan()
	if err != nil {
		return false, err
	}
	stage := a.progress.stage
	if stage == change.RecoveryConfirmed {
		a.obs.setStartup("recovering the cluster from " + a.c.Node)
	} else if slices.Contains(steps, change.ForgetRecovery) {
		if a.progress.lastAbandoned() == "" {
			a.abandon(errors.New("the agent stopped before it finished: run `holdfast cluster recover` again if it is still needed"))
		}
		a.log.Warn("rolling back an unfinished recovery", "why", a.progress.lastAbandoned())
	}
	if err = runSteps(ctx, steps, a.do); err == nil || stage != change.RecoveryConfirmed {
		return stage == change.RecoveryPrepared, err
	}
	if !errors.Is(err, errAgain) {
		a.abandon(err)
	}
	return false, cmp.Or(context.Cause(ctx), errAgain)
}

// plan reads what a recovery has left on disk, and returns the steps for this start.
func (a *recoverer) plan() ([]change.Step, error) {
	p := a.progress // no request changes it while recovering is set
	f := change.RecoveryFacts{Members: a.roster.Current(), Stage: p.stage, Consent: p.consent}
	_, err := os.Stat(a.formerVoterDir())
	if f.FormerLog = err == nil; err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	if saved, found, err := a.storedRecovery().Load(); err != nil {
		return nil, err
	} else if found {
		if saved.Version == 0 {
			saved.Roster = saved.State.Membership
		}
		a.saved, f.Saved = saved, &change.SavedRecovery{Last: saved.State, Members: saved.Roster, InPlace: saved.Version == 0}
	}
	return change.ResumeRecovery(f), nil
}

// abandon lets the consent expire. The next start rolls back.
func (a *recoverer) abandon(why error) {
	p := a.progress
	p.mu.Lock()
	defer p.mu.Unlock()
	p.stage, p.abandoned = change.RecoveryNone, why.Error()
}

// commit carries out cluster.CommitRecovery.
func (a *recoverer) commit(ctx context.Context) (ok bool) {
	if !a.recovering.Load() {
		return true
	}
	err := runSteps(ctx, change.CommitRecovery(cluster.Correct), a.do)
	if err != nil {
		a.abandon(err)
		a.cancel(errAgain)
	}
	return err == nil
}

// do executes one step of a recovery or of its rollback.
func (a *recoverer) do(ctx context.Context, step change.Step) error {
	flushed := func(err error) error { return cmp.Or(err, atomicfile.SyncDir(a.c.State)) }
	switch p := a.progress; step {
	case change.DiscardFormerLog:
		return flushed(os.RemoveAll(a.formerVoterDir()))
	case change.SaveRecovery:
		return a.storedRecovery().Save(a.saved)
	case change.UnlinkCredential:
		return a.run(ctx, cluster.UnlinkCredential{ID: 1}, nil)
	case change.StopPostgres:
		return a.run(ctx, cluster.StopPostgres{ID: 2}, nil)
	case change.InspectWAL:
		return a.inspectWAL(ctx)
	case change.CheckConsent:
		return cmp.Or(p.consent.Check(a.survey(ctx, a.saved.Roster, a.saved.State, &p.postgres)), ctx.Err())
	case change.MoveLog:
		return flushed(os.Rename(a.voterDir(), a.formerVoterDir()))
	case change.RevokeMembers:
		return a.roster.Replace(a.recovered.Membership)
	case change.WriteLog:
		return flushed(a.writeRaftLog(ctx, a.recovered))
	case change.AwaitPromotion:
		p.stage = change.RecoveryPrepared
		return nil
	case change.FinishRecovery:
		if err := flushed(os.Remove(a.storedRecovery().Path)); err != nil {
			return err
		}
		a.log.Warn("recovered the cluster from this node", "from_timeline", change.TimelineOf(p.postgres), "lsn", p.postgres.End.Text())
		p.stage = change.RecoveryNone
		a.recovering.Store(false)
		return nil
	case change.RemoveLog:
		return flushed(os.RemoveAll(a.voterDir()))
	case change.RestoreLog:
		return flushed(os.Rename(a.formerVoterDir(), a.voterDir()))
	case change.RestoreMembers:
		return a.roster.Replace(a.saved.Roster)
	case change.ForgetRecovery:
		return flushed(os.Remove(a.storedRecovery().Path))
	}
	return change.UnknownStepError{Step: step}
}

// run carries out an effect on Postgres before the core has started.
func (a *recoverer) run(ctx context.Context, e cluster.Effect, result *cluster.Done) error {
	done := make(chan cluster.Done, 1)
	a.inst.Begin(e, func(e cluster.Event) {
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

// inspectWAL finds the end of the WAL, and derives the cluster state that elects this node there.
func (a *recoverer) inspectWAL(ctx context.Context) error {
	var d cluster.Done
	if err := a.run(ctx, cluster.InspectWAL{ID: 3}, &d); err != nil {
		return err
	}
	if d.Postgres == nil || d.Postgres.AtLeast {
		return errors.New("cannot find the end of the WAL")
	}
	if err := change.CheckSurvivor(*d.Postgres); err != nil {
		return err
	}
	a.progress.postgres = *d.Postgres
	s := change.Survivor{Host: a.ownHost(), Voter: randomID(), Promise: a.promise, Postgres: *d.Postgres, Release: a.release.Release}
	a.recovered = change.Recovered(a.saved.State, s, time.Now())
	return nil
}

// writeRaftLog creates a Raft log that holds only r, whose only node is this one.
func (a *recoverer) writeRaftLog(ctx context.Context, r cluster.ClusterState) error {
	system, _, err := a.inst.Identity(ctx)
	if err != nil {
		return err
	}
	data, err := pack(a.c.Cluster, system, r)
	if err != nil {
		return err
	}
	voter := r.Nodes[0].Voter
	n, err := a.store.open(voter, true, []quorum.Voter{{ID: voter, Address: a.member.Address}})
	if err != nil {
		return err
	}
	res := n.Propose(ctx, quorum.Proposal{NextEpoch: uint64(r.Epoch), Data: data})
	if res.Outcome != quorum.Applied {
		err = errors.Join(fmt.Errorf("write the cluster state: outcome %s", res.Outcome), res.Err)
	}
	return errors.Join(err, n.Close())
}
