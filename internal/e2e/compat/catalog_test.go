package compat

import (
	"testing"

	"github.com/holdfast-db/holdfast/internal/testutil/clustertest"
	"github.com/holdfast-db/holdfast/internal/testutil/released"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// The first release kept a schema in the database postgres. Today's agents take it over, and
// restore that database and their role without it.
func TestCatalogOfTheFirstRelease(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := clustertest.Start(t, clustertest.Options{Binary: buildReleased(t, released.First)})
	load := c.StartLoad()
	upgradeStopped(t, c)
	c.AwaitHealthy()
	n := c.Primary()
	await := func(on *clustertest.Node, query string) {
		c.Eventually(query, func() error { _, err := on.Query("postgres", query); return err })
	}
	await(n, "SELECT 'holdfast_rescue'::regrole, 1 / (current_schema() = 'public')::int, count(*) FROM holdfast.epochs")
	epoch := c.AwaitHealthy().Epoch

	n.Exec(clustertest.AppUser, "ALTER ROLE holdfast NOLOGIN", "DROP DATABASE postgres WITH (FORCE)")
	for _, member := range c.Nodes {
		await(member, "SELECT 1 / (to_regnamespace('holdfast') IS NULL)::int")
	}
	if now := c.AwaitHealthy().Epoch; now != epoch {
		t.Errorf("the epoch went from %d to %d", epoch, now)
	}
	n.Kill()
	load.Verify()
}
