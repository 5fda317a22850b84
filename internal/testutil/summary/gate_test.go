package main

import (
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

const top = "../../.."

func read(t *testing.T, pattern string) (text string) {
	t.Helper()
	files, _ := filepath.Glob(filepath.Join(top, pattern))
	for _, name := range files {
		b, err := os.ReadFile(name)
		if err != nil {
			t.Fatal(err)
		}
		text += string(b)
	}
	return text
}

// A renamed test would otherwise be missed only by the next release's gate.
func TestPartsNameTestsThatExist(t *testing.T) {
	sources := map[string]string{}
	for name, p := range parts {
		for _, g := range slices.Concat(p.guards, p.alone) {
			for _, id := range g.tests {
				pkg, test := splitID(id)
				test, _, _ = strings.Cut(test, "/")
				if sources[pkg] == "" {
					sources[pkg] = read(t, packageDir(pkg)+"/*_test.go")
				}
				if !strings.Contains(sources[pkg], "\nfunc "+test+"(") {
					t.Errorf("the part %s names %s, which does not exist", name, id)
				}
			}
		}
	}
}

func TestEveryPartIsRun(t *testing.T) {
	want := append(slices.Collect(maps.Keys(parts)), "test", "sim")
	slices.Sort(want)
	for file, list := range map[string]string{"scripts/test-all": `(?m)^parts=\((.*)\)$`, ".github/workflows/release.yml": `part: \[(.*)\]`} {
		var got []string
		if m := regexp.MustCompile(list).FindStringSubmatch(read(t, file)); m != nil {
			got = strings.Fields(strings.ReplaceAll(m[1], ",", " "))
		}
		slices.Sort(got)
		if !slices.Equal(got, want) {
			t.Errorf("%s runs %v, want %v", file, got, want)
		}
	}
}

func TestPartRunsAndRequiresItsTests(t *testing.T) {
	t.Chdir(top)
	t.Setenv("HOLDFAST_LONG", "")
	const sample = "testutil/summary/testdata/sample"
	t.Cleanup(func() { delete(parts, "sample") })
	for _, c := range []struct {
		together, alone string
		code            int
		text            string
	}{
		{"Passes", "", 0, "1 passed, 0 failed, 0 skipped"},
		{"Passes", "Fails/sub", 1, "1 passed, 1 failed, 0 skipped"},
		{"Fails/sub Passes", "", 1, "1 passed, 1 failed, 0 skipped"},
		{"Passes Pass", "", 1, "sample.TestPass (rows) did not run"},
		{"Passes", "Passes/renamed", 1, "sample.TestPasses/renamed (rest) did not run"},
		{"Passes SkipLong", "", 1, "sample.TestSkipLong was skipped"},
	} {
		p := part{parallel: 1, guards: []guard{{"rows", in(sample, c.together)}}}
		if c.alone != "" {
			p.alone = []guard{{"rest", in(sample, c.alone)}}
		}
		for _, p.perCPU = range []int{0, 1} {
			parts["sample"] = p
			var out strings.Builder
			if code := run(t.Context(), []string{"-part", "sample", "--", "-vet=off"}, &out); code != c.code {
				t.Errorf("%+v, %d for each CPU: exit code %d:\n%s", c, p.perCPU, code, &out)
			}
			contains(t, out.String(), c.text)
		}
	}
}
