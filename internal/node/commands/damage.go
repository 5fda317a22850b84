package commands

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/admin"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/sys/pulse"
	"github.com/holdfast-db/holdfast/internal/sys/statefile"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

const (
	damageSwitchoverName = "damage-switchover.json"
	// damageRetry is the pause after a switchover that could not begin. Each try may hold the proxies' clients.
	damageRetry = 30 * time.Second
)

// damageSwitchover is the content of damageSwitchoverName.
type damageSwitchover struct {
	Timeline cluster.Timeline `json:"timeline"` // see cluster.SwitchedForDamage
}

// WillSwitchOverForDamage reports whether this damaged primary only waits for a sound standby.
func (a *Admin) WillSwitchOverForDamage() bool {
	v := a.obs.Latest()
	return v.Damage.Wanted && !a.damageNeedsConsent.Load() || v.HandingOver
}

// SwitchOverForDamage carries out cluster.DamageSwitchover until ctx ends.
func (a *Admin) SwitchOverForDamage(ctx context.Context) {
	if a.inst == nil {
		return
	}
	file := &statefile.File[damageSwitchover]{Path: filepath.Join(a.proc.Config.State, damageSwitchoverName)}
	a.proc.Tell(cluster.SwitchedForDamage{Timeline: file.Restore(a.proc.Log).Timeline})
	for pulse.Sleep(ctx, time.Second) {
		wanted := a.obs.Latest().Damage
		if !wanted.Wanted {
			a.damageNeedsConsent.Store(false)
		}
		if wanted.To == "" {
			continue
		}
		if err := a.switchOverForDamage(ctx, wanted.To, file); err != nil && ctx.Err() == nil {
			a.proc.Log.Warn("cannot switch over from this damaged primary", "error", err)
			wait.Sleep(ctx, damageRetry)
		}
	}
}

func (a *Admin) switchOverForDamage(ctx context.Context, to cluster.NodeID, file *statefile.File[damageSwitchover]) error {
	if err := a.store.CheckPeers(); err != nil {
		return err
	}
	s := a.parts.Status.Cluster(ctx)
	isPromotable := func(m api.Member) bool { return m.Node == string(to) && m.Promotable }
	if !s.Open || s.Primary != string(a.proc.Self) || !slices.ContainsFunc(s.Members, isPromotable) { // the cost would be unknown
		return fmt.Errorf("the status does not show that %s can take over", to)
	}
	cost := admin.Client{Socket: api.AdminSocket(a.proc.Config.Run)}.SwitchoverCost(ctx, s, string(to))
	a.damageNeedsConsent.Store(cost != "")
	if cost != "" {
		return fmt.Errorf("that needs consent, so run `holdfast switchover %s`. %s", to, cost)
	}
	c := cluster.Command{Kind: cluster.Switchover, Node: to, Forwarded: true}
	r, err := a.switchOverOrRestart(ctx, c, func(ctx context.Context, c cluster.Command) (api.Reply, error) {
		v := a.obs.Latest()
		if v.Damage.To != to {
			return api.Reply{Text: "the cluster has changed during the checkpoint"}, nil
		}
		if err := file.Save(damageSwitchover{v.ClusterState.Timeline}); err != nil {
			return api.Reply{}, fmt.Errorf("record the attempt: %w", err)
		}
		a.proc.Log.Warn("switching over, because this primary has damaged pages", "to", to)
		defer a.proc.Tell(cluster.SwitchedForDamage{Timeline: v.ClusterState.Timeline})
		return a.askCore(ctx, c)
	})
	if err == nil && !r.OK {
		return errors.New(r.Text)
	}
	return err
}
