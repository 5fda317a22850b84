// Package archtest holds the rules of who may import whom.
package archtest

import (
	"encoding/json"
	"errors"
	"go/ast"
	"go/parser"
	"go/token"
	"io"
	"os/exec"
	"slices"
	"strings"
	"testing"
)

const module = "github.com/holdfast-db/holdfast/"

type pkg struct {
	ImportPath string
	Imports    []string
	Standard   bool
}

func packages(t *testing.T) []pkg {
	t.Helper()
	cmd := exec.Command("go", "list", "-json=ImportPath,Imports", module+"...")
	out, err := cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	var all []pkg
	dec := json.NewDecoder(out)
	for {
		var p pkg
		if err := dec.Decode(&p); errors.Is(err, io.EOF) {
			break
		} else if err != nil {
			t.Fatal(err)
		}
		all = append(all, p)
	}
	if err := cmd.Wait(); err != nil {
		t.Fatal(err)
	}
	return all
}

// within says whether path is package dir or below it ("internal/lab").
func within(path, dir string) bool {
	path = strings.TrimPrefix(path, module)
	return path == dir || strings.HasPrefix(path, dir+"/")
}

func standard(path string) bool { return !strings.Contains(strings.SplitN(path, "/", 2)[0], ".") }

// onlyStandard import the standard library and what is named beside them.
var onlyStandard = map[string][]string{
	"internal/proxy/protocol":     {"internal/cluster"},
	"internal/cluster/pgsettings": {"internal/cluster"},
	"internal/cluster/patching":   nil,
	"internal/cluster/change":     {"internal/cluster"},
	"internal/cluster":            {"internal/alarm"},
	"internal/alarm":              nil,
	"internal/lab/disk":           nil, // the pure model; its subpackages are adapters
	"internal/lab/history":        {"internal/sys/filelock"},
	"internal/lab/result":         {"internal/sys/atomicfile", "internal/measure/stats", "internal/text/jsonsize"},
	"internal/measure/stats":      {"gonum.org/v1/gonum/mathext"},
	"internal/lab/check":          {"internal/lab/history"},
}

// forbidden names what a subtree must never import from outside itself.
var forbidden = map[string][]string{
	"internal/lab":              {"internal/cluster", "internal/node", "internal/provision", "internal/archive", "internal/sqlite", "internal/cli"},
	"internal/lab/report":       {"internal/lab/experiment", "internal/lab/setup", "internal/lab/place", "internal/lab/check", "internal/lab/history", "internal/cli"},
	"internal/lab/disk":         {"internal/lab", "internal/cli"},
	"internal/archive":          {"internal/node", "internal/provision", "internal/lab", "internal/cli"},
	"internal/proxy":            {"internal/provision", "internal/lab", "internal/cli", "internal/archive"},
	"internal/config":           {"internal/lab", "internal/cli"},
	"internal/node/api":         {"internal/node", "internal/config", "internal/provision", "internal/sqlite", "internal/lab", "internal/cli"},
	"internal/node/instance":    {"internal/node/quorum", "internal/lab", "internal/cli"},
	"internal/node/quorum":      {"internal/cluster", "internal/node", "internal/lab", "internal/cli"},
	"internal/measure/diagnose": {"internal/lab", "internal/cli", "internal/cluster", "internal/node", "internal/provision", "internal/archive"},
}

func TestImports(t *testing.T) {
	all := packages(t)
	if len(all) < 10 {
		t.Fatalf("go list found %d packages only", len(all))
	}
	for _, p := range all {
		if allowed, ok := onlyStandard[strings.TrimPrefix(p.ImportPath, module)]; ok {
			for _, i := range p.Imports {
				if !standard(i) && !slices.Contains(allowed, strings.TrimPrefix(i, module)) {
					t.Errorf("%s imports %s: it may import the standard library%s only", p.ImportPath, i, strings.Join(append([]string{""}, allowed...), " and "))
				}
			}
		}
		for dir, never := range forbidden {
			if !within(p.ImportPath, dir) {
				continue
			}
			for _, i := range p.Imports {
				for _, n := range never {
					if within(i, n) && !within(i, dir) {
						t.Errorf("%s imports %s: nothing in %s may", p.ImportPath, i, dir)
					}
				}
			}
		}
	}
}

