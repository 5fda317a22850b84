//go:build byhand

package servers

import (
	"os"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/testutil/sshtest"
)

// TestHostsByHand keeps four fresh Debian hosts until their ssh config is removed. Each has the command publish-minor.
func TestHostsByHand(t *testing.T) {
	network := sshtest.NewDebian(t)
	for _, s := range network.Servers(t, "", "a", "b", "c", "web") {
		must(t, s.SSH.Upload(t.Context(), "testdata/publish-minor", "/usr/local/bin/publish-minor", 0o755))
		t.Logf("%s has the address %s", s.Name, s.Addr)
	}
	t.Logf("log in with `ssh -F %[1]s a`, and end with `rm %[1]s`", network.Config)
	for _, err := os.Stat(network.Config); err == nil; _, err = os.Stat(network.Config) {
		time.Sleep(time.Second)
	}
}
