package ssh

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"strings"
	"sync"
	"time"

	"github.com/holdfast-db/holdfast/internal/infra/pki"
	"github.com/holdfast-db/holdfast/internal/infra/remote"
	"github.com/holdfast-db/holdfast/internal/lab/place"
	"github.com/holdfast-db/holdfast/internal/lab/place/ssh/agent"
)

const (
	defaultAbandonAfter = 30 * time.Minute
	cleanTimeout        = 5 * time.Minute
)

// Site is an open Fleet in the user's process. It is a place.Remote. NewPlace
// runs deployments from this process instead, in place of a detached runner.
type Site struct {
	fleet    *Fleet
	id       string // tells this run's work directories from another run's
	machines []*machine
	pool     *pool
	mirrorMB int // the size of a DRBD volume
	closed   sync.Once

	mu     sync.Mutex // guards volume
	volume Volume     // the current deployment's, or nil
}

var _ place.Remote = (*Site)(nil)

// machine is the launcher's view of a server.
type machine struct {
	*Server
	found survey

	mu  sync.Mutex // held while its power changes
	off bool       // from the request for a cut until the agent is back
}

// Open checks every server, installs packages and starts the agents. On error it
// removes everything but the packages.
func (f *Fleet) Open(ctx context.Context, needs place.Needs) (_ *Site, err error) {
	found, err := f.inspect(ctx, needs)
	if err != nil {
		return nil, err
	}
	s := &Site{fleet: f, id: rand.Text()}
	// A new server's clock may be wrong by its time zone.
	notBefore, validity := time.Now().Add(-48*time.Hour), 365*24*time.Hour
	ca, err := pki.NewAuthority("lab", notBefore, validity)
	if err != nil {
		return nil, err
	}
	h := handoff{Client: f.Client, Private: privatePorts(needs), TimeoutFactor: f.TimeoutFactor}
	if h.Identity, err = ca.Issue("runner", notBefore, validity); err != nil {
		return nil, err
	}
	for i, server := range f.Servers {
		s.machines = append(s.machines, &machine{Server: server, found: found[i]})
		h.Servers = append(h.Servers, endpoint{server.Name, netip.AddrPortFrom(found[i].addr, uint16(f.agentPort())), server.Disks, server.cutMethod()})
	}
	s.pool = newPool(h, s.Serve, s.dial)
	err = remote.Each(s.machines, func(i int, m *machine) error {
		identity, err := ca.Issue(fmt.Sprintf("agent%d", i), notBefore, validity)
		if err != nil {
			return err
		}
		return s.prepare(ctx, m, h.Servers[i].Agent, identity)
	})
	if err == nil {
		s.pool.Site, err = s.describe(ctx, needs)
	}
	if err == nil {
		err = s.checkDRBD(ctx, needs)
	}
	if err != nil {
		return nil, errors.Join(err, s.Close(context.WithoutCancel(ctx)))
	}
	return s, nil
}

// claimScript fails if another run has the server.
const claimScript = `mkdir "$1"
echo "$2" >"$1/run"
(umask 077; cat >"$3")
[ -z "$4" ] || ln -s "$4" "$5"
sync "$1/run" "$3" "$1" "$1/.."`

func (s *Site) prepare(ctx context.Context, m *machine, listen netip.AddrPort, identity pki.Identity) error {
	c := agent.Config{
		Version: agent.Version, Listen: listen, SSHPort: m.found.SSHPort, Identity: identity,
		AbandonAfter: cmp.Or(s.fleet.abandonAfter, defaultAbandonAfter), Sysrq: m.Sysrq, LauncherBootID: agent.BootID(),
	}
	for name, d := range m.found.disks {
		c.Disks = append(c.Disks, agent.Disk{Dir: m.Disks[name], MountPoint: d.MountPoint, Created: d.State == remote.DirMissing})
	}
	config, err := json.Marshal(c)
	if err != nil {
		return err
	}
	// The claim is never interrupted, because it could then arrive after the clean-up.
	claim := remote.Shell(claimScript, agent.WorkDir, s.id, agent.ConfigFile, m.Binary, agent.Program)
	if err := m.SSH.Exec(context.WithoutCancel(ctx), remote.Cmd{Args: claim, Stdin: bytes.NewReader(config)}); err != nil {
		return err
	}
	if missing := m.found.missing; len(missing) > 0 {
		s.progress("%s: installing %s", m.Name, strings.Join(missing, ", "))
		if err := m.SSH.Install(ctx, missing...); err != nil {
			return err
		}
		facts, err := m.SSH.Inspect(ctx)
		if err != nil {
			return err
		}
		m.found.Postgres = facts.Postgres
	}
	if m.Binary == "" {
		s.progress("%s: uploading holdfast", m.Name)
		if err := m.SSH.Upload(ctx, s.fleet.Binary, agent.Program, 0o755); err != nil {
			return err
		}
	}
	if err := ctx.Err(); err != nil {
		return err
	}
	return m.startAgent(context.WithoutCancel(ctx))
}

