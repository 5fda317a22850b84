package compat

import (
	"os"
	"strings"
	"testing"

	"github.com/holdfast-db/holdfast/internal/testutil/clustertest"
	"github.com/holdfast-db/holdfast/internal/testutil/testbin"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// A released source is cloned in full, and a released agent replaces what a killed repair left.
func TestRepairWithReleasedAgents(t *testing.T) {
	testenv.SkipUnlessLong(t)
	current, old := testbin.Build(t), buildReleased(t, "17a95f6")
	c := clustertest.Start(t, clustertest.Options{Binary: old, InitFlags: []string{"--profile", "patient"}})
	c.FillForRebuild(20)
	first, second := c.Standbys()[0], c.Standbys()[1]
	for _, n := range []*clustertest.Node{first, second} {
		n.StopAgent()
		n.Binary = current
		n.Start()
		c.AwaitHealthy()
	}
	former := first.Incarnation()
	first.MustRun("reinit", first.Name)
	first.AwaitRebuild(former)
	if log, _ := os.ReadFile(first.LogFile()); !strings.Contains(string(log), "the source runs another release") {
		t.Error("the log does not say why everything was copied")
	}
	first.CheckRebuilt()

	former = second.Incarnation()
	first.MustRun("reinit", second.Name)
	second.KillAt(second.DataDir()+".holdfast-new/pg_wal/archive_status", former)
	second.Binary = old
	second.Start()
	second.AwaitRebuild(former)
	second.CheckRebuilt()
}
