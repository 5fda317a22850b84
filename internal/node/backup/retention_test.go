package backup

import (
	"context"
	"testing"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/config"
)

type withoutArchiveCommand struct{ Postgres }

func (withoutArchiveCommand) HasArchiveCommand() bool { return false }

func TestRetentionDiffers(t *testing.T) {
	service := func(keepFor string) *Service {
		c := config.Archive{KeepFor: keepFor}
		c.URL = "file:///backups"
		return New(Options{Postgres: withoutArchiveCommand{}}, c)
	}
	for _, c := range []struct {
		primary, standby string
		blockedBy        cluster.NodeID
	}{{"", "", ""}, {"", "90d", "b"}, {"", "forever", "b"}, {"90d", "7d", ""}, {"forever", "", ""}} {
		a, b := service(c.primary), service(c.standby)
		a.State = func() State { return State{ClusterState: cluster.ClusterState{Nodes: []cluster.Node{{ID: "b"}}}} }
		a.Send = func(ctx context.Context, _ cluster.NodeID, q Request) (Response, error) { return b.Serve(ctx, q), nil }
		if got := a.memberKeepingMore(t.Context()); got != c.blockedBy {
			t.Errorf("%+v: pruning is blocked by %q", c, got)
		}
	}
}
