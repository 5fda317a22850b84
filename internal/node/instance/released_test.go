package instance

import (
	"log/slog"
	"strconv"
	"strings"
	"testing"

	"github.com/holdfast-db/holdfast/internal/testutil/released"
)

func releasedEnv(t *testing.T, r released.Release) *env {
	return &env{cfg: envConfig{StateDir: r.Copy(t, "state")}, log: slog.New(slog.DiscardHandler)}
}

func TestReleasedSettingsCache(t *testing.T) {
	released.EachWith(t, "state/cluster-settings.json", func(t *testing.T, r released.Release) {
		var cs clusterSettings
		cs.load(releasedEnv(t, r))
		if s, _ := cs.get(); s.Revision != 1 || s.Values["work_mem"] != "12MB" || len(s.HBA) != 1 {
			t.Errorf("cached settings %+v", s)
		}
	})
}

func TestReleasedTimelineNote(t *testing.T) {
	released.EachWith(t, "state/timeline.json", func(t *testing.T, r released.Release) {
		pw := promotionWatch{env: releasedEnv(t, r)}
		pw.load()
		incarnation := strings.TrimSpace(string(r.Read(t, "state/incarnation")))
		if n := pw.note; n.Accepted != 2 || n.SelfPromoted != 0 || strconv.FormatUint(uint64(n.Incarnation), 10) != incarnation {
			t.Errorf("note %+v of incarnation %s", n, incarnation)
		}
	})
}
