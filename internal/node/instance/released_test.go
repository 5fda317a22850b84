package instance

import (
	"log/slog"
	"testing"

	"github.com/holdfast-db/holdfast/internal/testutil/released"
)

func TestReleasedSettingsCache(t *testing.T) {
	var cs clusterSettings
	cs.load(&env{cfg: Config{StateDir: released.Second.Copy(t, "state")}, log: slog.New(slog.DiscardHandler)})
	if s, _ := cs.get(); s.Revision != 1 || s.Values["work_mem"] != "12MB" || len(s.HBA) != 1 {
		t.Errorf("cached settings %+v", s)
	}
}
