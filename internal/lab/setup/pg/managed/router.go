package managed

import (
	"context"
	"io"
	"time"

	"github.com/holdfast-db/holdfast/internal/lab/setup"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// Route is a program on the client's host through which an application reaches the primary.
type Route struct {
	Service  setup.Service
	Endpoint setup.Endpoint
	Warmup   time.Duration // until it has checked every server

	unit *setup.Unit
}

// startRouter does nothing unless the cluster is deployed with a router.
func (c *Cluster) startRouter(ctx context.Context) (err error) {
	if c.route == nil || c.route.unit != nil {
		return nil
	}
	service, name := c.route.Service, c.route.Service.Name
	log := setup.WatchLines(io.Discard, func(line string) bool {
		c.Env.Trace("%s: %s", name, line)
		return false
	})
	service.Cmd.Stdout, service.Cmd.Stderr = log, log
	c.route.unit, err = setup.StartUnit(ctx, c.Env.Client, service, c.Env.Trace)
	wait.Sleep(ctx, c.route.Warmup)
	return err
}

func (c *Cluster) stopRouter(ctx context.Context) error {
	if c.route == nil || c.route.unit == nil {
		return nil
	}
	defer func() { c.route.unit = nil }()
	return c.route.unit.Stop(ctx, c.Env.Timeout(AgentGrace))
}