// TestProxySharesOnlyItsProtocol: the proxy runs on the application's host, apart from any agent.
func TestProxySharesOnlyItsProtocol(t *testing.T) {
	for _, p := range packages(t) {
		for _, i := range p.Imports {
			if within(p.ImportPath, "internal/proxy") && within(i, "internal/node") ||
				within(p.ImportPath, "internal/node") && within(i, "internal/proxy") && !within(i, "internal/proxy/protocol") {
				t.Errorf("%s imports %s: the proxy and the agent share only internal/proxy/protocol", p.ImportPath, i)
			}
		}
	}
}

// TestAPIHasOnlyTheArchivesTypes keeps the code that restores and deletes out of every client.
func TestAPIHasOnlyTheArchivesTypes(t *testing.T) {
	const types = "internal/archive/archiveapi"
	for _, p := range packages(t) {
		if !within(p.ImportPath, "internal/node/api") && !within(p.ImportPath, types) {
			continue
		}
		for _, i := range p.Imports {
			if within(i, "internal/archive") && !within(i, types) || within(i, "internal/infra/bucket") {
				t.Errorf("%s imports %s: move the type to %s", p.ImportPath, i, types)
			}
		}
	}
}

// TestLayers: shared libraries know no job, and clients do not link the agent.
func TestLayers(t *testing.T) {
	runsAgent := []string{"internal/cli", "internal/provision/localcluster", "internal/testutil"}
	shared := []string{"internal/postgres", "internal/infra", "internal/text", "internal/sys"}
	in := func(path string, dirs []string) bool {
		return slices.ContainsFunc(dirs, func(dir string) bool { return within(path, dir) })
	}
	for _, p := range packages(t) {
		for _, i := range p.Imports {
			if i == module+"internal/node" && !in(p.ImportPath, runsAgent) {
				t.Errorf("%s imports the agent: use node/api", p.ImportPath)
			}
			if in(p.ImportPath, shared) && within(i, "internal") && !in(i, shared) && i != module+"internal/cluster" && i != module+"internal/alarm" {
				t.Errorf("%s is shared and imports %s", p.ImportPath, i)
			}
		}
	}
}

// TestCommandGroups: only internal/cli itself imports a group of commands, whose name ends in "cmd".
// Nothing outside the command line imports any part of it.
func TestCommandGroups(t *testing.T) {
	groups := 0
	for _, p := range packages(t) {
		if p.ImportPath == module+"internal/cli" {
			groups = len(slices.DeleteFunc(p.Imports, func(i string) bool { return !isCommandGroup(i) }))
			continue
		}
		commandLine := within(p.ImportPath, "internal/cli") || within(p.ImportPath, "cmd") || within(p.ImportPath, "internal/testutil")
		for _, i := range p.Imports {
			if isCommandGroup(i) {
				t.Errorf("%s imports the group %s: move what they share to its owner, or to a shared package in internal/cli", p.ImportPath, i)
			} else if within(i, "internal/cli") && !commandLine {
				t.Errorf("%s imports %s, which is part of the command line", p.ImportPath, i)
			}
		}
	}
	if groups == 0 {
		t.Error("internal/cli imports no group of commands")
	}
}

func isCommandGroup(path string) bool {
	return within(path, "internal/cli") && strings.HasSuffix(path, "cmd")
}

// agentLayers lists the packages that internal/node wires together, from the bottom up.
// internal/node/DESIGN.md describes them in the same order.
var agentLayers = [][]string{
	{"profile", "pgversion", "lineage", "orchestrator", "observe", "certwatch"},
	{"process"},
	{"store", "guard", "depcheck"},
	{"setaside", "status"},
	{"membersync", "images", "upgrade", "rollback", "server"},
	{"recovery"},
	{"bootstrap", "commands"},
}

// agentLayer returns the index of a package in agentLayers, or -1.
func agentLayer(path string) int {
	return slices.IndexFunc(agentLayers, func(layer []string) bool {
		return slices.ContainsFunc(layer, func(name string) bool { return within(path, "internal/node/"+name) })
	})
}

