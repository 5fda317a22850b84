package sqlite

import (
	"context"
	"time"

	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// adoptReplacement prepares a start as with --force, after other databases have taken the places of the replicated ones.
func (n *node) adoptReplacement(ctx context.Context) {
	for pause := time.Duration(0); n.host.Replacement != nil && wait.Sleep(ctx, pause); pause = time.Second {
		h, err := n.host.Replica.History(ctx)
		if err == nil {
			n.limitAdoption(h)
		}
		if err == nil && n.host.Replacement != nil {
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
	if n.host.Replacement != nil && (h.Current == nil || h.Current.Node != n.host.Dir.Node) {
		n.host.Replacement, n.host.Force = nil, false
		n.host.Log.Error("another host has taken over with the old state, so the replacement is only kept as a file")
	}
}
