package archtest

import (
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
)

const pgimportDir = "internal/node/pgimport"

// pgimportParts are the packages below pgimportDir in their order. Each may import only earlier ones.
var pgimportParts = []string{
	"conninfo", "internal/relay", "internal/pgsql", "internal/report", "internal/catalog", "internal/connect",
	"internal/state", "internal/session", "internal/settings", "internal/roles",
	"follow", "compare", "copyschema", "copyrows", "transfer", "cutover", "cleanup", "check",
}

func TestPgimportOrder(t *testing.T) {
	partOf := func(path string) (string, bool) { return strings.CutPrefix(path, module+pgimportDir+"/") }
	found := 0
	for _, p := range packages(t) {
		part, below := partOf(p.ImportPath)
		rank := slices.Index(pgimportParts, part)
		if rank >= 0 {
			found++
		} else if below {
			t.Errorf("%s has no place in the order: add it here and to its DESIGN.md", p.ImportPath)
		}
		for _, i := range p.Imports {
			used, isPart := partOf(i)
			private := isPart && used != "conninfo"
			switch {
			case private && !within(p.ImportPath, pgimportDir):
				t.Errorf("%s imports %s: use package pgimport", p.ImportPath, i)
			case below && slices.Index(pgimportParts, used) > rank:
				t.Errorf("%s imports %s, which comes later in the order", p.ImportPath, i)
			}
		}
	}
	if found != len(pgimportParts) {
		t.Errorf("%d of the %d parts exist", found, len(pgimportParts))
	}
}

func TestPgimportDesignListsEveryPackage(t *testing.T) {
	page, err := os.ReadFile("../../" + pgimportDir + "/DESIGN.md")
	if err != nil {
		t.Fatal(err)
	}
	_, section, _ := strings.Cut(string(page), "## Packages")
	section, _, _ = strings.Cut(section, "\n## ")
	var listed []string
	for _, cell := range regexp.MustCompile("(?m)^\\| `([a-z/]+)` \\|").FindAllStringSubmatch(section, -1) {
		listed = append(listed, cell[1])
	}
	if !slices.Equal(listed, pgimportParts) {
		t.Errorf("DESIGN.md lists\n%v, want\n%v", listed, pgimportParts)
	}
}
