// Package managed runs Postgres under a failover manager, such as holdfast or Patroni.
package managed

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/holdfast-db/holdfast/internal/lab/place"
	"github.com/holdfast-db/holdfast/internal/lab/setup"
	"github.com/holdfast-db/holdfast/internal/lab/setup/pg"
)

// What a self-healing setup is given to do by itself. It is generous: how long
// it took is measured, and a setup that needs longer did not come back.
const (
	healDeadline = 2 * time.Minute
	fullDeadline = 2 * time.Minute // until everybody is back, with a base backup on the way
	AgentGrace   = 45 * time.Second
)

// Product is what differs between failover managers.
type Product interface {
	// Configure writes a member's files, when it is new or has lost its disk.
	Configure(ctx context.Context, c *Cluster, m *Member) error
	// Services are the programs on a member's host, the agent last.
	Services(c *Cluster, m *Member) []setup.Service
	// SocketDir is the directory of the server's Unix socket.
	SocketDir(m *Member) string
	// CreateLogin creates the clients' role after the first start.
	CreateLogin(ctx context.Context, c *Cluster) (setup.Login, error)
	Versions(ctx context.Context, c *Cluster) (map[string]string, error)
	// Promise is the loss that the product's documentation allows.
	Promise(f setup.Fault) setup.Bound

	// Health is the agent's HTTP server. Only the primary answers GET /primary with 200.
	Health(m *Member) setup.API
	// Synchronous is how many of the standbys are synchronous in a healthy cluster.
	Synchronous(standbys int) int
	// Ready returns an error while the synchronous standby could not take over.
	Ready(ctx context.Context, sync *Member) error
	// MissesPrimary reports whether a line of an agent's log means that it has detected a failure.
	MissesPrimary(line string) bool

	// Switchover returns when the request has been accepted.
	Switchover(ctx context.Context, c *Cluster, from, to *Member) error
	// Replace lets a member rejoin that has lost its disk. operator reports a manual step.
	Replace(ctx context.Context, c *Cluster, m *Member) (operator bool, err error)
	// Halt stops the servers cleanly, without a failover.
	Halt(ctx context.Context, c *Cluster, prim *Member, others []*Member) error
}

// Cluster is what setups share that fail over by themselves: on each host an
// agent runs Postgres, perhaps beside other services. The lab powers hosts on,
// starts what their service manager would start, and waits.
type Cluster struct {
	Product Product
	// Router, if set, prepares a Route once the cluster runs. The lab's client then uses that.
	Router func(context.Context) (*Route, error)

	Env      setup.Env
	Members  []*Member
	Password string // of the superuser, where that has one
	clients  setup.Login
	route    *Route
	primary  int // as last confirmed
	sync     int // a standby that its commits wait for, as last seen
}

// Member is one host with its Postgres, which the agent there starts and stops.
type Member struct {
	Host     place.Host
	PG       *pg.Instance
	units    []*setup.Unit // in the order of Product.Services; nil before the first start
	log      *setup.LineWatch
	Replaced bool // its disk was lost once, so it is not among the founders any more
}

func (c *Cluster) Promise(f setup.Fault) setup.Bound { return c.Product.Promise(f) }

func (c *Cluster) Deploy(ctx context.Context, env setup.Env) error {
	c.Env, c.Password = env, rand.Text()
	for _, h := range env.Hosts {
		server, err := pg.NewInstance(ctx, env, h, c.Password)
		if err != nil {
			return err
		}
		m := &Member{Host: h, PG: server, log: setup.WatchLines(env.Log(h.Name()), c.Product.MissesPrimary)}
		m.PG.SockDir = c.Product.SocketDir(m)
		c.Members = append(c.Members, m)
	}
	err := setup.Each(c.Members, func(m *Member) error { return c.Product.Configure(ctx, c, m) })
	if err != nil {
		return err
	}
	if err := c.Start(ctx); err != nil {
		return err
	}
	if c.clients, err = c.Product.CreateLogin(ctx, c); err != nil {
		return fmt.Errorf("enable client access: %w", err)
	}
	if c.Router != nil {
		if c.route, err = c.Router(ctx); err != nil {
			return fmt.Errorf("set up the application's route: %w", err)
		}
	}
	flush, _ := setup.Flusher(env.Hosts)
	return errors.Join(flush(ctx), c.startRouter(ctx))
}

// Start starts the services of every host and waits until all is well.
func (c *Cluster) Start(ctx context.Context) error {
	if err := setup.Each(c.Members, func(m *Member) error { return c.up(ctx, m) }); err != nil {
		return err
	}
	if err := c.full(ctx); err != nil {
		return err
	}
	return c.startRouter(ctx)
}

