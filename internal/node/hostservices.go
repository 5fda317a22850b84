package node

import (
	"context"
	"errors"
	"os"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/infra/pki"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/node/aptguard"
	"github.com/holdfast-db/holdfast/internal/node/certwatch"
	"github.com/holdfast-db/holdfast/internal/node/diskusage"
	"github.com/holdfast-db/holdfast/internal/node/instance"
	"github.com/holdfast-db/holdfast/internal/node/observe"
	"github.com/holdfast-db/holdfast/internal/node/process"
	"github.com/holdfast-db/holdfast/internal/node/rolehook"
	"github.com/holdfast-db/holdfast/internal/node/setaside"
)

// hostServices are the parts that take no part in cluster decisions.
type hostServices struct {
	*process.Process
	certs *certwatch.Watcher
	disks *diskusage.Monitor
	hook  *rolehook.Runner
}

func newHostServices(p *process.Process, identity *pki.LiveIdentity, inst *instance.Instance) *hostServices {
	return &hostServices{Process: p, certs: certwatch.New(p.Config, identity, inst, p.Alarms, p.Log), disks: newDiskMonitor(p, inst), hook: rolehook.New(p.Config, p.Alarms, p.Log)}
}

func (h *hostServices) run(ctx context.Context) {
	h.Work.Go(func() { h.certs.Run(ctx) })
	h.Work.Go(func() { h.hook.Run(ctx) })
	go h.disks.Run(ctx)
	go setaside.Watch(ctx, h.Process)
	go h.protectPackages()
}

func (h *hostServices) protectPackages() {
	if os.Geteuid() != 0 || h.Member.Witness || !aptguard.Applies(h.Config.Identity, h.Options.BinDir) {
		return
	}
	if err := aptguard.Protect("/"); err != nil {
		h.Log.Warn("cannot protect PostgreSQL from apt autoremove and unattended upgrades; see docs/reference/cluster.md", "error", err)
	}
}

// reload changes nothing if it returns an error.
func (h *hostServices) reload(c *config.Node) error {
	if err := errors.Join(rolehook.Check(c), c.CheckNotifyFiles(), c.CheckAgeIdentity()); err != nil {
		return err
	}
	if err := h.certs.Reload(c); err != nil {
		return err
	}
	h.hook.Configure(c.Hooks)
	return nil
}

func newDiskMonitor(p *process.Process, inst *instance.Instance) *diskusage.Monitor {
	m := &diskusage.Monitor{StateDir: p.Config.State, Alarms: p.Alarms, Log: p.Log,
		Cloning: func() bool { return inst != nil && inst.Copying() != nil }}
	if !p.Member.Witness {
		m.DataDir = p.Config.Postgres.Data
		m.MeasureSavedWAL = func() (d api.Directory) {
			d.Path, d.Bytes = inst.SavedWAL()
			return d
		}
	}
	return m
}

// hookStartGrace keeps a restarted agent from reporting its running primary as offline.
const hookStartGrace = 10 * time.Second

// hookRole returns the role for the hook, or last during a promotion or startup.
func hookRole(last rolehook.Role, open bool, pg cluster.Postgres, agentAge time.Duration) rolehook.Role {
	switch {
	case open && pg.Running:
		return rolehook.Primary
	case pg.Running && !pg.Primary && pg.Upstream != "":
		return rolehook.Replica
	case last == rolehook.Replica && pg.Running, last == "" && agentAge < hookStartGrace:
		return last
	}
	return rolehook.Offline
}

// observeRole runs on the event loop after each step.
func (h *hostServices) observeRole(v observe.Snapshot) {
	if !h.Member.Witness {
		h.hook.Observe(hookRole(h.hook.Role(), v.Open, v.Postgres, time.Since(h.Started)), uint64(v.ClusterState.Epoch))
	}
}
