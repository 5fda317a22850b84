package guard

import (
	"fmt"
	"os"
	"testing"
)

func TestGaps(t *testing.T) {
	service := []string{fmt.Sprint("SYSTEMD_EXEC_PID=", os.Getpid())}
	for command, want := range map[string]int{
		"./server --service docker":             0,
		"supervisord -n":                        0,
		"docker run shop":                       1,
		"cd /srv && exec /usr/bin/podman run x": 1,
		"systemctl start shop; sleep infinity":  1,
	} {
		if gaps := Gaps(command, service); len(gaps) != want {
			t.Errorf("%s: %q", command, gaps)
		}
	}
}
