// Package rqlite deploys three rqlite voters. It follows rqlite's manual and has
// not been run against rqlited; TestRealServer does that where it is installed.
package rqlite

import (
	"context"
	"crypto/rand"
	"fmt"
	"slices"
	"sync"
	"time"

	api "github.com/holdfast-db/holdfast/internal/lab/driver/rqlite"
	"github.com/holdfast-db/holdfast/internal/lab/place"
	"github.com/holdfast-db/holdfast/internal/lab/result"
	"github.com/holdfast-db/holdfast/internal/lab/setup"
	"github.com/holdfast-db/holdfast/internal/lab/setup/s3"
)

const (
	deadline     = 90 * time.Second
	probeTimeout = 2 * time.Second
)

var program = setup.Program{Name: "rqlited", Portable: true, Install: "download rqlite from rqlite.io and put rqlited on the PATH"}

// Kinds returns the rqlite setups.
func Kinds() []setup.Kind {
	kind := func(name, about string, queue bool) setup.Kind {
		return setup.Kind{
			Name: name, About: about, Engine: "rqlite", Hosts: 3, Standbys: 2, Heals: 5 * time.Second,
			Unverified: "never run against rqlited",
			Caveats:    []string{"The rqlite setups are unverified: they follow rqlite's manual and were not tested against rqlited."},
			Programs:   []setup.Program{program}, Optional: true,
			Faults: []setup.Fault{setup.HostPower, setup.StandbyPower, setup.SiteLost},
			Scans:  []setup.Scan{setup.BySequence},
			New:    func() setup.System { return &cluster{queue: queue} },

			NewArchiving: func() setup.System { return &archiving{cluster: cluster{queue: queue}} }, ArchiveInterval: backupInterval,
		}
	}
	return []setup.Kind{
		kind("rqlite", "three rqlite voters; a write waits for Raft", false),
		kind("rqlite-queue", "three rqlite voters; a queued write is acknowledged before Raft", true),
	}
}

type cluster struct {
	queue    bool
	env      setup.Env
	password string
	files    map[string][]byte // written to each host's memory at every start
	bucket   *s3.Server        // nil without backups
	nodes    []*node
	leader   *node
	marker   uint64 // the last value written to lab_marker
}

func (c *cluster) Deploy(ctx context.Context, env setup.Env) error {
	c.env, c.password = env, rand.Text()
	for _, h := range env.Hosts {
		c.nodes = append(c.nodes, c.newNode(h))
	}
	if err := c.configure(); err != nil {
		return err
	}
	return c.Start(ctx)
}

func (c *cluster) Start(ctx context.Context) error {
	_, err := c.Rejoin(ctx)
	return err
}

func (c *cluster) Stop(ctx context.Context) error {
	return setup.Each(c.nodes, func(n *node) error {
		unit := n.unit
		n.unit = nil
		if unit == nil || !setup.Powered(n.host) {
			return nil
		}
		return unit.Stop(ctx, c.env.Timeout(deadline))
	})
}

// Promise is unbounded where rqlite documents loss: in the queue, and between backups.
func (c *cluster) Promise(f setup.Fault) setup.Bound {
	if c.queue || f == setup.SiteLost {
		return setup.Bound{Lose: result.LoseUnbounded}
	}
	return setup.Bound{Lose: result.LoseNothing}
}

func (c *cluster) Versions(ctx context.Context) (map[string]string, error) {
	version, err := setup.Shell(ctx, c.leader.host, `"$1" -version 2>&1 | head -n 1`, c.leader.program)
	return map[string]string{"rqlite": version}, err
}

func (c *cluster) Primary() place.Host { return c.leader.host }

func (c *cluster) Standbys() (hosts []place.Host) {
	for _, n := range c.nodes {
		if n != c.leader {
			hosts = append(hosts, n.host)
		}
	}
	return hosts
}

func (c *cluster) powered() []*node {
	return slices.DeleteFunc(slices.Clone(c.nodes), func(n *node) bool { return !setup.Powered(n.host) })
}

func (c *cluster) nodeOn(h place.Host) *node {
	return c.nodes[slices.IndexFunc(c.nodes, func(n *node) bool { return n.host == h })]
}

func (c *cluster) Recover(ctx context.Context) (setup.Recovery, error) {
	return c.Settle(ctx, time.Now())
}

// Settle waits for a node that can commit an entry to the Raft log.
func (c *cluster) Settle(ctx context.Context, _ time.Time) (setup.Recovery, error) {
	ctx, cancel := c.env.Within(ctx, deadline)
	defer cancel()
	before := c.leader
	err := setup.Until(ctx, "rqlite has a leader", func() (found bool, err error) {
		for _, n := range c.powered() {
			if err = c.probe(ctx, n, api.Strong); err == nil {
				c.leader = n
				return true, nil
			}
		}
		return false, err
	})
	if err != nil {
		return setup.Recovery{}, fmt.Errorf("%w: %w", setup.ErrNoStart, err)
	}
	rec := setup.Recovery{How: "the leader kept its role", Done: time.Now()}
	if c.leader != before {
		rec.How, rec.Promoted = "the voters elected a new leader", rec.Done
	}
	return rec, nil
}

func (c *cluster) probe(ctx context.Context, n *node, level api.Level) error {
	ctx, cancel := c.env.Within(ctx, probeTimeout)
	defer cancel()
	_, err := n.Query(ctx, level, "SELECT count(*) FROM sqlite_master")
	return err
}

func (c *cluster) Rejoin(ctx context.Context) (setup.Recovery, error) {
	return c.bringUp(ctx, c.nodes...)
}

func (c *cluster) Return(ctx context.Context, h place.Host) (setup.Recovery, error) {
	return c.bringUp(ctx, c.nodeOn(h))
}

func (c *cluster) bringUp(ctx context.Context, nodes ...*node) (setup.Recovery, error) {
	err := setup.Each(nodes, func(n *node) error {
		if n.unit != nil && setup.Powered(n.host) {
			return nil
		}
		if err := c.install(ctx, n); err != nil {
			return err
		}
		return c.launch(ctx, n, c.voterArgs(n)...)
	})
	if err == nil {
		_, err = c.Recover(ctx)
	}
	if err == nil {
		err = c.awaitReplication(ctx)
	}
	return setup.Recovery{How: "rqlite restarted and caught up from the leader", Done: time.Now()}, err
}

func (c *cluster) awaitReplication(ctx context.Context) error {
	ctx, cancel := c.env.Within(ctx, deadline)
	defer cancel()
	err := setup.Each(c.powered(), func(n *node) error {
		return setup.UntilSlowly(ctx, n.host.Name()+" has caught up", func() (bool, error) {
			err := n.CaughtUp(ctx)
			return err == nil, err
		})
	})
	if err != nil {
		return fmt.Errorf("%w: %w", setup.ErrNotWhole, err)
	}
	return nil
}

// ReadLevels asks the node that was the leader before the fault.
func (c *cluster) ReadLevels(ctx context.Context) map[string]bool {
	var mu sync.Mutex
	answers := map[string]bool{}
	err := setup.Each([]api.Level{api.None, api.Weak, api.Linearizable, api.Strong}, func(level api.Level) error {
		err := c.probe(ctx, c.leader, level)
		mu.Lock()
		defer mu.Unlock()
		answers[string(level)] = err == nil
		return err
	})
	c.env.Trace("reads by level: %v (%v)", answers, err)
	return answers
}
