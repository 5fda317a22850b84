package node

import (
	"cmp"
	"errors"
	"os"
	"path/filepath"
	"reflect"
	"testing"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/cluster/change"
	"github.com/holdfast-db/holdfast/internal/node/instance"
	"github.com/holdfast-db/holdfast/internal/node/membership"
	"github.com/holdfast-db/holdfast/internal/node/quorum"
	"github.com/holdfast-db/holdfast/internal/sys/statefile"
	"github.com/holdfast-db/holdfast/internal/testutil/released"
)

func TestRecoveryWithoutRaftLogKeepsSettings(t *testing.T) {
	o, _ := stoppedNode(t)
	p, err := newProcess(o)
	if err != nil {
		t.Fatal(err)
	}
	a := &recoverer{proc: p, store: &stateStore{}}
	if a.inst, err = instance.New(a.proc.InstanceConfig()); err != nil {
		t.Fatal(err)
	}
	defer func() { _ = a.inst.Close() }()
	a.inst.SetClusterSettings(cluster.Settings{Revision: 3, HBA: []string{"host all all 10.0.0.0/8 reject"}})
	if r := a.lastKnownState(); len(r.Settings.HBA) != 1 {
		t.Errorf("settings %+v", r.Settings)
	}
}

// withRecoverer assembles one run of the agent. Without kept, it is in a new operating system process.
func withRecoverer(s *survivor, kept *recoveryProgress, use func(*recoverer)) {
	s.Agent(func(a *parts) {
		use(newRecoverer(a.Proc, a.Obs, a.Store, a.Client, a.Inst, nil, cmp.Or(kept, &recoveryProgress{})))
	})
}

// recoveryStart records one start of the agent.
func recoveryStart(t *testing.T, s *survivor, kept *recoveryProgress) (images []image) {
	withRecoverer(s, kept, func(a *recoverer) {
		steps, err := a.plan()
		succeed(t, err)
		images = s.Record(steps, a.do)
	})
	return images
}

// checkRecoveryEnds crashes a recovery at x, and checks which Raft log and member list remain.
func checkRecoveryEnds(t *testing.T, s *survivor, x image, voter uint64, members cluster.Membership) {
	s.CrashTwice(x, func() []image { return recoveryStart(t, s, nil) }, func(when string) {
		withRecoverer(s, nil, func(a *recoverer) {
			unfinished := a.proc.Recovering.Load()
			if provisional, err := a.Resume(a.proc.Ctx, 0); provisional || unfinished != errors.Is(err, errAgain) || !unfinished && err != nil {
				t.Fatalf("%s: provisional %t, %v", when, provisional, err)
			}
			held, err := quorum.Inspect(a.proc.VoterDir())
			roster, rosterErr := membership.Load(a.proc.Config)
			succeed(t, errors.Join(err, rosterErr))
			if held.Voter != voter || !reflect.DeepEqual(roster.Current(), members) {
				t.Errorf("%s: voter %d with %+v, want %d with %+v", when, held.Voter, roster.Current(), voter, members)
			}
			if present(a.storedRecovery().Path) || present(a.formerVoterDir()) {
				t.Errorf("%s: files of the recovery remain", when)
			}
		})
	})
}

func TestRecoveryInterruptedAfterEveryStep(t *testing.T) {
	t.Parallel()
	s := newSurvivor(t)
	s.Root = s.Options.Config.State
	before := s.Capture("")
	for name, standbys := range map[string][]cluster.Member{"provisional": {{Node: "b", Incarnation: 2}}, "final before the promotion": nil} {
		t.Log(name)
		s.Restore(before)
		last, progress := s.State, &recoveryProgress{stage: change.RecoveryConfirmed}
		last.S = standbys
		var images []image
		withRecoverer(s, progress, func(a *recoverer) {
			var d cluster.Done
			succeed(t, a.runEffect(a.proc.Ctx, cluster.InspectWAL{ID: 1}, &d))
			progress.consent = change.ConsentFor(change.Survey{Self: "a", Last: last, Postgres: *d.Postgres})
			a.saved = recoveryFile{content{State: last}, recoveryFormat, a.proc.Roster.Current()}
			succeed(t, os.MkdirAll(filepath.Join(a.formerVoterDir(), "of-an-earlier-recovery"), 0o700))
			images = s.Record(change.ConfirmRecovery(), a.do)
		})
		images = append(images, recoveryStart(t, s, progress)...)
		var voter uint64
		var members cluster.Membership
		withRecoverer(s, progress, func(a *recoverer) {
			provisional, err := a.Resume(a.proc.Ctx, 0)
			if succeed(t, err); provisional != (standbys != nil) {
				t.Fatalf("provisional: %t", provisional)
			} else if provisional {
				images = append(images, s.Record(change.CommitRecovery(cluster.Correct), a.do)...)
			}
			r, err := a.store.LoadLogged()
			succeed(t, err)
			if voter, members = r.Nodes[0].Voter, r.Membership; voter == formerVoter || len(members.Hosts) != 1 || r.Primary != last.Primary {
				t.Fatalf("recovered state %+v", r)
			}
		})
		final := images[len(images)-1]
		for _, x := range images[:len(images)-1] {
			checkRecoveryEnds(t, s, x, formerVoter, s.State.Membership)
		}
		checkRecoveryEnds(t, s, final, voter, members)
	}
}

// Version 0.2 revoked the members, and then overwrote the Raft log.
func TestReleasedRecoveryIsRolledBack(t *testing.T) {
	t.Parallel()
	s := newSurvivor(t)
	s.Root = s.Options.Config.State
	path := filepath.Join(s.Root, "recovery.json")
	succeed(t, os.WriteFile(path, released.Second.Read(t, "recovery.json"), 0o600))
	saved, _, err := (&statefile.File[content]{Path: path}).Load()
	roster, rosterErr := membership.Load(s.Options.Config)
	former := saved.State.Membership
	succeed(t, errors.Join(err, rosterErr, roster.Replace(former)))
	confirmed := s.Capture(change.SaveRecovery)
	succeed(t, roster.Replace(cluster.Membership{Generation: former.Generation + 1, Version: former.Version + 1, Hosts: former.Hosts[:1]}))
	revoked := s.Capture(change.RevokeMembers)

	checkRecoveryEnds(t, s, confirmed, formerVoter, former)
	checkRecoveryEnds(t, s, revoked, 0, former)
}

func TestUnknownRecoveryStepIsAnError(t *testing.T) {
	if _, ok := errors.AsType[change.UnknownStepError]((&recoverer{proc: &process{}}).do(t.Context(), change.MoveData)); !ok {
		t.Error("a recovery accepts a step of another list")
	}
}
