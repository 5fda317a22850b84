package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/infra/notify"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/node/instance"
	"github.com/holdfast-db/holdfast/internal/node/lineage"
	"github.com/holdfast-db/holdfast/internal/node/process"
	"github.com/holdfast-db/holdfast/internal/node/status"
)

// reloader applies changes of node.yaml to a running agent.
type reloader struct {
	*process.Process
	host    *hostServices
	inst    *instance.Instance
	archive *archiveLink
	notify  *status.Notifications

	pending        atomic.Bool              // see api.Local.PendingReload
	pendingRestart atomic.Pointer[[]string] // see api.Local.PendingAgentRestart

	mu   sync.Mutex
	last *config.Node
}

// config returns the configuration in force.
func (r *reloader) config() *config.Node {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.configLocked()
}

func (r *reloader) configLocked() *config.Node {
	c := *cmp.Or(r.last, r.Config)
	if r.inst != nil {
		c.Postgres.HBA = r.inst.OwnRules()
	}
	return &c
}

// applyHeldRules tries the rules that the instance has held back at the agent's start, and applies them.
func (r *reloader) applyHeldRules(ctx context.Context) {
	r.mu.Lock()
	defer r.mu.Unlock()
	now := r.configLocked()
	if r.last != nil || sameSettings(now, r.Config) {
		return
	}
	err := r.trySettings(ctx, now, r.Config)
	if err == nil {
		_, err = r.inst.Renew(ctx, process.OwnSettings(r.Config))
	}
	if err != nil && ctx.Err() == nil {
		r.Log.Error("cannot apply the client rules of node.yaml; keeping the previous ones", "error", err)
	}
}

// reload applies the current node.yaml.
func (r *reloader) reload(ctx context.Context) (out api.Reload, err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.Options.Reread == nil {
		return out, errors.New("this agent cannot reload its configuration: restart it")
	}
	next, err := r.Options.Reread(ctx)
	if err == nil {
		err = r.trySettings(ctx, r.configLocked(), next)
	}
	if err != nil {
		return out, fmt.Errorf("%w: %w", process.ErrConfig, err)
	}
	if lineage.OriginOf(next) != lineage.OriginOf(cmp.Or(r.last, r.Config)) { // the next start would refuse it
		if err := lineage.CheckOrigin(ctx, next); err != nil {
			return out, fmt.Errorf("%w: %w", process.ErrConfig, err)
		}
	}
	if err := r.host.reload(next); err != nil {
		return out, fmt.Errorf("%w: %w", process.ErrConfig, err)
	}
	c := r.reloaded(next)
	out.Agent, out.Ignored = r.leftOut(next)
	r.last = c
	r.pending.Store(false)
	r.notify.Configure(c.Notify)
	if r.inst != nil {
		r.archive.backups.Configure(c.Archive)
		r.archive.pages.configure(c.PageCheck)
		out.Postgres, err = r.inst.Renew(ctx, process.OwnSettings(c))
	}
	r.Log.Info("configuration reloaded", "pending_postgres_restart", strings.Join(out.Postgres, ", "), "pending_agent_restart", strings.Join(out.Agent, ", "), "error", err)
	return out, err
}

// reloaded returns the configuration that a reload of next puts in force.
func (r *reloader) reloaded(next *config.Node) *config.Node {
	c := *r.Config
	c.Postgres.TLS, c.Hooks, c.Notify = next.Postgres.TLS, next.Hooks, next.Notify
	c.Postgres.Settings, c.Postgres.HBA, c.Postgres.SlotCap = next.Postgres.Settings, next.Postgres.HBA, next.Postgres.SlotCap
	c.Archive, c.FromArchive, c.PageCheck, c.Replay = next.Archive, next.FromArchive, next.PageCheck, next.Replay
	return &c
}

// leftOut returns the changed keys that a reload does not apply.
func (r *reloader) leftOut(next *config.Node) (atStart, atBootstrap []string) {
	for _, key := range r.reloaded(next).Differs(next) {
		if slices.Contains([]string{"mode", "k", "cross_zone"}, key) {
			atBootstrap = append(atBootstrap, key)
		} else {
			atStart = append(atStart, key)
		}
	}
	return atStart, atBootstrap
}

func (r *reloader) serveConfig(w http.ResponseWriter, _ *http.Request) {
	c := r.config()
	c.Notify, c.Postgres.HBA = notify.Settings{}, nil
	text, _ := c.Text() // the client refuses an empty text
	_, _ = w.Write(text)
}
