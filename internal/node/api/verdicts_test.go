package api

import (
	"testing"

	"github.com/holdfast-db/holdfast/internal/cluster"
)

func TestRefusedRulesStopWrites(t *testing.T) {
	for name, c := range map[string]struct {
		local Local
		fails bool
	}{
		"refused rules":     {Local{Open: true, Postgres: cluster.Postgres{ReloadRejected: true}}, true},
		"a refused setting": {Local{Open: true, Postgres: cluster.Postgres{ReloadRejected: true, AcceptsClients: true}}, false},
		"just opened":       {Local{Open: true}, false},
		"a standby":         {Local{Postgres: cluster.Postgres{ReloadRejected: true}}, false},
	} {
		if why := c.local.writesFail(); (why != "") != c.fails {
			t.Errorf("%s: writes fail with %q", name, why)
		}
	}
}
