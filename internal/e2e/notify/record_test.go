package notify

import (
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/measure/history"
	"github.com/holdfast-db/holdfast/internal/testutil/released"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// TestRecordHistory takes the steps that leave a release's files: see released.Record. The history is that of
// a member which took over in a switchover, and then had a migration hang behind a lock.
func TestRecordHistory(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := start(t)
	old, next := c.Primary(), c.Standbys()[0]
	old.MustRun("switchover", next.Name)
	c.awaitOutput(next, "switchover from "+old.Name+" to "+next.Name, "diagnose", "--since", "12h")
	c.hangBehindALock(next)
	next.StopAgent()

	// The first window of a later day makes the store write the summaries.
	store, later := history.Store{Dir: filepath.Join(next.StateDir(), "history")}, time.Now().UTC().Add(48*time.Hour)
	c.must(store.Append(history.Period{From: later, To: later}))
	c.must(store.Close())
	released.RecordDir(t, "history", store.Dir, func(name string) bool { return !strings.HasPrefix(name, later.Format(time.DateOnly)) })
}
