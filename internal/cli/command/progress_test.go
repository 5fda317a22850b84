package command

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

func TestProgressIsNeverSilentForLong(t *testing.T) {
	for terminal, want := range map[bool]string{
		false: "  warming up (10s)\n  warming up (20s)\n  warming up (30s)\ndone\n",
		true:  ClearLine + "warming up" + ClearLine + "warming up (10s)" + ClearLine + "warming up (20s)" + ClearLine + "warming up (30s)" + ClearLine + "done\n",
	} {
		synctest.Test(t, func(t *testing.T) {
			var out strings.Builder
			p := &Progress{w: &out, Terminal: terminal}
			stop := p.KeepAlive(LongestSilence)
			p.Live("warming up")
			time.Sleep(35 * time.Second)
			p.Step("done")
			stop()
			if out.String() != want {
				t.Errorf("terminal %v: got %q, want %q", terminal, out.String(), want)
			}
		})
	}
}
