// Package nodetest gives tests of the agent's parts a stopped node with real files, and replays what
// a crash after each step would leave of them.
package nodetest

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/cluster/change"
	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/infra/pki"
	"github.com/holdfast-db/holdfast/internal/node/guard"
	"github.com/holdfast-db/holdfast/internal/node/instance"
	"github.com/holdfast-db/holdfast/internal/node/observe"
	"github.com/holdfast-db/holdfast/internal/node/process"
	"github.com/holdfast-db/holdfast/internal/node/profile"
	"github.com/holdfast-db/holdfast/internal/node/quorum"
	"github.com/holdfast-db/holdfast/internal/node/store"
	"github.com/holdfast-db/holdfast/internal/node/transport"
	"github.com/holdfast-db/holdfast/internal/postgres"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// StoppedNode describes a node without data. Its hook appends each role to the file roles.
func StoppedNode(t *testing.T) (o process.Options, roles string) {
	t.Helper()
	var err error
	if o.BinDir, err = postgres.FindBinDir(os.Getenv("HOLDFAST_PG_BINDIR")); err != nil {
		t.Skip(err)
	}
	if os.Geteuid() == 0 {
		o.OSUser = "nobody"
	}
	dir := testenv.Memory(t)
	o.Config, err = config.ParseNode("node.yaml", fmt.Appendf(nil, `
cluster: orders
node: a
state: %[1]s/state
run: %[1]s/run
identity: %[1]s/etc
members: [{name: a, address: "127.0.0.1:%[2]d", postgres: "127.0.0.1:%[3]d"}]
postgres: {data: %[1]s/data}
hooks: {on_role_change: [/bin/sh, -c, "echo $HOLDFAST_ROLE >>%[1]s/roles"]}
`, dir, testenv.Port(t), testenv.Port(t)))
	if err = errors.Join(err, os.Chmod(dir, 0o755)); err != nil {
		t.Fatal(err)
	}
	return o, filepath.Join(dir, "roles")
}

const FormerVoter = 7

func Must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func MustRestart(t *testing.T, err error) {
	t.Helper()
	if !errors.Is(err, process.ErrRestart) {
		t.Fatalf("got %v, want a restart", err)
	}
}

// Survivor is node a, with a data directory and a Raft log. The other member, b, is down.
type Survivor struct {
	t       *testing.T
	Options process.Options
	Root    string // of the files in an image
	images  string
	State   cluster.ClusterState // in its Raft log
	Major   int
}

func NewSurvivor(t *testing.T) *Survivor {
	o, _ := StoppedNode(t)
	c := o.Config
	o.Log, c.Hooks = slog.New(slog.DiscardHandler), config.Hooks{}
	address := func() string { return fmt.Sprintf("127.0.0.1:%d", testenv.Port(t)) }
	c.Members = append(c.Members, config.Member{Name: "b", Address: address(), Postgres: address()})
	ca, err := pki.NewAuthority(c.Cluster, time.Now(), 24*time.Hour)
	Must(t, err)
	id, err := ca.Issue(c.Node, time.Now(), 24*time.Hour)
	Must(t, errors.Join(err, os.MkdirAll(c.Identity, 0o700)))
	Must(t, id.Save(c.Identity))

	s := &Survivor{t: t, Options: o, Root: filepath.Dir(c.State), images: filepath.Dir(c.State) + ".images"}
	Must(t, os.Mkdir(s.images, 0o700))
	t.Cleanup(func() { _ = errors.Join(guard.StopNow(context.Background(), s.Options), os.RemoveAll(s.images)) })
	s.Agent(func(a *Parts) {
		inc, err := a.Inst.Create(a.Proc.Ctx)
		Must(t, err)
		_, history, err := a.Inst.Identity(a.Proc.Ctx)
		Must(t, err)
		s.Major = a.Inst.Major()
		for _, template := range []string{"1", "4"} { // two thirds of the files in an image
			Must(t, os.RemoveAll(filepath.Join(c.Postgres.Data, "base", template)))
		}
		s.State = change.FirstState(cluster.Member{Node: "a", Incarnation: inc}, history, []cluster.Node{{ID: "a", Voter: FormerVoter}, {ID: "b", Voter: 8}}, cluster.Preferred, 1)
		s.State.Membership = a.Proc.Roster.Current()
		s.State.Membership.Version, s.State.CommonFormat = 2, store.Format
		Must(t, a.Proc.Roster.Replace(s.State.Membership))
		a.writeRaftLog(t, s.State)
	})
	return s
}

// Parts are the lowest parts of one run of the agent. Raft is not running.
type Parts struct {
	Proc   *process.Process
	Obs    *observe.Observations
	Store  *store.Store
	Client *transport.Client
	Inst   *instance.Instance
}

