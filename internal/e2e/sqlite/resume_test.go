package sqlite

import (
	"testing"

	"github.com/holdfast-db/holdfast/internal/testutil/s3test"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

func TestStandbyRestartsInABucketOutage(t *testing.T) {
	testenv.SkipUnlessLong(t)
	f := onS3(t, s3test.Start).fleet("app.db")
	hosts := f.start(2)
	a, b := hosts[0], hosts[1]
	f.outage(0, func() {
		for _, end := range []func(){b.stop, b.kill} {
			f.commit()
			end()
			f.launch(b)
			f.commit()
		}
		f.commit()
		a.kill()
	})
	f.holds(f.primary(a), f.commits())
}