// TestAgentLayers: a part of the agent imports only lower parts, and the services in internal/node import none.
func TestAgentLayers(t *testing.T) {
	outside := []string{"internal/cli", "internal/node/pod", "internal/node/maintenance", "internal/testutil"} // they start, stop or configure an agent
	found := 0
	for _, p := range packages(t) {
		if p.ImportPath == module+"internal/node" || slices.ContainsFunc(outside, func(dir string) bool { return within(p.ImportPath, dir) }) {
			continue
		}
		own := agentLayer(p.ImportPath)
		if own >= 0 {
			found++
		}
		for _, i := range p.Imports {
			if layer := agentLayer(i); layer >= 0 && layer >= own {
				t.Errorf("%s imports %s, which is not below it: pass it a function from internal/node/assemble.go", p.ImportPath, i)
			}
		}
	}
	if listed := len(slices.Concat(agentLayers...)); found != listed {
		t.Errorf("%d packages are listed, and %d exist", listed, found)
	}
}

// TestAgentDoesNotProvision: only a pod, which writes its own node.yaml, uses the workstation's tools.
func TestAgentDoesNotProvision(t *testing.T) {
	for _, p := range packages(t) {
		if !within(p.ImportPath, "internal/node") || within(p.ImportPath, "internal/node/pod") {
			continue
		}
		for _, i := range p.Imports {
			if within(i, "internal/provision") {
				t.Errorf("%s imports %s, which runs on a workstation", p.ImportPath, i)
			}
		}
	}
}

// TestLabEngines: in the lab, only an engine's own packages import its client library.
// Only they, the catalog and the DRBD setups, which combine engines, import those packages.
func TestLabEngines(t *testing.T) {
	all := packages(t)
	for engine, library := range map[string]string{"pg": "github.com/jackc/pgx", "sqlite": "modernc.org/sqlite"} {
		own := func(path string) bool {
			return within(path, "internal/lab") && slices.Contains(strings.Split(path, "/"), engine)
		}
		for _, p := range all {
			if !within(p.ImportPath, "internal/lab") || own(p.ImportPath) {
				continue
			}
			for _, i := range p.Imports {
				if within(i, library) || own(i) && !within(p.ImportPath, "internal/lab/catalog") && !within(p.ImportPath, "internal/lab/setup/drbd") {
					t.Errorf("%s imports %s: only the lab's %s packages may", p.ImportPath, i, engine)
				}
			}
		}
	}
}

// ambient is what only the command line may look at: everything else gets its
// settings handed in.
var ambient = map[string][]string{
	"os": {"Getenv", "LookupEnv", "Environ", "Args", "Stdin", "Stdout", "Stderr"},
}

// mayLook may look at the process's own surroundings, and why.
var mayLook = map[string]string{
	"cmd/holdfast":                   "hands them to the command line",
	"internal/e2e/register/member":   "is the program that the register's drills run",
	"docs/examples/queue":            "is a program of its own, to be read",
	"docs/examples/commit":           "is a program of its own, to be read",
	"internal/lab/place/placetest":   "serves tests only",
	"internal/lab/disk/fuse":         "hands its environment on to fusermount3",
	"internal/lab/place/local/guest": "is the first process of a host, and what it has it gives to the host's programs",
}

// TestAmbient: no package but the command line reads the environment, the
// arguments or the standard streams.
func TestAmbient(t *testing.T) {
	out, err := exec.Command("go", "list", "-f", "{{$d := .Dir}}{{range .GoFiles}}{{$.ImportPath}} {{$d}}/{{.}}\n{{end}}", module+"...").Output()
	if err != nil {
		t.Fatal(err)
	}
	for line := range strings.Lines(string(out)) {
		path, file, ok := strings.Cut(strings.TrimSpace(line), " ")
		if !ok || within(path, "internal/cli") || within(path, "internal/testutil") || mayLook[strings.TrimPrefix(path, module)] != "" {
			continue
		}
		f, err := parser.ParseFile(token.NewFileSet(), file, nil, 0)
		if err != nil {
			t.Fatal(err)
		}
		ast.Inspect(f, func(n ast.Node) bool {
			sel, ok := n.(*ast.SelectorExpr)
			if !ok {
				return true
			}
			if x, ok := sel.X.(*ast.Ident); ok && slices.Contains(ambient[x.Name], sel.Sel.Name) {
				t.Errorf("%s uses %s.%s: have it handed in", file, x.Name, sel.Sel.Name)
			}
			return true
		})
	}
}
