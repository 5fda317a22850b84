package backup

import (
	"strings"
	"testing"

	"github.com/holdfast-db/holdfast/internal/testutil/released"
)

// A member that forgot its archive would start another in an unmounted directory.
func TestReleasedArchivesInUse(t *testing.T) {
	released.EachWith(t, "upgrade", func(t *testing.T, r released.Release) {
		for dir, o := range map[string]Options{"state": {Cluster: "test"}, "upgrade/done": {Cluster: "test-pg15", Predecessors: []string{"test"}}} {
			released.Decode[inUseFile](t, r.Read(t, dir+"/archives.json"))
			o.StateDir = r.Copy(t, dir)
			if urls := readInUse(o); len(urls) != 1 || !strings.HasPrefix(urls[0], "file:///") {
				t.Errorf("%s: archives in use: %v", dir, urls)
			}
		}
	})
}
