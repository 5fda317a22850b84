//go:build linux

package datacmd

import (
	"fmt"
	"strings"
	"testing"

	"github.com/holdfast-db/holdfast/internal/node/pgimport"
)

func TestManyObstaclesGiveOneScript(t *testing.T) {
	var obstacles []pgimport.Obstacle
	script := "  SET lock_timeout = '5s';\n"
	for n := range 110 {
		sql := fmt.Sprintf("ALTER TABLE t%d REPLICA IDENTITY FULL;", n)
		script += "  " + sql + "\n"
		obstacles = append(obstacles, pgimport.Obstacle{Problem: "no identity", Fix: sql + " or add a primary key", SQL: sql},
			pgimport.Obstacle{Problem: fmt.Sprint("cannot read t", n), Fix: "GRANT app TO holdfast_import;"})
	}
	var out strings.Builder
	printObstacles(&out, obstacles)
	rest, ok := strings.CutSuffix(out.String(), script)
	if !ok || strings.Count(rest, "\n") > 20 || strings.Count(rest, "GRANT") != 1 || strings.Count(rest, "105 more") != 2 {
		t.Error(out.String())
	}
}
