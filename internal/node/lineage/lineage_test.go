package lineage

import (
	"testing"

	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/testutil/released"
)

func TestReleasedOrigin(t *testing.T) {
	released.EachWith(t, "state/lineage.json", func(t *testing.T, r released.Release) {
		c := &config.Node{State: r.Copy(t, "state")}
		if origin, found, err := originFile(c).Load(); !found || err != nil || origin != (OriginRecord{Format: 1}) {
			t.Errorf("origin %+v (found %v, %v)", origin, found, err)
		}
	})
}