func (m *machine) startAgent(ctx context.Context) error {
	if _, err := m.SSH.Run(ctx, agent.Program, "lab-agent", "start"); err != nil {
		return fmt.Errorf("start the lab agent: %w", err)
	}
	return nil
}

func (s *Site) progress(format string, args ...any) {
	if s.fleet.Progress != nil {
		s.fleet.Progress(fmt.Sprintf(format, args...))
	}
}

// dial connects this process to an agent.
func (s *Site) dial(ctx context.Context, to *server) (net.Conn, error) {
	m := s.machines[to.index]
	if m.Dial != nil {
		return m.Dial(ctx, to.Agent.String())
	}
	near, far := net.Pipe()
	ctx, cancel := context.WithCancel(context.WithoutCancel(ctx))
	go func() {
		_ = m.SSH.Exec(ctx, remote.Cmd{Args: []string{agent.Program, "lab-agent", "tunnel"}, Stdin: far, Stdout: far})
		_ = far.Close()
	}()
	return tunnel{near, cancel}, nil
}

// tunnel is a connection through an ssh process.
type tunnel struct {
	net.Conn
	kill context.CancelFunc
}

func (t tunnel) Close() error {
	t.kill()
	return t.Conn.Close()
}

// Info implements place.Site.
func (s *Site) Info() place.Info { return s.pool.Site }

// NewPlace implements place.Site.
func (s *Site) NewPlace(ctx context.Context) (place.Place, error) { return s.pool.NewPlace(ctx) }

// Exec implements place.Remote.
func (s *Site) Exec(ctx context.Context, args []string, stdin io.Reader, stdout, stderr io.Writer) error {
	client := s.machines[len(s.machines)-1]
	return client.SSH.Exec(ctx, remote.Cmd{Args: append([]string{agent.Program}, args...), Stdin: stdin, Stdout: stdout, Stderr: stderr})
}

// RunnerDir implements place.Remote.
func (s *Site) RunnerDir() string { return agent.WorkDir + "/runner" }

// Handoff implements place.Remote.
func (s *Site) Handoff() ([]byte, error) { return json.Marshal(s.pool.handoff) }

// Discard takes the place of Close for servers that are about to be deleted.
func (s *Site) Discard() { s.closed.Do(s.pool.disconnect) }

// Close powers on the servers that the run left off, and removes the run from each.
func (s *Site) Close(ctx context.Context) (err error) {
	s.closed.Do(func() {
		s.pool.disconnect()
		err = s.reset(ctx)
		// A server that does not boot uses up ctx, and the others must still be cleaned.
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), cleanTimeout)
		defer cancel()
		err = errors.Join(err, remote.Each(s.machines, func(_ int, m *machine) error {
			if _, err := clean(ctx, m.SSH, s.id); err != nil {
				return fmt.Errorf("clean up (try again with `holdfast lab clean`): %w", err)
			}
			return nil
		}))
	})
	return err
}

// An agent that never started has created nothing outside the work directory.
const cleanScript = `[ -d "$1" ] || exit 0
[ -z "$2" ] || [ "$(cat "$1/run")" = "$2" ] || exit 0
if [ -e "$1/agent.pid" ]; then "$3" lab-agent clean; else rm -rf "$1"; fi
echo removed`

// clean removes the run with the given id from a server, or any run if id is empty.
func clean(ctx context.Context, h remote.Host, id string) (removed bool, err error) {
	out, err := h.Script(ctx, cleanScript, agent.WorkDir, id, agent.Program)
	return out != "", err
}
