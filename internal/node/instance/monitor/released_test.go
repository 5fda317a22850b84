package monitor

import (
	"strconv"
	"strings"
	"testing"

	"github.com/holdfast-db/holdfast/internal/node/instance/pgenv"
	"github.com/holdfast-db/holdfast/internal/testutil/released"
)

func TestReleasedTimelineNote(t *testing.T) {
	released.EachWith(t, "state/timeline.json", func(t *testing.T, r released.Release) {
		pw := PromotionWatch{Env: pgenv.New(t.Context(), pgenv.Config{StateDir: r.Copy(t, "state")}, pgenv.User{}, nil)}
		pw.Load()
		incarnation := strings.TrimSpace(string(r.Read(t, "state/incarnation")))
		if n := pw.note; n.Accepted != 2 || n.SelfPromoted != 0 || strconv.FormatUint(uint64(n.Incarnation), 10) != incarnation {
			t.Errorf("note %+v of incarnation %s", n, incarnation)
		}
	})
}
