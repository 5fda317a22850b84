package archive

import (
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/archive/archiveapi"
)

func TestTimeLeft(t *testing.T) {
	var now time.Time
	var got archiveapi.Progress
	f := ProgressFunc(func(p archiveapi.Progress) { got = p }).Timed(func() time.Time { return now })
	for _, c := range []struct {
		phase             string
		done, total, left int64
	}{{"copying", 100, 1000, 0}, {"copying", 200, 1000, 80}, {"waiting", 0, 0, 0}, {"copying", 400, 1000, 60}, {"replaying", 10, 50, 0}, {"replaying", 30, 50, 10}} {
		f.Report(c.phase, c.done, c.total)
		if got.SecondsLeft != c.left {
			t.Errorf("%+v: got %d s", c, got.SecondsLeft)
		}
		now = now.Add(10 * time.Second)
	}
}
