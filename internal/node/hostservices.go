package node

import (
	"context"
	"errors"

	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/infra/pki"
	"github.com/holdfast-db/holdfast/internal/node/diskusage"
	"github.com/holdfast-db/holdfast/internal/node/instance"
	"github.com/holdfast-db/holdfast/internal/node/rolehook"
)

// hostServices are the parts that take no part in cluster decisions.
type hostServices struct {
	*process
	certs *certificates
	disks *diskusage.Monitor
	hook  *rolehook.Runner
}

func newHostServices(p *process, identity *pki.LiveIdentity, inst *instance.Instance) *hostServices {
	return &hostServices{p, newCertificates(p.c, identity, inst, p.board), newDiskMonitor(p, inst), rolehook.New(p.c, p.board, p.log)}
}

func (h *hostServices) run(ctx context.Context) {
	h.work.Go(func() { h.certs.watch(ctx) })
	h.work.Go(func() { h.hook.Run(ctx) })
	go h.disks.Run(ctx)
	go h.watchSetAside(ctx)
}

// reload changes nothing if it returns an error.
func (h *hostServices) reload(c *config.Node) error {
	if err := errors.Join(rolehook.Check(c), c.CheckNotifyFiles()); err != nil {
		return err
	}
	if err := h.certs.reload(c); err != nil {
		return err
	}
	h.hook.Configure(c.Hooks)
	return nil
}

// CheckHostServices reports errors in postgres.tls, hooks and notify. They do not keep an agent from starting.
func CheckHostServices(c *config.Node) error {
	if _, err := loadServerCertificate(c); err != nil {
		return c.At("postgres.tls", err)
	}
	return errors.Join(rolehook.Check(c), c.CheckNotifyFiles())
}
