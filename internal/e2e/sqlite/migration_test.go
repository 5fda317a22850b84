package sqlite

import (
	"encoding/json"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/sqlite/health"
	shost "github.com/holdfast-db/holdfast/internal/sqlite/host"
	"github.com/holdfast-db/holdfast/internal/testutil/s3test"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// The migration's upload and its verification each take longer than --max-lag.
func TestLargeMigrationRaisesNoAlarm(t *testing.T) {
	testenv.SkipUnlessLong(t)
	t.Parallel()
	for kind, files := range map[string][]string{"file": {"app.db"}, "directory": fourFiles[:2]} {
		t.Run(kind, func(t *testing.T) {
			f := onS3(t, s3test.Start).fleet(files...).loaded("NORMAL")
			a := f.startLarge(1, 0)[0]
			f.store.Change(func(b *s3test.Behaviour) { b.ByteCost = 400 * time.Nanosecond })
			f.perform(a.beside(files[0]), `CREATE TABLE large AS
				WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 4500) SELECT randomblob(4000) FROM n`)
			var longest float64
			f.await("the migration in the bucket", func() bool {
				var h health.Health
				_, body := a.get("/health")
				f.check(json.Unmarshal([]byte(body), &h))
				if len(h.Alarms) > 0 {
					t.Fatalf("alarms: %v", h.Alarms)
				}
				longest = max(longest, h.Lag)
				return longest > 2*shost.LagMargin.Seconds() && h.Lag < 2
			})
		})
	}
}
