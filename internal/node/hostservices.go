package node

import (
	"context"

	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/infra/pki"
	"github.com/holdfast-db/holdfast/internal/node/rolehook"
)

// startHostServices starts the parts that take no part in cluster decisions.
func (a *agent) startHostServices(ctx context.Context, identity *pki.LiveIdentity) {
	a.certs = newCertificates(a.c, identity, a.inst, a.board)
	a.disks = a.newDiskMonitor()
	a.hook = rolehook.New(a.c, a.board, a.log)
	a.work.Go(func() { a.certs.watch(ctx) })
	a.work.Go(func() { a.hook.Run(ctx) })
	go a.disks.Run(ctx)
}

// reloadHostServices changes nothing if it returns an error.
func (a *agent) reloadHostServices(c *config.Node) error {
	if err := rolehook.Check(c); err != nil {
		return err
	}
	if err := a.certs.reload(c); err != nil {
		return err
	}
	a.hook.Configure(c.Hooks)
	return nil
}

// CheckHostServices reports errors in postgres.tls and hooks. They do not keep an agent from starting.
func CheckHostServices(c *config.Node) error {
	if _, err := loadServerCertificate(c); err != nil {
		return c.At("postgres.tls", err)
	}
	return rolehook.Check(c)
}
