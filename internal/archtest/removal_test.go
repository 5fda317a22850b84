package archtest

import (
	"go/ast"
	"go/types"
	"slices"
	"strings"
	"testing"
)

// treeRemovers delete a directory with all that is in it, as functions or methods of any package.
var treeRemovers = []string{"RemoveAll", "EmptyDir", "RemoveCopies", "RemoveStages"}

// mayRemoveTrees lists who calls them, how often, and what that removes. The first group can reach
// a database's only copy.
var mayRemoveTrees = map[string]struct {
	calls int
	what  string
}{
	"node/instance/staging":    {13, "the directories beside the data directory, and a data directory that package change has given up"},
	"node/instance/disklayout": {4, "for staging, the WAL and tablespaces of such directories"},
	"node/instance/datadir":    {3, "what an unfinished initdb has left"},
	"sys/fileops":              {1, "the contents of the directory that the caller of EmptyDir names"},
	"node/recovery":            {2, "the Raft log that a recovery or its rollback replaces"},
	"node/pod":                 {4, "runtime files, and the state of a removed member without data"},
	"archive/repair":           {6, "the files of a stopped data directory that its source lacks"},
	"archive/restore":          {10, "its own work, and with --delta the files that the backup lacks"},
	"sqlite/localfile":         {4, "its scratch directories, and a copy of the state that an application has restored"},
	"sqlite/statedir":          {5, "the state beside a database, and the staged files of an epoch"},

	"sqlite/filetree":                {2, "downloads that were interrupted"},
	"node/instance/rebuild":          {4, "credentials of tools, and the WAL of a directory that is being repaired"},
	"node/instance/localwal":         {1, "the oldest saved WAL"},
	"node/instance/catchup":          {3, "spooled WAL"},
	"node/instance/pgupgrade":        {3, "the files of a rehearsal and of pg_upgrade"},
	"node/instance/startcheck":       {1, "scratch servers"},
	"node/instance/peer":             {1, "credentials of tools"},
	"node/instance/instancetest":     {2, "the directories of tests"},
	"node/backup":                    {4, "scratch restores, and an unfinished first restore"},
	"node/undojob":                   {1, "the copies of an undo"},
	"node/rollback":                  {1, "the socket directory of a preview"},
	"node/guard":                     {1, "a lock file of another user"},
	"node/quorum":                    {1, "the Raft log of a voter that was replaced"},
	"node/pgimport":                  {2, "schema dumps and scratch servers"},
	"node/pgimport/check":            {1, "a scratch server"},
	"node/pgimport/internal/connect": {2, "credentials and schema dumps"},
	"archive/branch":                 {2, "a branch that is dropped"},
	"postgres/localpg":               {1, "socket directories"},
	"provision/clustergen":           {2, "its unfinished output"},
	"provision/localcluster":         {2, "a demo cluster"},
	"sys/scratchdir":                 {2, "its own directories, once nobody uses them"},
	"lab/place/hetzner":              {1, "its records"},
	"lab/place/kubernetes":           {1, "an unpacked chart"},
	"lab/place/local":                {7, "the lab's hosts and disks"},
	"lab/place/qemu/vm":              {5, "the lab's machines and images"},
	"lab/place/ssh/agent":            {3, "the lab's directories on a host"},
}

func TestWhoRemovesDirectoryTrees(t *testing.T) {
	_, files := parseProduct(t)
	calls := map[string]int{}
	for _, f := range files {
		eachCall(f.File, func(call *ast.CallExpr) {
			name := types.ExprString(call.Fun)
			if slices.Contains(treeRemovers, name[strings.LastIndex(name, ".")+1:]) {
				calls[f.dir]++
			}
		})
	}
	for dir, n := range calls {
		if _, listed := mayRemoveTrees[dir]; !listed {
			t.Errorf("%s removes a directory tree in %d places: leave that to a package in mayRemoveTrees, or add it there", dir, n)
		}
	}
	for dir, allowed := range mayRemoveTrees {
		if calls[dir] != allowed.calls {
			t.Errorf("%s removes a directory tree in %d places, not %d: check that it removes only %s, and update mayRemoveTrees", dir, calls[dir], allowed.calls, allowed.what)
		}
	}
}

// TestAgentStateHasOwners: another package changes a part's state only through its methods.
func TestAgentStateHasOwners(t *testing.T) {
	positions, files := parseProduct(t)
	for _, f := range files {
		if f.dir != "node" && !strings.HasPrefix(f.dir, "node/") {
			continue
		}
		ast.Inspect(f.File, func(n ast.Node) bool {
			field, ok := n.(*ast.Field)
			if ok && strings.HasPrefix(types.ExprString(field.Type), "atomic.") && slices.ContainsFunc(field.Names, (*ast.Ident).IsExported) {
				t.Errorf("%s: an exported atomic lets every package write it: unexport it, and add methods", positions.Position(field.Pos()))
			}
			return true
		})
	}
}
