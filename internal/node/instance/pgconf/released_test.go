package pgconf

import (
	"testing"

	"github.com/holdfast-db/holdfast/internal/node/instance/pgenv"
	"github.com/holdfast-db/holdfast/internal/testutil/released"
)

func TestReleasedSettingsCache(t *testing.T) {
	released.EachWith(t, "state/cluster-settings.json", func(t *testing.T, r released.Release) {
		var cs clusterSettings
		cs.Load(pgenv.New(t.Context(), pgenv.Config{StateDir: r.Copy(t, "state")}, pgenv.User{}, nil))
		if s, _ := cs.Get(); s.Revision != 1 || s.Values["work_mem"] != "12MB" || len(s.HBA) != 1 {
			t.Errorf("cached settings %+v", s)
		}
	})
}
