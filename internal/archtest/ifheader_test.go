package archtest

import (
	"go/ast"
	"go/parser"
	"go/printer"
	"go/token"
	"io/fs"
	"maps"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// hidesEffect reports whether the header of an if does more than obtain what it tests. It may
// declare variables, and it may assign the results of one call if it tests a variable among them.
func hidesEffect(s *ast.IfStmt) bool {
	assignment, assigns := s.Init.(*ast.AssignStmt)
	switch {
	case s.Init == nil, assigns && assignment.Tok == token.DEFINE:
		return false
	case !assigns, assignment.Tok != token.ASSIGN, len(assignment.Rhs) > 1:
		return true
	}
	tested := false
	ast.Inspect(s.Cond, func(n ast.Node) bool {
		name, ok := n.(*ast.Ident)
		tested = tested || ok && slices.ContainsFunc(assignment.Lhs, func(x ast.Expr) bool {
			variable, ok := x.(*ast.Ident)
			return ok && variable.Name == name.Name
		})
		return true
	})
	return !tested
}

// hiddenEffects returns the positions of such headers by the first line of their effect.
func hiddenEffects(positions *token.FileSet, f *ast.File, found map[string][]string) {
	ast.Inspect(f, func(n ast.Node) bool {
		if s, ok := n.(*ast.IfStmt); ok && hidesEffect(s) {
			var text strings.Builder
			_ = printer.Fprint(&text, positions, s.Init)
			line, _, _ := strings.Cut(text.String(), "\n")
			found[line] = append(found[line], positions.Position(s.Pos()).String())
		}
		return true
	})
}

// TestIfHeadersOnlyTest is part of `make lint`, and covers tests too.
func TestIfHeadersOnlyTest(t *testing.T) {
	positions, found := token.NewFileSet(), map[string][]string{}
	err := filepath.WalkDir("..", func(name string, _ fs.DirEntry, err error) error {
		if err != nil || !strings.HasSuffix(name, ".go") {
			return err
		}
		f, err := parser.ParseFile(positions, name, nil, parser.SkipObjectResolution)
		if err == nil {
			hiddenEffects(positions, f, found)
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	for _, effect := range slices.Sorted(maps.Keys(found)) {
		t.Errorf("%s: an if header hides `%s`: give that a line of its own", strings.Join(found[effect], ", "), effect)
	}
}

func TestHiddenEffectsAreFound(t *testing.T) {
	for header, want := range map[string]bool{
		"m.failures++; o.err == nil":       true,
		"cancel(); err != nil":             true,
		"m.count = 0; ok":                  true,
		"m.last = now(); m.last.IsZero()":  true,
		"total += n; total > limit":        true,
		"a, b = f(), g(); a":               true,
		"err := f(); err != nil":           false,
		"m.file, err = open(); err != nil": false,
		"ready":                            false,
	} {
		positions, found := token.NewFileSet(), map[string][]string{}
		f, err := parser.ParseFile(positions, "", "package p; func f() { if "+header+" {} }", 0)
		if err != nil {
			t.Fatal(err)
		}
		hiddenEffects(positions, f, found)
		if got := len(found) > 0; got != want {
			t.Errorf("if %s: refused is %t", header, got)
		}
	}
}
