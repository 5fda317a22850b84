package main

import (
	"regexp"
	"slices"
	"strconv"
	"strings"
)

// guard names the tests of one guarantee or feature. The run fails if one of them is skipped or no longer exists.
type guard struct {
	what  string
	tests []string // PACKAGE.TEST[/SUBTEST], with the package's path under internal
}

// part is a piece of `make test-all`. Its packages start in the order of their first mention.
type part struct {
	parallel int // how many parallel tests of one program run at once
	// perCPU, if set, runs each test of guards in a process of its own, and at most so many for each CPU. A cluster's agents
	// take CPU time for each second that they run, and have precedence, so more clusters than CPUs only starve their servers.
	perCPU int
	guards []guard
	alone  []guard // these need a machine at rest or overload it, so they run last and one at a time
}

// in returns the ids of a package's tests. The names are separated by white space, and lack the prefix Test.
func in(pkg, names string) (ids []string) {
	for name := range strings.FieldsSeq(names) {
		ids = append(ids, pkg+".Test"+name)
	}
	return ids
}

// runs returns the arguments of each go test that the part needs, after the tests that overlap.
func (p part) runs(flags []string) (runs [][]string) {
	if p.perCPU == 0 {
		runs = append(runs, slices.Concat(flags, []string{"-parallel", strconv.Itoa(p.parallel)}, goTestArgs(p.guards)))
	}
	if len(p.alone) > 0 {
		runs = append(runs, slices.Concat(flags, []string{"-p", "1", "-parallel", "1"}, goTestArgs(p.alone)))
	}
	return runs
}

// goTestArgs returns the arguments with which go test runs the tests of some guards.
func goTestArgs(guards []guard) []string {
	var ids, packages []string
	for _, j := range jobsOf(guards) {
		ids, packages = append(ids, j.ids...), append(packages, packageDir(j.pkg))
	}
	return slices.Concat([]string{"-run", runPattern(ids)}, distinct(packages))
}

func runPattern(ids []string) string {
	var patterns []string
	for _, id := range ids {
		_, name := splitID(id)
		patterns = append(patterns, "^"+strings.ReplaceAll(regexp.QuoteMeta(name), "/", "$/^")+"$")
	}
	return strings.Join(distinct(patterns), "|")
}

func splitID(id string) (pkg, name string) {
	pkg, name, _ = strings.Cut(id, ".")
	return pkg, name
}

// packageDir returns a package's directory, from the top of the repository.
func packageDir(pkg string) string {
	if strings.HasPrefix(pkg, "cmd/") {
		return "./" + pkg
	}
	return "./internal/" + pkg
}
