package description

import (
	"testing"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/config"
)

// A restored cluster would take a described mode for a chosen one.
func TestADefaultModeIsNotDescribed(t *testing.T) {
	for isDefault, want := range map[bool]string{true: "", false: config.ModePreferred} {
		d := OfCluster(config.Node{Mode: config.ModePreferred}, cluster.ClusterState{WantK: 1, ModeIsDefault: isDefault})
		if _, has := d.Node["mode"]; d.Config().Mode != want || has == isDefault {
			t.Errorf("with ModeIsDefault %t, the description has %s", isDefault, d.Node["mode"])
		}
	}
}
