package sqlite

import (
	"context"
	"time"

	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// adoptReplacement prepares a start as with --force, after the application has replaced its databases.
func (n *node) adoptReplacement(ctx context.Context) {
	for pause := time.Duration(0); n.host.AdoptsReplacement && wait.Sleep(ctx, pause); pause = time.Second {
		h, err := n.host.Replica.History(ctx)
		if err == nil {
			n.limitAdoption(h)
		}
		if err == nil && n.host.AdoptsReplacement {
			err = n.host.AdoptFiles(ctx, h)
		}
		n.host.ReportWaiting(err)
		if err == nil {
			return
		}
	}
}

// limitAdoption ends an adoption once another host has taken over, whose commits it would discard.
func (n *node) limitAdoption(h replica.History) {
	if n.host.AdoptsReplacement && (h.Current == nil || h.Current.Node != n.host.Dir.Node) {
		n.host.AdoptsReplacement, n.host.Force = false, false
		n.host.Log.Error("another host has taken over with the old state, so the application's replacement is only kept as a file")
	}
}
