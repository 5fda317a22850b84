package archtest

import (
	"go/ast"
	"go/types"
	"slices"
	"strings"
	"testing"
)

// sqliteLayers lists the packages below internal/sqlite, from the bottom up. internal/sqlite/DESIGN.md describes them.
var sqliteLayers = [][]string{
	{"errkind", "routine", "ltxfile", "gate", "role"},
	{"dbfile", "replica", "guard"},
	{"failover", "plan", "layout", "health", "commitlog", "link", "bypass"},
	{"statedir", "child", "application", "shipping", "filetree"},
	{"localfile", "litestream", "alerts", "capture", "guest"},
	{"host"},
	{"replicator"},
	{"primary"},
	{"standby"},
}

func sqliteLayer(path string) int {
	return slices.IndexFunc(sqliteLayers, func(layer []string) bool {
		return slices.ContainsFunc(layer, func(name string) bool { return within(path, "internal/sqlite/"+name) })
	})
}

// TestSQLiteLayers: a part imports only lower parts, and the plan imports nothing that could act.
func TestSQLiteLayers(t *testing.T) {
	for _, p := range packages(t) {
		if !strings.HasPrefix(p.ImportPath, module+"internal/sqlite/") {
			continue
		}
		own := sqliteLayer(p.ImportPath)
		if own < 0 {
			t.Errorf("%s is in no layer", p.ImportPath)
		}
		for _, i := range p.Imports {
			if sqliteLayer(i) >= own {
				t.Errorf("%s imports %s, which is not below it", p.ImportPath, i)
			}
			if within(p.ImportPath, "internal/sqlite/plan") && sqliteLayer(i) < 0 {
				t.Errorf("%s is pure, and imports %s", p.ImportPath, i)
			}
		}
	}
}

// TestOnlyTheOwnerChangesSQLiteFiles: that is localfile. dbfile has its primitives, and statedir, commitlog and filetree hold no database.
func TestOnlyTheOwnerChangesSQLiteFiles(t *testing.T) {
	changes := []string{
		"os.Remove", "os.RemoveAll", "os.Rename", "os.Link", "os.Truncate", "os.Create", "os.OpenFile", "unix.Renameat2",
		"dbfile.OpenWriteLock", "dbfile.OpenCopy", "dbfile.MakeCopy", "dbfile.EmptyWAL", "dbfile.MergeWAL", "dbfile.Disconnect",
	}
	positions, files := parseProduct(t)
	for _, f := range files {
		if !within(f.dir, "sqlite") || slices.Contains([]string{"sqlite/localfile", "sqlite/dbfile", "sqlite/statedir", "sqlite/commitlog", "sqlite/filetree"}, f.dir) {
			continue
		}
		eachCall(f.File, func(call *ast.CallExpr) {
			if name := types.ExprString(call.Fun); slices.Contains(changes, name) {
				t.Errorf("%s calls %s: add a step to package plan, and let package localfile carry it out", positions.Position(call.Pos()), name)
			}
		})
	}
}
