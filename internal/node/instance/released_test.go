package instance

import (
	"strconv"
	"strings"
	"testing"

	"github.com/holdfast-db/holdfast/internal/testutil/released"
)

func TestReleasedTimelineNote(t *testing.T) {
	released.EachWith(t, "state/timeline.json", func(t *testing.T, r released.Release) {
		pw := promotionWatch{env: newEnv(t.Context(), envConfig{StateDir: r.Copy(t, "state")}, osUser{}, nil)}
		pw.load()
		incarnation := strings.TrimSpace(string(r.Read(t, "state/incarnation")))
		if n := pw.note; n.Accepted != 2 || n.SelfPromoted != 0 || strconv.FormatUint(uint64(n.Incarnation), 10) != incarnation {
			t.Errorf("note %+v of incarnation %s", n, incarnation)
		}
	})
}
