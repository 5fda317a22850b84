package node

import (
	"context"
	"os"

	"github.com/holdfast-db/holdfast/internal/cluster/patching"
	"github.com/holdfast-db/holdfast/internal/node/admin"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/node/aptguard"
	"github.com/holdfast-db/holdfast/internal/node/patcher"
)

// newPatcher returns nil on a witness, in a pod, and for a server that is no Debian package.
func (a *agent) newPatcher() *patcher.Patcher {
	if a.inst == nil || a.Options.Platform != nil || !aptguard.Applies(a.Config.Identity, a.Options.BinDir) {
		return nil
	}
	return patcher.New(patcher.Options{
		Node: a.Config.Node, StateDir: a.Config.State, BinDir: a.Options.BinDir, Root: os.Geteuid() == 0,
		Agent: admin.Client{Socket: api.AdminSocket(a.Config.Run)}, Alarms: a.Alarms, Log: a.Log,
		ServerReplaced: a.inst.ServerReplaced, LoadExtensions: a.inst.LoadExtensions, Undoing: a.undo.Working, HasRunningJob: a.inst.HasRunningJob,
		Window: func() (string, bool) {
			v := a.obs.Latest()
			return v.ClusterState.Settings.Values[patching.Setting], v.Known
		},
		Importing: func(ctx context.Context) (bool, error) {
			if !a.obs.Latest().AcceptsWrites() {
				return false, nil
			}
			return a.imports.Active(ctx)
		},
	})
}
