package ssh

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"sync/atomic"
	"time"

	"github.com/holdfast-db/holdfast/internal/infra/pki"
	"github.com/holdfast-db/holdfast/internal/infra/remote"
	"github.com/holdfast-db/holdfast/internal/lab/place"
	"github.com/holdfast-db/holdfast/internal/lab/place/ssh/agent"
)

// handoff is all that the runner knows of a site.
type handoff struct {
	Site          place.Info
	Identity      pki.Identity
	Servers       []endpoint
	Client        ClientMode
	Private       []int // see agent.Firewall
	TimeoutFactor float64
}

type endpoint struct {
	Name  string
	Agent netip.AddrPort
	Disks map[string]string
	Cut   cutMethod
}

// pool is the runner's site: the servers on which deployments take turns.
type pool struct {
	handoff
	servers  []*server
	launcher place.Call
	dial     dialer
	onClient bool        // this process runs on the client host
	busy     atomic.Bool // a deployment has the servers
	dirty    atomic.Bool // the launcher may have something to undo
}

type dialer func(context.Context, *server) (net.Conn, error)

// server is the runner's view of a server.
type server struct {
	endpoint
	index int
	agent atomic.Pointer[agent.Client] // the latest connection; not nil once there is a deployment
}

func (s *server) connected() bool {
	c := s.agent.Load()
	return c != nil && !c.Closed()
}

func (s *server) disconnect() {
	if c := s.agent.Load(); c != nil {
		c.Close()
	}
}

func newPool(h handoff, launcher place.Call, dial dialer) *pool {
	p := &pool{handoff: h, launcher: launcher, dial: dial}
	for i, e := range h.Servers {
		p.servers = append(p.servers, &server{endpoint: e, index: i})
	}
	return p
}

// Join is the place.Kind.Join of every place that opens a Fleet.
func Join(ctx context.Context, data []byte, launcher place.Call) (place.Site, error) {
	var h handoff
	if err := json.Unmarshal(data, &h); err != nil {
		return nil, fmt.Errorf("read the list of servers: %w", err)
	}
	p := newPool(h, launcher, func(ctx context.Context, to *server) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "tcp", to.Agent.String())
	})
	p.onClient = true
	if err := remote.Each(p.servers, func(_ int, s *server) error { return p.connect(ctx, s) }); err != nil {
		p.disconnect()
		return nil, err
	}
	return p, nil
}

func (p *pool) Info() place.Info { return p.Site }

func (p *pool) Close(context.Context) error {
	p.disconnect()
	return nil
}

func (p *pool) disconnect() {
	for _, s := range p.servers {
		s.disconnect()
	}
}

func (p *pool) scaled(d time.Duration) time.Duration {
	return time.Duration(float64(d) * cmp.Or(p.TimeoutFactor, 1))
}

func (p *pool) connect(ctx context.Context, s *server) error {
	if s.connected() {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, p.scaled(30*time.Second))
	defer cancel()
	var client *agent.Client
	conn, err := p.dial(ctx, s)
	if err == nil {
		client, err = agent.Connect(ctx, conn, p.Identity)
	}
	if err != nil {
		return fmt.Errorf("connect to the lab agent on %s at %s: %w; check that firewalls allow TCP between the servers", s.Name, s.Agent, err)
	}
	s.agent.Store(client)
	return nil
}

// ask sends a request about servers to the launcher.
func (p *pool) ask(ctx context.Context, req request, servers ...*server) (string, error) {
	for _, s := range servers {
		req.Servers = append(req.Servers, s.index)
	}
	data, err := json.Marshal(req)
	if err != nil {
		return "", err
	}
	data, err = p.launcher(ctx, data)
	return string(data), err
}

// revive has the launcher bring back a server's agent, and connects to it.
func (p *pool) revive(ctx context.Context, s *server) error {
	if _, err := p.ask(ctx, request{Op: opOn}, s); err != nil {
		return err
	}
	return p.connect(ctx, s)
}

// NewPlace first undoes the power cuts and the volume of the previous deployment.
func (p *pool) NewPlace(ctx context.Context) (_ place.Place, err error) {
	if p.busy.Swap(true) {
		return nil, errors.New("another deployment is using the servers")
	}
	defer func() { p.busy.Store(err == nil) }()
	if p.dirty.Load() {
		if _, err := p.ask(ctx, request{Op: opReset}); err != nil {
			return nil, err
		}
		p.dirty.Store(false)
	}
	err = remote.Each(p.servers, func(_ int, s *server) error {
		if p.connect(ctx, s) == nil {
			return nil
		}
		return p.revive(ctx, s)
	})
	if err != nil {
		return nil, err
	}
	return &deployment{pool: p, cuts: map[direction]bool{}}, nil
}