// Agent assembles one run of the agent for use.
func (s *Survivor) Agent(use func(*Parts)) {
	p, err := process.New(s.Options)
	Must(s.t, err)
	identity, err := p.LoadIdentity()
	Must(s.t, err)
	p.Ctx, p.Cancel = context.WithCancelCause(s.t.Context())
	l, err := new(net.ListenConfig).Listen(p.Ctx, "tcp", "127.0.0.1:0") // nobody connects
	Must(s.t, err)
	mux := transport.NewMux(l)
	defer func() { _ = mux.Close() }()
	timers := profile.Of(p.Config).RaftTimers()
	p.Timing = profile.Of(p.Config).Timing(0, p.Config.Timing)
	names, addresses := p.PeersOf(p.Roster.Current())
	a := &Parts{Proc: p, Obs: observe.New(p.Self, p.Config.State, p.Alarms, p.Log), Client: transport.NewClient(p.Self, names, addresses, identity.TLS())}
	a.Store = store.New(p, a.Client, nil, 2*timers.Election)
	a.Store.OpenVoter = func(voter uint64, fresh bool, founders []quorum.Voter) (*quorum.Node, error) {
		return quorum.Open(quorum.Options{Dir: p.VoterDir(), ID: voter, Fresh: fresh, Founders: founders, Address: p.Member.Address,
			Listener: mux.Listen(transport.Raft), TLS: identity.TLS(), Timers: timers, Reserve: quorum.DefaultReserve, Log: p.Log})
	}
	a.Inst, err = instance.New(p.InstanceConfig())
	Must(s.t, err)
	defer func() {
		p.Cancel(nil)
		a.Store.Close()
		_ = a.Inst.Close()
	}()
	use(a)
}

// writeRaftLog creates a Raft log that holds only r.
func (a *Parts) writeRaftLog(t *testing.T, r cluster.ClusterState) {
	system, _, err := a.Inst.Identity(a.Proc.Ctx)
	Must(t, err)
	data, err := store.Encode(a.Proc.Config.Cluster, system, r)
	Must(t, err)
	n, err := a.Store.OpenVoter(FormerVoter, true, []quorum.Voter{{ID: FormerVoter, Address: a.Proc.Member.Address}})
	Must(t, err)
	res := n.Propose(a.Proc.Ctx, quorum.Proposal{NextEpoch: uint64(r.Epoch), Data: data})
	Must(t, errors.Join(res.Err, n.Close()))
	if res.Outcome != quorum.Applied {
		t.Fatalf("outcome %s", res.Outcome)
	}
}

func (s *Survivor) StartPostgres() {
	s.Agent(func(a *Parts) {
		done := make(chan cluster.Done, 1)
		a.Inst.Begin(cluster.StartPrimary{ID: 1}, func(e cluster.Event) {
			if d, ok := e.(cluster.Done); ok {
				done <- d
			}
		})
		if d := <-done; !d.OK {
			s.t.Fatal(d.Why)
		}
	})
	if !s.postgresRuns() {
		s.t.Fatal("Postgres did not start")
	}
}

func (s *Survivor) postgresRuns() bool {
	found, _ := filepath.Glob(filepath.Join(s.Options.Config.Run, ".s.PGSQL.*[0-9]"))
	for _, socket := range found {
		if c, err := new(net.Dialer).DialContext(s.t.Context(), "unix", socket); err == nil {
			return c.Close() == nil
		}
	}
	return false
}

// Image is the node's files as a crash after a step leaves them. Steps replace files and do not
// edit them, so it consists of hard links.
type Image struct {
	After change.Step
	dir   string
}

func (s *Survivor) Link(from, to string) {
	if out, err := exec.CommandContext(s.t.Context(), "cp", "-al", from+"/.", to).CombinedOutput(); err != nil {
		s.t.Fatalf("%v: %s", err, out)
	}
}

func (s *Survivor) Capture(after change.Step) Image {
	dir, err := os.MkdirTemp(s.images, "")
	Must(s.t, err)
	s.Link(s.Root, dir)
	return Image{after, dir}
}

func (s *Survivor) Restore(x Image) {
	Must(s.t, os.RemoveAll(s.Root))
	s.Link(x.dir, s.Root)
}

// Record executes a list, and returns an image for each step.
func (s *Survivor) Record(steps []change.Step, do func(context.Context, change.Step) error) (images []Image) {
	err := process.RunSteps(s.t.Context(), steps, func(ctx context.Context, step change.Step) error {
		Must(s.t, do(ctx, step))
		if step == change.StopPostgres && s.postgresRuns() {
			s.t.Fatal("Postgres still runs")
		}
		images = append(images, s.Capture(step))
		return nil
	})
	if slices.Contains(steps, change.Restart) {
		MustRestart(s.t, err)
	}
	return images
}

// CrashTwice calls finish on the files of x, and on those after each step that resume records from there.
func (s *Survivor) CrashTwice(x Image, resume func() []Image, finish func(when string)) {
	s.Restore(x)
	again := resume()
	s.Restore(x)
	finish("after " + string(x.After))
	for _, y := range again {
		s.Restore(y)
		finish(fmt.Sprintf("after %s, and then %s", x.After, y.After))
	}
}
