package archtest

import (
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"io/fs"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// sourceFile is a file of the product, without tests and their helpers.
type sourceFile struct {
	dir string // below internal
	*ast.File
}

func parseProduct(t *testing.T) (*token.FileSet, []sourceFile) {
	t.Helper()
	positions := token.NewFileSet()
	var files []sourceFile
	err := filepath.WalkDir("..", func(name string, _ fs.DirEntry, err error) error {
		if err != nil || !strings.HasSuffix(name, ".go") || strings.HasSuffix(name, "_test.go") || strings.HasPrefix(name, "../testutil/") {
			return err
		}
		f, err := parser.ParseFile(positions, name, nil, parser.SkipObjectResolution)
		files = append(files, sourceFile{strings.TrimPrefix(path.Dir(name), "../"), f})
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return positions, files
}

func eachCall(n ast.Node, fn func(*ast.CallExpr)) {
	ast.Inspect(n, func(n ast.Node) bool {
		if call, ok := n.(*ast.CallExpr); ok {
			fn(call)
		}
		return true
	})
}

// primitives change files, a bucket or a database, as functions or methods of any package.
var primitives = []string{"Remove", "RemoveAll", "Rename", "WriteFile", "Mkdir", "MkdirAll", "Symlink", "Link", "Chmod", "Chown", "Lchown", "Put", "Exec"}

// changers has the functions and methods that reach a primitive, as "package.name". It goes by
// names alone, so it errs on the side of including one.
type changers map[string]bool

func findChangers(files []sourceFile) changers {
	found := changers{}
	for before := -1; before != len(found); {
		before = len(found)
		for _, f := range files {
			for _, d := range f.Decls {
				if fn, ok := d.(*ast.FuncDecl); ok && fn.Body != nil && found.within(f, fn.Body) {
					found[f.Name.Name+"."+fn.Name.Name] = true
				}
			}
		}
	}
	return found
}

// within reports whether n, a part of f, has a call that changes something.
func (c changers) within(f sourceFile, n ast.Node) (changes bool) {
	eachCall(n, func(call *ast.CallExpr) {
		switch fn := call.Fun.(type) {
		case *ast.Ident:
			changes = changes || c[f.Name.Name+"."+fn.Name]
		case *ast.SelectorExpr:
			if of := types.ExprString(fn.X); !slices.Contains([]string{"cmp", "errors", "fmt", "slices", "strings"}, of) {
				changes = changes || c.hasMethod(f, fn.Sel.Name)
			}
		}
	})
	return changes
}

// hasMethod looks for the name in f's package, and in those that f imports.
func (c changers) hasMethod(f sourceFile, name string) bool {
	if slices.Contains([]string{"Close", "Err", "Error", "Sync", "Wait"}, name) {
		return false
	}
	imported := func(i *ast.ImportSpec) bool { return c[path.Base(strings.Trim(i.Path.Value, `"`))+"."+name] }
	return slices.Contains(primitives, name) || c[f.Name.Name+"."+name] || ast.IsExported(name) && slices.ContainsFunc(f.Imports, imported)
}

// unordered returns the calls in f that run a change although an earlier step has failed.
// errors.Join(err, cleanUp()) says that on purpose, and errors.Join(step(), change()) does not.
func (c changers) unordered(f sourceFile) (calls []*ast.CallExpr) {
	isStep := func(e ast.Expr) bool {
		call, ok := e.(*ast.CallExpr)
		return ok && !slices.Contains([]string{"fmt.Errorf", "errors.New", "context.Cause"}, types.ExprString(call.Fun))
	}
	eachCall(f.File, func(call *ast.CallExpr) {
		first := -1
		switch types.ExprString(call.Fun) {
		case "cmp.Or":
			first = 0
		case "errors.Join":
			first = slices.IndexFunc(call.Args, isStep)
		}
		if first >= 0 && slices.ContainsFunc(call.Args[first+1:], func(arg ast.Expr) bool { return c.within(f, arg) }) {
			calls = append(calls, call)
		}
	})
	return calls
}

// TestStepsStopAtTheFirstError: Go evaluates every argument, so cmp.Or and errors.Join are no sequence.
func TestStepsStopAtTheFirstError(t *testing.T) {
	positions, files := parseProduct(t)
	found := findChangers(files)
	for _, f := range files {
		for _, call := range found.unordered(f) {
			t.Errorf("%s: a later argument makes a change even if an earlier one failed: give each step its own statement", positions.Position(call.Pos()))
		}
	}
}

func TestUnorderedStepsAreFound(t *testing.T) {
	for body, want := range map[string]int{
		"cmp.Or(stop(), os.RemoveAll(dir))":      1,
		"cmp.Or(err, wipe())":                    1,
		"errors.Join(stop(), s.wipe())":          1,
		"errors.Join(err, wipe())":               0,
		"cmp.Or(wipe(), f.Close(), checkSize())": 0,
	} {
		parsed, err := parser.ParseFile(token.NewFileSet(), "", "package p\nfunc wipe() error { return empty() }\nfunc empty() error { return os.Remove(x) }\nfunc f() error { return "+body+" }", 0)
		if err != nil {
			t.Fatal(err)
		}
		f := sourceFile{"p", parsed}
		if got := len(findChangers([]sourceFile{f}).unordered(f)); got != want {
			t.Errorf("%s: %d findings, want %d", body, got, want)
		}
	}
}

// playApplications open sessions as a user's program would, or report the settings that one gets.
var playApplications = []string{"lab", "demo", "measure", "provision/localcluster"}

// TestSessionsArePinned: only package pgsession logs in to Postgres.
func TestSessionsArePinned(t *testing.T) {
	positions, files := parseProduct(t)
	for _, f := range files {
		if f.dir == "postgres/pgsession" || slices.ContainsFunc(playApplications, func(dir string) bool { return within(f.dir, dir) }) {
			continue
		}
		eachCall(f.File, func(call *ast.CallExpr) {
			if name := types.ExprString(call.Fun); strings.HasPrefix(name, "pgx.Connect") || strings.HasPrefix(name, "pgconn.Connect") {
				t.Errorf("%s: use pgsession.Open in place of %s", positions.Position(call.Pos()), name)
			}
		})
	}
}
