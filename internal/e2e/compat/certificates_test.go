package compat

import (
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/testutil/clustertest"
	"github.com/holdfast-db/holdfast/internal/testutil/released"
	"github.com/holdfast-db/holdfast/internal/testutil/testbin"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

func TestCertificatesWithReleasedAgents(t *testing.T) {
	testenv.SkipUnlessLong(t)
	current := testbin.Build(t)
	c := clustertest.Start(t, clustertest.Options{Binary: buildReleased(t, released.First)})
	load := c.StartLoad()
	upgraded, old := c.Standbys()[0], c.Standbys()[1]
	upgraded.StopAgent()
	upgraded.Binary = current
	upgraded.Start()
	c.AwaitHealthy()
	switchover(c, upgraded)

	upgraded.SetServerCertificate(time.Hour)
	upgraded.MustRun("config", "reload")
	c.Eventually("verify-full", upgraded.VerifyFull)
	c.ReconnectStandbys()

	r := upgraded.Run("cert", "renew", c.InitDir)
	if r.Code == 0 || !strings.Contains(r.Stdout, upgraded.Name+": renewed") || strings.Count(r.Stdout, "systemctl restart") != 2 {
		t.Errorf("want one renewal and instructions for two old agents: %s", r)
	}
	old.StopAgent()
	old.Install(filepath.Join(c.InitDir, old.Name))
	old.Start()
	c.AwaitHealthy()
	upgraded.MustRun("reinit", old.Name)
	c.AwaitHealthy()
	load.Verify()
}
