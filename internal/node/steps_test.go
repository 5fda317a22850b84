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
	"slices"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/cluster/change"
	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/infra/pki"
	"github.com/holdfast-db/holdfast/internal/node/transport"
	"github.com/holdfast-db/holdfast/internal/postgres"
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

// stoppedNode describes a node without data. Its hook appends each role to the file roles.
func stoppedNode(t *testing.T) (o Options, roles string) {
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
