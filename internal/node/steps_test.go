package node

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"reflect"
	"slices"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/cluster/change"
	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/infra/pki"
	"github.com/holdfast-db/holdfast/internal/node/instance"
	"github.com/holdfast-db/holdfast/internal/node/membership"
	"github.com/holdfast-db/holdfast/internal/node/quorum"
	"github.com/holdfast-db/holdfast/internal/node/transport"
	"github.com/holdfast-db/holdfast/internal/sys/statefile"
	"github.com/holdfast-db/holdfast/internal/testutil/released"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

const formerVoter = 7

func succeed(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func restarts(t *testing.T, err error) {
	t.Helper()
	if !errors.Is(err, errAgain) {
		t.Fatalf("got %v, want a restart", err)
	}
}

func present(path string) bool {
	_, err := os.Stat(path)
	return err == nil
}

// survivor is node a, with a data directory and a Raft log. The other member, b, is down.
type survivor struct {
	t      *testing.T
	o      Options
	root   string // of the files in an image
	images string
	state  cluster.ClusterState // in its Raft log
	major  int
}

func newSurvivor(t *testing.T) *survivor {
	o, _ := stoppedNode(t)
	c := o.Config
	o.Log, c.Hooks = slog.New(slog.DiscardHandler), config.Hooks{}
	address := func() string { return fmt.Sprintf("127.0.0.1:%d", testenv.Port(t)) }
	c.Members = append(c.Members, config.Member{Name: "b", Address: address(), Postgres: address()})
	ca, err := pki.NewAuthority(c.Cluster, time.Now(), 24*time.Hour)
	succeed(t, err)
	id, err := ca.Issue(c.Node, time.Now(), 24*time.Hour)
	succeed(t, errors.Join(err, os.MkdirAll(c.Identity, 0o700)))
	succeed(t, id.Save(c.Identity))

	s := &survivor{t: t, o: o, root: filepath.Dir(c.State), images: filepath.Dir(c.State) + ".images"}
	succeed(t, os.Mkdir(s.images, 0o700))
	t.Cleanup(func() { _ = errors.Join(stopNow(context.Background(), s.o), os.RemoveAll(s.images)) })
	s.agent(nil, func(a *agent) {
		inc, err := a.inst.Create(a.ctx)
		succeed(t, err)
		_, history, err := a.inst.Identity(a.ctx)
		succeed(t, err)
		s.major = a.inst.Major()
		for _, template := range []string{"1", "4"} { // two thirds of the files in an image
			succeed(t, os.RemoveAll(filepath.Join(c.Postgres.Data, "base", template)))
		}
		s.state = change.FirstState(cluster.Member{Node: "a", Incarnation: inc}, history, []cluster.Node{{ID: "a", Voter: formerVoter}, {ID: "b", Voter: 8}}, cluster.Preferred, 1)
		s.state.Membership = a.roster.Current()
		s.state.Membership.Version, s.state.CommonFormat = 2, stateFormat
		succeed(t, errors.Join(a.roster.Replace(s.state.Membership), a.recovery.writeRaftLog(a.ctx, s.state)))
	})
	return s
}

// agent assembles one run of the agent for use. With nil, it is in a new operating system process.
func (s *survivor) agent(kept *recoveryProgress, use func(*agent)) {
	o := s.o
	o.recovery = kept
	p, err := newProcess(o)
	succeed(s.t, err)
	identity, err := p.loadIdentity()
	succeed(s.t, err)
	p.ctx, p.cancel = context.WithCancelCause(s.t.Context())
	l, err := net.Listen("tcp", "127.0.0.1:0") // nobody connects
	succeed(s.t, err)
	a, mux := &agent{process: p}, transport.NewMux(l)
	defer func() { _ = mux.Close() }()
	succeed(s.t, a.assemble(mux, identity))
	defer func() {
		p.cancel(nil)
		a.disassemble()
		a.startup.close()
	}()
	a.startup.promises, _, err = openPromise(p.c.State)
	succeed(s.t, err)
	use(a)
}

func (s *survivor) startPostgres() {
	s.agent(nil, func(a *agent) { succeed(s.t, a.recovery.run(a.ctx, cluster.StartPrimary{ID: 1}, nil)) })
	if !s.postgresRuns() {
		s.t.Fatal("Postgres did not start")
	}
}

func (s *survivor) postgresRuns() bool {
	found, _ := filepath.Glob(filepath.Join(s.o.Config.Run, ".s.PGSQL.*[0-9]"))
	for _, socket := range found {
		if c, err := net.Dial("unix", socket); err == nil {
			return c.Close() == nil
		}
	}
	return false
}

// image is the node's files as a crash after a step leaves them. Steps replace files and do not
// edit them, so it consists of hard links.
type image struct {
	after change.Step
	dir   string
}

func (s *survivor) link(from, to string) {
	if out, err := exec.Command("cp", "-al", from+"/.", to).CombinedOutput(); err != nil {
		s.t.Fatalf("%v: %s", err, out)
	}
}

func (s *survivor) capture(after change.Step) image {
	dir, err := os.MkdirTemp(s.images, "")
	succeed(s.t, err)
	s.link(s.root, dir)
	return image{after, dir}
}

func (s *survivor) restore(x image) {
	succeed(s.t, os.RemoveAll(s.root))
	s.link(x.dir, s.root)
}

// record executes a list, and returns an image for each step.
func (s *survivor) record(steps []change.Step, do func(context.Context, change.Step) error) (images []image) {
	err := runSteps(s.t.Context(), steps, func(ctx context.Context, step change.Step) error {
		succeed(s.t, do(ctx, step))
		if step == change.StopPostgres && s.postgresRuns() {
			s.t.Fatal("Postgres still runs")
		}
		images = append(images, s.capture(step))
		return nil
	})
	if slices.Contains(steps, change.Restart) {
		restarts(s.t, err)
	}
	return images
}

// crashTwice calls finish on the files of x, and on those after each step that resume records from there.
func (s *survivor) crashTwice(x image, resume func() []image, finish func(when string)) {
	s.restore(x)
	again := resume()
	s.restore(x)
	finish("after " + string(x.after))
	for _, y := range again {
		s.restore(y)
		finish(fmt.Sprintf("after %s, and then %s", x.after, y.after))
	}
}

// recoveryStart records one start of the agent.
func (s *survivor) recoveryStart(kept *recoveryProgress) (images []image) {
	s.agent(kept, func(a *agent) {
		steps, err := a.recovery.plan()
		succeed(s.t, err)
		images = s.record(steps, a.recovery.do)
	})
	return images
}

// checkRecoveryEnds crashes a recovery at x, and checks which Raft log and member list remain.
func (s *survivor) checkRecoveryEnds(x image, voter uint64, members cluster.Membership) {
	s.crashTwice(x, func() []image { return s.recoveryStart(nil) }, func(when string) {
		s.agent(nil, func(a *agent) {
			unfinished := a.recovering.Load()
			if provisional, err := a.recovery.resume(a.ctx, 0); provisional || unfinished != errors.Is(err, errAgain) || !unfinished && err != nil {
				s.t.Fatalf("%s: provisional %t, %v", when, provisional, err)
			}
			held, err := quorum.Inspect(a.voterDir())
			roster, rosterErr := membership.Load(a.c)
			succeed(s.t, errors.Join(err, rosterErr))
			if held.Voter != voter || !reflect.DeepEqual(roster.Current(), members) {
				s.t.Errorf("%s: voter %d with %+v, want %d with %+v", when, held.Voter, roster.Current(), voter, members)
			}
			if present(a.storedRecovery().Path) || present(a.formerVoterDir()) {
				s.t.Errorf("%s: files of the recovery remain", when)
			}
		})
	})
}

func TestRecoveryInterruptedAfterEveryStep(t *testing.T) {
	t.Parallel()
	s := newSurvivor(t)
	s.root = s.o.Config.State
	before := s.capture("")
	for name, standbys := range map[string][]cluster.Member{"provisional": {{Node: "b", Incarnation: 2}}, "final before the promotion": nil} {
		t.Log(name)
		s.restore(before)
		last, progress := s.state, &recoveryProgress{stage: change.RecoveryConfirmed}
		last.S = standbys
		var images []image
		s.agent(progress, func(a *agent) {
			var d cluster.Done
			succeed(t, a.recovery.run(a.ctx, cluster.InspectWAL{ID: 1}, &d))
			progress.consent = change.ConsentFor(change.Survey{Self: "a", Last: last, Postgres: *d.Postgres})
			a.recovery.saved = recoveryFile{content{State: last}, localFormat, a.roster.Current()}
			succeed(t, os.MkdirAll(filepath.Join(a.formerVoterDir(), "of-an-earlier-recovery"), 0o700))
			images = s.record(change.ConfirmRecovery(), a.recovery.do)
		})
		images = append(images, s.recoveryStart(progress)...)
		var voter uint64
		var members cluster.Membership
		s.agent(progress, func(a *agent) {
			provisional, err := a.recovery.resume(a.ctx, 0)
			if succeed(t, err); provisional != (standbys != nil) {
				t.Fatalf("provisional: %t", provisional)
			} else if provisional {
				images = append(images, s.record(change.CommitRecovery(cluster.Correct), a.recovery.do)...)
			}
			r, err := a.store.loadLogged()
			succeed(t, err)
			if voter, members = r.Nodes[0].Voter, r.Membership; voter == formerVoter || len(members.Hosts) != 1 || r.Primary != last.Primary {
				t.Fatalf("recovered state %+v", r)
			}
		})
		final := images[len(images)-1]
		for _, x := range images[:len(images)-1] {
			s.checkRecoveryEnds(x, formerVoter, s.state.Membership)
		}
		s.checkRecoveryEnds(final, voter, members)
	}
}

// Version 0.2 revoked the members, and then overwrote the Raft log.
func TestReleasedRecoveryIsRolledBack(t *testing.T) {
	t.Parallel()
	s := newSurvivor(t)
	s.root = s.o.Config.State
	path := filepath.Join(s.root, "recovery.json")
	succeed(t, os.WriteFile(path, released.Second.Read(t, "recovery.json"), 0o600))
	saved, _, err := (&statefile.File[content]{Path: path}).Load()
	roster, rosterErr := membership.Load(s.o.Config)
	former := saved.State.Membership
	succeed(t, errors.Join(err, rosterErr, roster.Replace(former)))
	confirmed := s.capture(change.SaveRecovery)
	succeed(t, roster.Replace(cluster.Membership{Generation: former.Generation + 1, Version: former.Version + 1, Hosts: former.Hosts[:1]}))
	revoked := s.capture(change.RevokeMembers)

	s.checkRecoveryEnds(confirmed, formerVoter, former)
	s.checkRecoveryEnds(revoked, 0, former)
}

func TestSetAsideInterruptedAfterEveryStep(t *testing.T) {
	t.Parallel()
	s := newSurvivor(t)
	c := s.o.Config
	s.startPostgres()
	y := yielder{s.o, &yieldError{Format: localFormat, Suffix: setAsideSuffix + "1", Membership: s.state.Membership, Lineage: change.Lineage{Born: 5}}}
	y.to.Membership.Version = 9
	resume := func() []image {
		if !present(filepath.Join(c.State, setAsideFile)) {
			return nil
		}
		return s.record(change.ResumeSetAside(cluster.Correct), y.do)
	}
	for _, x := range s.record(change.SetAside(cluster.Correct), y.do) {
		s.crashTwice(x, resume, func(when string) {
			succeed(t, finishYield(t.Context(), s.o))
			kept, err := quorum.Inspect(filepath.Join(c.State, "state"+y.to.Suffix, "register"))
			if err != nil || kept.Voter != formerVoter || !present(filepath.Join(c.Postgres.Data+y.to.Suffix, "global", "pg_control")) {
				t.Errorf("%s: the Raft log or the data was not kept: %+v, %v", when, kept, err)
			}
			s.agent(nil, func(a *agent) {
				var d cluster.Disk
				if err := a.startup.inspect(&d); err != nil || !change.IsBlank(d) || present(filepath.Join(c.State, setAsideFile)) {
					t.Errorf("%s: not blank: %+v, %v", when, d, err)
				}
				if !reflect.DeepEqual(a.roster.Current(), y.to.Membership) || a.lineage.get() != y.to.Lineage {
					t.Errorf("%s: members %+v, lineage %+v", when, a.roster.Current(), a.lineage.get())
				}
			})
		})
	}
}

// The crash comes between the rename of the data directory and the creation of an empty one.
func TestSetAsideRepairsALinkedDataDirectory(t *testing.T) {
	dir := t.TempDir()
	link, target, suffix := filepath.Join(dir, "data"), filepath.Join(dir, "disk", "pg"), setAsideSuffix+"1"
	succeed(t, errors.Join(os.MkdirAll(filepath.Join(target+suffix, "base"), 0o700), os.Symlink("disk/pg", link)))
	succeed(t, instance.SetAside(link, suffix))
	if entries, err := os.ReadDir(link); err != nil || len(entries) > 0 {
		t.Errorf("the data directory has %v: %v", entries, err)
	}
	if found := instance.FindSetAside(link, setAsideSuffix); len(found) != 1 {
		t.Errorf("the alarm names %v", found)
	}
}

func TestReleaseSwitchInterruptedAfterEveryStep(t *testing.T) {
	t.Parallel()
	s := newSurvivor(t)
	c, r := s.o.Config, s.state
	r.Release, r.Primary.Incarnation = cluster.Release{Major: s.major, Bin: s.o.BinDir}, 99
	converted := c.Postgres.Data + ".holdfast-upgrade"
	s.link(c.Postgres.Data, converted)
	incarnation := filepath.Join(converted, "holdfast.incarnation")
	succeed(t, errors.Join(os.Remove(incarnation), os.WriteFile(incarnation, []byte("99\n"), 0o644)))
	s.startPostgres()

	x, err := newReleaseSwitch(t.Context(), &s.o, r)
	succeed(t, err)
	for _, crashed := range s.record(change.SwitchRelease(cluster.Correct), x.do) {
		s.restore(crashed)
		f, err := loadRelease(c)
		if succeed(t, err); f.Release != r.Release { // the agent reads the cluster state again
			restarts(t, switchRelease(t.Context(), &s.o, releaseChange{state: r}))
		}
		s.agent(nil, func(a *agent) {
			if a.release.Release != r.Release || a.inst.Incarnation() != r.Primary.Incarnation {
				t.Errorf("after %s: release %+v, incarnation %d", crashed.after, a.release.Release, a.inst.Incarnation())
			}
		})
	}
}

func TestUnknownStepIsAnError(t *testing.T) {
	o := Options{Config: &config.Node{}, recovery: &recoveryProgress{}}
	for name, err := range map[string]error{
		"recovery":  (&recoverer{process: &process{o: o}}).do(t.Context(), change.MoveData),
		"set-aside": yielder{o: o}.do(t.Context(), change.MoveLog),
		"release":   releaseSwitch{}.do(t.Context(), change.MoveLog),
		"upgrade":   new(upgrader).do(t.Context(), change.MoveLog, cluster.Upgrade{}),
	} {
		if _, ok := errors.AsType[change.UnknownStepError](err); !ok {
			t.Errorf("%s: %v", name, err)
		}
	}
}
