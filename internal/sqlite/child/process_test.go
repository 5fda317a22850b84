package child

import (
	"os/exec"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/sys/fileops"
)

func TestHelperGetsItsGraceAndNoMore(t *testing.T) {
	for atEnd, grace := range map[string]time.Duration{"sleep 0.1; touch done": time.Minute, "exec sleep 60": 50 * time.Millisecond} {
		cmd := exec.CommandContext(t.Context(), "/bin/sh", "-c", "cat; "+atEnd)
		cmd.Dir = t.TempDir()
		input, err := cmd.StdinPipe()
		check(t, err)
		p, err := StartHelper(cmd, input, nil)
		check(t, err)
		p.Stop(t.Context(), grace)
		if ends := grace == time.Minute; !p.Exited() || !p.WasStopped() || (p.Err == nil) != ends || fileops.MayExist(cmd.Dir+"/done") != ends {
			t.Errorf("%q: the helper was not stopped in order: %v", atEnd, p.Err)
		}
	}
}

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
