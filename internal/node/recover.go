package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/cluster/change"
	"github.com/holdfast-db/holdfast/internal/node/instance"
	"github.com/holdfast-db/holdfast/internal/node/quorum"
	"github.com/holdfast-db/holdfast/internal/node/transport"
	"github.com/holdfast-db/holdfast/internal/sys/atomicfile"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// recoverer runs `cluster recover`. The agent restarts twice within its operating system
// process: to replace the Raft log, and to run the core on it. See change.RecoveryStage.
type recoverer struct {
	*process
	obs    *observations
	store  *stateStore
	client *transport.Client
	inst   *instance.Instance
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

func (p *process) recoveryPath() string { return filepath.Join(p.c.State, "recovery.json") }

// formerVoterDir holds the Raft log from before a provisional recovery.
func (p *process) formerVoterDir() string { return p.voterDir() + ".before-recovery" }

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
			return a.warning(ctx, s), s, nil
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
	err = os.RemoveAll(a.formerVoterDir())
	if err == nil {
		err = writeJSON(a.recoveryPath(), recoveryFile{content{formatOf(s.Last), a.c.Cluster, "", s.Last}, localFormat, a.roster.Current()})
	}
	if err != nil {
		a.recovering.Store(false)
		return err
	}
	p := a.o.recovery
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
	var f recoveryFile
	if found, err := readJSON(a.recoveryPath(), &f); err != nil {
		return false, err
	} else if !found {
		return false, os.RemoveAll(a.formerVoterDir())
	}
	switch stage := a.o.recovery.stage; { // no request changes it while recovering is set
	case change.RollsBack(stage, cluster.Correct):
		return false, cmp.Or(a.rollBack(ctx, f), errAgain)
	case stage == change.RecoveryPrepared:
		return true, nil
	}
	a.obs.setStartup("recovering the cluster from " + a.c.Node)
	if err := a.prepare(ctx, f, promise); err != nil {
		a.abandon(err)
	}
	return false, cmp.Or(context.Cause(ctx), errAgain)
}

// abandon lets the consent expire. The next start rolls back.
func (a *recoverer) abandon(why error) {
	p := a.o.recovery
	p.mu.Lock()
	defer p.mu.Unlock()
	p.stage, p.abandoned = change.RecoveryNone, why.Error()
}

// prepare replaces the Raft log with one that elects this node.
func (a *recoverer) prepare(ctx context.Context, f recoveryFile, promise cluster.Epoch) (err error) {
	p := a.o.recovery
	if p.postgres, err = a.stopAndInspect(ctx); err != nil {
		return err
	}
	if err := p.consent.Check(a.survey(ctx, f.Roster, f.State, &p.postgres)); err != nil {
		return err
	}
	voter := randomID()
	r := change.Recovered(f.State, change.Survivor{Host: a.ownHost(), Voter: voter, Promise: promise, Postgres: p.postgres, Release: a.release.Release}, time.Now())
	if err := errors.Join(os.Rename(a.voterDir(), a.formerVoterDir()), atomicfile.SyncDir(a.c.State)); err != nil {
		return err
	}
	// The other members are revoked first, so that their log never meets the new one.
	if err := a.roster.Replace(r.Membership); err != nil {
		return err
	}
	if err := a.writeRaftLog(ctx, r, voter); err != nil {
		return err
	}
	p.stage = change.RecoveryPrepared
	if change.CommitsEarly(f.State, r.Primary) {
		return a.finish()
	}
	return nil
}

// commit carries out cluster.CommitRecovery.
func (a *recoverer) commit(ctx context.Context) (ok bool) {
	if !a.recovering.Load() {
		return true
	}
	var f recoveryFile
	_, err := readJSON(a.recoveryPath(), &f)
	if p := a.o.recovery; err == nil {
		err = p.consent.Check(a.survey(ctx, f.Roster, f.State, &p.postgres))
	}
	if err = cmp.Or(err, ctx.Err()); err == nil {
		err = a.finish()
	}
	if err != nil {
		a.abandon(err)
		a.cancel(errAgain)
	}
	return err == nil
}

// finish makes the recovery final.
func (a *recoverer) finish() error {
	if err := errors.Join(os.Remove(a.recoveryPath()), atomicfile.SyncDir(a.c.State)); err != nil {
		return err
	}
	pg := a.o.recovery.postgres
	a.log.Warn("recovered the cluster from this node", "from_timeline", change.TimelineOf(pg), "lsn", pg.End.Text())
	a.o.recovery.stage = change.RecoveryNone
	a.recovering.Store(false)
	return nil
}

// rollBack makes this node a member of its former cluster again. Every step can be repeated.
// If Postgres was already promoted, the cluster rewinds it like a standby promoted by hand.
func (a *recoverer) rollBack(ctx context.Context, f recoveryFile) error {
	if a.o.recovery.lastAbandoned() == "" {
		a.abandon(errors.New("the agent stopped before it finished: run `holdfast cluster recover` again if it is still needed"))
	}
	a.log.Warn("rolling back an unfinished recovery", "why", a.o.recovery.lastAbandoned())
	if err := a.run(ctx, cluster.StopPostgres{ID: 1}, nil); err != nil {
		return err
	}
	if f.Version == 0 {
		f.Roster = f.State.Membership
	}
	_, noFormer := os.Stat(a.formerVoterDir())
	if noFormer == nil || f.Version == 0 && a.roster.Current().After(f.Roster) { // otherwise the log is still the former one
		if err := os.RemoveAll(a.voterDir()); err != nil {
			return err
		}
	}
	if noFormer == nil {
		if err := os.Rename(a.formerVoterDir(), a.voterDir()); err != nil {
			return err
		}
	}
	if err := cmp.Or(atomicfile.SyncDir(a.c.State), a.roster.Replace(f.Roster)); err != nil {
		return err
	}
	return errors.Join(os.Remove(a.recoveryPath()), atomicfile.SyncDir(a.c.State))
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

// stopAndInspect stops Postgres, so that its WAL cannot grow, and finds the end of the WAL.
func (a *recoverer) stopAndInspect(ctx context.Context) (cluster.Postgres, error) {
	var d cluster.Done
	for _, e := range []cluster.Effect{cluster.UnlinkCredential{ID: 1}, cluster.StopPostgres{ID: 2}, cluster.InspectWAL{ID: 3}} {
		if err := a.run(ctx, e, &d); err != nil {
			return cluster.Postgres{}, err
		}
	}
	if d.Postgres == nil || d.Postgres.AtLeast {
		return cluster.Postgres{}, errors.New("cannot find the end of the WAL")
	}
	return *d.Postgres, nil
}

// writeRaftLog creates a Raft log that holds only r.
func (a *recoverer) writeRaftLog(ctx context.Context, r cluster.ClusterState, voter uint64) error {
	system, _, err := a.inst.Identity(ctx)
	if err != nil {
		return err
	}
	data, err := pack(a.c.Cluster, system, r)
	if err != nil {
		return err
	}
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
