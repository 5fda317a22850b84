package released

import (
	"os/exec"
	"testing"

	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// `make deps-long` runs this, because a build beside the agents of other tests gets little CPU time.
func TestEveryReleaseBuilds(t *testing.T) {
	testenv.SkipUnlessLong(t)
	for _, r := range all {
		if out, err := exec.CommandContext(t.Context(), r.Build(t, t.TempDir()), "--help").CombinedOutput(); err != nil {
			t.Errorf("release %s: %v\n%s", r, err, out)
		}
	}
}
