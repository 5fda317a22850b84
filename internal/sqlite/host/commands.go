package host

import (
	"context"

	"github.com/holdfast-db/holdfast/internal/sqlite/errkind"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
)

// Commands are what other programs can ask of a running primary.
type Commands struct {
	Sync   func(context.Context) (replica.Position, error)
	Reload func(context.Context) error
}

// Accept passes the commands on to c until stop is called.
func (n *Host) Accept(c Commands) (stop func()) {
	n.commands.Store(&c)
	return func() { n.commands.Store(nil) }
}

// Sync returns once every earlier commit would survive the loss of this host.
func (n *Host) Sync(ctx context.Context) (replica.Position, error) {
	if c := n.commands.Load(); c != nil {
		return c.Sync(ctx)
	}
	return replica.Position{}, errkind.Refuse("this host is not the primary of %s: `holdfast sqlite status %s` names the host that is", n.Shown, n.Replica.URL())
}

// Reload restarts the application. It reports false on a host that runs none at present.
func (n *Host) Reload(ctx context.Context) (restarted bool, err error) {
	if n.Exec == "" {
		return false, errkind.Invalid("holdfast runs without --exec, so it has no application to restart: restart the application's own service")
	}
	c := n.commands.Load()
	if c == nil {
		return false, nil
	}
	return true, c.Reload(ctx)
}
