package instance

import (
	"testing"

	"github.com/holdfast-db/holdfast/internal/testutil/released"
)

func TestReleasedSettingsCache(t *testing.T) {
	released.EachWith(t, "state/cluster-settings.json", func(t *testing.T, r released.Release) {
		var cs clusterSettings
		cs.load(newEnv(t.Context(), envConfig{StateDir: r.Copy(t, "state")}, osUser{}, nil))
		if s, _ := cs.get(); s.Revision != 1 || s.Values["work_mem"] != "12MB" || len(s.HBA) != 1 {
			t.Errorf("cached settings %+v", s)
		}
	})
}