// up starts what is to run on a host that has power and does not run there.
func (c *Cluster) up(ctx context.Context, m *Member) error {
	pass := m.PG.PassLine() // for programs of the lab; the directory is in memory
	if err := m.Host.Put(ctx, m.PG.PassFile, []byte(pass), 0o600); err != nil {
		return err
	}
	m.down()
	m.units = nil
	for _, s := range c.Product.Services(c, m) {
		s.Cmd.Stdout, s.Cmd.Stderr = m.log, m.log
		k, err := setup.StartUnit(ctx, m.Host, s, c.Env.Trace)
		if err != nil {
			return err
		}
		m.units = append(m.units, k)
	}
	return nil
}

// down lets go of services whose host lost its power.
func (m *Member) down() {
	for _, k := range m.units {
		k.Release()
	}
}

func (m *Member) Agent() *setup.Unit {
	if len(m.units) == 0 {
		return nil
	}
	return m.units[len(m.units)-1]
}

// powerOn brings a host back whose power was cut, with what runs on it. operator
// says that somebody had to help.
func (c *Cluster) powerOn(ctx context.Context, m *Member) (empty, operator bool, err error) {
	if pc, ok := m.Host.(place.PowerCycler); ok && pc.Powered() {
		return false, false, nil
	}
	if err := setup.PowerOn(ctx, m.Host); err != nil {
		return false, false, err
	}
	if empty, err = m.PG.Empty(ctx); err != nil {
		return empty, false, err
	}
	if empty {
		if operator, err = c.Product.Replace(ctx, c, m); err != nil {
			return empty, operator, fmt.Errorf("replace member %s after its disk was lost: %w", m.PG.Name, err)
		}
		if err := c.Product.Configure(ctx, c, m); err != nil {
			return empty, operator, err
		}
	}
	return empty, operator, c.up(ctx, m)
}

// Stop stops the servers so that nobody takes over, and then all else.
func (c *Cluster) Stop(ctx context.Context) error {
	if err := c.stopRouter(ctx); err != nil {
		return err
	}
	prim := c.Members[c.primary]
	if i, _, err := c.find(ctx, -1); err == nil {
		prim = c.Members[i]
	}
	others := slices.DeleteFunc(slices.Clone(c.Members), func(m *Member) bool { return m == prim })
	if err := c.Product.Halt(ctx, c, prim, others); err != nil {
		return err
	}
	return setup.Each(c.Members, func(m *Member) error {
		for _, k := range slices.Backward(m.units) {
			if err := k.Stop(ctx, c.Env.Timeout(AgentGrace)); err != nil {
				return err
			}
		}
		m.units = nil
		return nil
	})
}

func (c *Cluster) Versions(ctx context.Context) (map[string]string, error) {
	v, err := c.Product.Versions(ctx, c)
	if err != nil {
		return nil, err
	}
	v["postgres"], err = c.Members[0].PG.Version(ctx)
	return v, err
}

func (c *Cluster) Instance() *pg.Instance { return c.Members[c.primary].PG }

func (c *Cluster) Primary() place.Host { return c.Members[c.primary].Host }

// Standbys has the one first that commits wait for, where there is one such.
func (c *Cluster) Standbys() []place.Host {
	var hs []place.Host
	for i, m := range c.Members {
		switch i {
		case c.primary:
		case c.sync:
			hs = append([]place.Host{m.Host}, hs...)
		default:
			hs = append(hs, m.Host)
		}
	}
	return hs
}

func (c *Cluster) Postgres(h place.Host) *pg.Instance {
	if m := c.on(h); m != nil {
		return m.PG
	}
	return nil
}

func (c *Cluster) on(h place.Host) *Member {
	for _, m := range c.Members {
		if m.Host == h {
			return m
		}
	}
	return nil
}

// SignalAgent sends a signal to the agent on h alone.
func (c *Cluster) SignalAgent(h place.Host, sig int) error {
	m := c.on(h)
	if m == nil || m.Agent() == nil {
		return fmt.Errorf("no agent runs on %s", h.Name())
	}
	return m.Agent().Signal(sig)
}

func (c *Cluster) Kill(ctx context.Context, h place.Host) error { return c.Postgres(h).Kill(ctx) }

func (c *Cluster) CancelWaits(ctx context.Context) (stop func() (int, error), err error) {
	return c.Instance().CancelWaits(ctx)
}

func (c *Cluster) KeepDown(ctx context.Context, h place.Host) (release func() error, err error) {
	return c.Postgres(h).KeepDown(ctx)
}

// PrimaryMember returns the primary as last confirmed.
func (c *Cluster) PrimaryMember() *Member { return c.Members[c.primary] }
