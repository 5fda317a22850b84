package chart_test

import (
	"testing"

	"github.com/holdfast-db/holdfast/internal/testutil/kubetest"
)

// TestAddPostGIS follows "Add an extension" in docs/kubernetes.md.
func TestAddPostGIS(t *testing.T) {
	t.Parallel()
	r := install(t, "")
	r.image = r.HoldfastImage(kubetest.PostGIS)
	r.helm("upgrade", "", "--wait")
	r.kubectl("exec", r.healthy(3), "--", "psql", "-c", "CREATE EXTENSION postgis")
	r.awaitResult(r.uri(), "CREATE TABLE places AS SELECT ST_Point(3, 4) AS at", "")
	r.awaitResult(r.uri(), "CREATE INDEX ON places USING gist (at)", "")
	r.holdfast(r.healthy(3), "switchover")
	r.awaitResult(r.uri(), "SELECT ST_Distance(at, ST_Point(0, 0))::text FROM places", "5")
}
