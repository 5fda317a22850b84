package node

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"

	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/node/instance"
)

// Reload says what waits after the configuration was read anew.
type Reload struct {
	Postgres []string `json:"postgres,omitempty"` // settings that wait for a restart of Postgres
	Agent    []string `json:"agent,omitempty"`    // keys that wait for one of the agent
}

// errConfig marks a configuration that was not taken: all goes on as before.
var errConfig = errors.New("configuration rejected")

// reloaded is the configuration with what was last reloaded of it.
type reloaded struct {
	mu   sync.Mutex
	last *config.Node
}

func (r *reloaded) config(begun *config.Node) *config.Node {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.last == nil {
		return begun
	}
	return r.last
}

// reload has Postgres go by the settings and rules that the configuration has now.
func (a *agent) reload(ctx context.Context) (out Reload, err error) {
	a.reloaded.mu.Lock()
	defer a.reloaded.mu.Unlock()
	if a.o.Reread == nil {
		return out, errors.New("this agent cannot reload its configuration: restart it")
	}
	next, err := a.o.Reread(ctx)
	if err != nil {
		return out, fmt.Errorf("%w: %w", errConfig, err)
	}
	if err := a.reloadHostServices(next); err != nil {
		return out, fmt.Errorf("%w: %w", errConfig, err)
	}
	c := *a.c
	c.Postgres.TLS, c.Hooks = next.Postgres.TLS, next.Hooks
	c.Postgres.Settings, c.Postgres.HBA, c.Postgres.SlotCap = next.Postgres.Settings, next.Postgres.HBA, next.Postgres.SlotCap
	c.Archive, c.FromArchive = next.Archive, next.FromArchive
	out.Agent = c.Differs(next)
	a.reloaded.last = &c
	if a.inst != nil {
		a.backups.Configure(c.Archive)
		out.Postgres, err = a.inst.Renew(ctx, ownOf(&c))
	}
	a.log.Info("configuration reloaded", "pending_postgres_restart", strings.Join(out.Postgres, ", "), "pending_agent_restart", strings.Join(out.Agent, ", "), "err", err)
	return out, err
}

func ownOf(c *config.Node) instance.Own {
	slots, _ := config.ParseBytes(c.Postgres.SlotCap) // was checked
	return instance.Own{Settings: c.Postgres.Settings, HBA: c.Postgres.HBA, SlotCap: slots}
}
