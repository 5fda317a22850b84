package recovery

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
	"github.com/holdfast-db/holdfast/internal/node/process"
	"github.com/holdfast-db/holdfast/internal/node/quorum"
	"github.com/holdfast-db/holdfast/internal/node/store"
	"github.com/holdfast-db/holdfast/internal/sys/fileops"
	"github.com/holdfast-db/holdfast/internal/sys/statefile"
	"github.com/holdfast-db/holdfast/internal/testutil/nodetest"
	"github.com/holdfast-db/holdfast/internal/testutil/released"
)

func TestRecoveryWithoutRaftLogKeepsSettings(t *testing.T) {
	o, _ := nodetest.StoppedNode(t)
	p, err := process.New(o)
	if err != nil {
		t.Fatal(err)
	}
	a := &Recoverer{proc: p, store: &store.Store{}}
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
func withRecoverer(s *nodetest.Survivor, kept *Progress, use func(*Recoverer)) {
	s.Agent(func(a *nodetest.Parts) {
		use(New(a.Proc, a.Obs, a.Store, a.Client, a.Inst, nil, cmp.Or(kept, &Progress{})))
	})
}

// recoveryStart records one start of the agent.
func recoveryStart(t *testing.T, s *nodetest.Survivor, kept *Progress) (images []nodetest.Image) {
	withRecoverer(s, kept, func(a *Recoverer) {
		steps, err := a.plan()
		nodetest.Must(t, err)
		images = s.Record(steps, a.do)
	})
	return images
}

// checkRecoveryEnds crashes a recovery at x, and checks which Raft log and member list remain.
func checkRecoveryEnds(t *testing.T, s *nodetest.Survivor, x nodetest.Image, voter uint64, members cluster.Membership) {
	s.CrashTwice(x, func() []nodetest.Image { return recoveryStart(t, s, nil) }, func(when string) {
		withRecoverer(s, nil, func(a *Recoverer) {
			unfinished := a.proc.Recovering()
			if provisional, err := a.Resume(a.proc.Ctx, 0); provisional || unfinished != errors.Is(err, process.ErrRestart) || !unfinished && err != nil {
				t.Fatalf("%s: provisional %t, %v", when, provisional, err)
			}
			held, err := quorum.Inspect(a.proc.VoterDir())
			roster, rosterErr := membership.Load(a.proc.Config)
			nodetest.Must(t, errors.Join(err, rosterErr))
			if held.Voter != voter || !reflect.DeepEqual(roster.Current(), members) {
				t.Errorf("%s: voter %d with %+v, want %d with %+v", when, held.Voter, roster.Current(), voter, members)
			}
			if fileops.Exists(a.storedRecovery().Path) || fileops.Exists(a.formerVoterDir()) {
				t.Errorf("%s: files of the recovery remain", when)
			}
		})
	})
}

func TestRecoveryInterruptedAfterEveryStep(t *testing.T) {
	t.Parallel()
	s := nodetest.NewSurvivor(t)
	s.Root = s.Options.Config.State
	before := s.Capture("")
	for name, standbys := range map[string][]cluster.Member{"provisional": {{Node: "b", Incarnation: 2}}, "final before the promotion": nil} {
		t.Log(name)
		s.Restore(before)
		last, progress := s.State, &Progress{stage: change.RecoveryConfirmed}
		last.S = standbys
		var images []nodetest.Image
		withRecoverer(s, progress, func(a *Recoverer) {
			var d cluster.Done
			nodetest.Must(t, a.runEffect(a.proc.Ctx, cluster.InspectWAL{ID: 1}, &d))
			progress.consent = change.ConsentFor(change.Survey{Self: "a", Last: last, Postgres: *d.Postgres})
			a.saved = File{store.Record{State: last}, fileFormat, a.proc.Roster.Current()}
			nodetest.Must(t, os.MkdirAll(filepath.Join(a.formerVoterDir(), "of-an-earlier-recovery"), 0o700))
			images = s.Record(change.ConfirmRecovery(), a.do)
		})
		images = append(images, recoveryStart(t, s, progress)...)
		var voter uint64
		var members cluster.Membership
		withRecoverer(s, progress, func(a *Recoverer) {
			provisional, err := a.Resume(a.proc.Ctx, 0)
			nodetest.Must(t, err)
			if provisional != (standbys != nil) {
				t.Fatalf("provisional: %t", provisional)
			} else if provisional {
				images = append(images, s.Record(change.CommitRecovery(cluster.Correct), a.do)...)
			}
			r, err := a.store.LoadLogged()
			nodetest.Must(t, err)
			voter, members = r.Nodes[0].Voter, r.Membership
			if voter == nodetest.FormerVoter || len(members.Hosts) != 1 || r.Primary != last.Primary {
				t.Fatalf("recovered state %+v", r)
			}
		})
		final := images[len(images)-1]
		for _, x := range images[:len(images)-1] {
			checkRecoveryEnds(t, s, x, nodetest.FormerVoter, s.State.Membership)
		}
		checkRecoveryEnds(t, s, final, voter, members)
	}
}

// Version 0.2 revoked the members, and then overwrote the Raft log.
func TestReleasedRecoveryIsRolledBack(t *testing.T) {
	t.Parallel()
	s := nodetest.NewSurvivor(t)
	s.Root = s.Options.Config.State
	path := filepath.Join(s.Root, "recovery.json")
	nodetest.Must(t, os.WriteFile(path, released.Second.Read(t, "recovery.json"), 0o600))
	saved, _, err := (&statefile.File[store.Record]{Path: path}).Load()
	roster, rosterErr := membership.Load(s.Options.Config)
	former := saved.State.Membership
	nodetest.Must(t, errors.Join(err, rosterErr, roster.Replace(former)))
	confirmed := s.Capture(change.SaveRecovery)
	nodetest.Must(t, roster.Replace(cluster.Membership{Generation: former.Generation + 1, Version: former.Version + 1, Hosts: former.Hosts[:1]}))
	revoked := s.Capture(change.RevokeMembers)

	checkRecoveryEnds(t, s, confirmed, nodetest.FormerVoter, former)
	checkRecoveryEnds(t, s, revoked, 0, former)
}

func TestUnknownRecoveryStepIsAnError(t *testing.T) {
	if _, ok := errors.AsType[change.UnknownStepError]((&Recoverer{proc: &process.Process{}}).do(t.Context(), change.MoveData)); !ok {
		t.Error("a recovery accepts a step of another list")
	}
}
