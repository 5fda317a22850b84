package sqlite

import (
	"net/http"
	"testing"

	"github.com/holdfast-db/holdfast/internal/testutil/s3test"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

func TestLoneHostRestartsInABucketOutage(t *testing.T) {
	testenv.SkipUnlessLong(t)
	for name, files := range layouts {
		t.Run(name, func(t *testing.T) {
			f := onS3(t, s3test.Start).fleet(files...).loaded("FULL")
			a := f.launch(f.add()).healthy()
			a.logged("there is no other host")
			f.replicated()
			a.disconnect()
			a.kill()
			f.reboot(a)
			f.launch(a).logged("starting without the bucket")
			a.answers("/primary", http.StatusOK, "bucket_unreachable")
			f.commitsMore(20)

			a.reconnect()
			f.replicated()
			a.healthy()
			f.launch(f.add())
			f.ready()
			f.dieInSilence(a)
			f.losesNothing(a)
		})
	}
}
