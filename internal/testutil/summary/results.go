package main

import (
	"cmp"
	"encoding/json"
	"fmt"
	"io"
	"path"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// event is a line of `go test -json`; see `go doc test2json`.
type event struct {
	Action, Package, Test, Output, Key, Value string
	Elapsed                                   float64
}

type outcome string

const (
	running outcome = ""
	passed  outcome = "pass"
	failed  outcome = "fail"
	skipped outcome = "skip"
)

// test is a test or a subtest.
type test struct {
	pkg, name string
	outcome   outcome
	output    []string // dropped once the test has passed
	subtests  []*test

	began, ended time.Time // began is zero while it waits for its turn
	elapsed      float64   // by go test, in seconds, without its parallel subtests

	kind   testenv.SkipKind // empty for a plain t.Skip
	detail string           // the suite or the missing program
}

func (t *test) id() string { return t.pkg + "." + t.name }

func (t *test) topLevel() bool { return !strings.Contains(t.name, "/") }

// ran reports whether the test passed and checked something. Go also passes a test whose
// subtests were all skipped.
func (t *test) ran() bool {
	return t.outcome == passed && (len(t.subtests) == 0 || slices.ContainsFunc(t.subtests, (*test).ran))
}

// seconds is how long the test took, or its subtests together if that is more.
func (t *test) seconds() (total float64) {
	for _, sub := range t.subtests {
		total += sub.seconds()
	}
	return max(total, t.elapsed)
}

// skips returns the test if it was skipped, or else its skipped subtests.
func (t *test) skips() (all []*test) {
	if t.outcome == skipped {
		return []*test{t}
	}
	for _, sub := range t.subtests {
		all = append(all, sub.skips()...)
	}
	return all
}

var logLine = regexp.MustCompile(`^\s+\S+\.go:\d+: (.*)`)

// message returns the first line of the last thing that the test logged.
func (t *test) message() string {
	for _, line := range slices.Backward(t.output) {
		if m := logLine.FindStringSubmatch(line); m != nil && m[1] != "" {
			return m[1]
		}
	}
	return "no reason given"
}

// headlines returns the start of the test's last messages, indented. The end of a run repeats
// them, because server logs bury them where the failure is printed.
func (t *test) headlines() string {
	const messages, linesEach, width = 12, 3, 300
	var heads []string
	left := 0
	for _, line := range t.output {
		if logLine.MatchString(line) {
			heads, left = append(heads, ""), linesEach
		}
		left--
		if left >= 0 {
			heads[len(heads)-1] += fmt.Sprintf("\n%.*s", width, strings.TrimRight(line, "\n"))
		}
	}
	return strings.Join(heads[max(0, len(heads)-messages):], "")
}

// results collects events. It prints each failure, and each package as it ends.
type results struct {
	out    io.Writer
	tests  []*test
	errors []string // failures outside any test

	unit     string // the test whose program is being added, or "" for whole packages
	byID     map[string]*test
	packages map[string][]string // the output of those that have not ended
}

func newResults(out io.Writer) *results {
	return &results{out: out, byID: map[string]*test{}, packages: map[string][]string{}}
}

func (r *results) with(o outcome) (tests []*test) {
	for _, t := range r.tests {
		if t.outcome == o {
			tests = append(tests, t)
		}
	}
	return tests
}

func (r *results) problems() int { return len(r.errors) + len(r.with(failed)) }

// progress says how far the run is, and what takes longest.
func (r *results) progress(elapsed time.Duration) string {
	line := fmt.Sprintf("after %s: %s", elapsed.Round(time.Second), r.count(func(*test) bool { return true }))
	busy := slices.DeleteFunc(r.with(running), func(t *test) bool { return !t.topLevel() || t.began.IsZero() })
	if len(busy) > 0 {
		oldest := slices.MinFunc(busy, func(a, b *test) int { return a.began.Compare(b.began) })
		line += fmt.Sprintf("; %d running, %s for %s", len(busy), oldest.id(), time.Since(oldest.began).Round(time.Second))
	}
	return line
}

// find returns a test, or the parent that was skipped or failed before it got there.
func (r *results) find(id string) *test {
	if t := r.byID[id]; t != nil {
		return t
	}
	if parent := r.byID[path.Dir(id)]; parent != nil && parent.outcome != passed {
		return parent
	}
	return nil
}

func (r *results) addLine(line []byte) {
	var e event
	if json.Unmarshal(line, &e) != nil {
		e = event{Output: string(line)}
	}
	pkg := strings.TrimPrefix(strings.TrimPrefix(e.Package, "github.com/holdfast-db/holdfast/"), "internal/")
	switch {
	case e.Package == "": // the compiler, or the go command itself
		fmt.Fprint(r.out, e.Output)
	case e.Test == "":
		r.addToPackage(pkg, e)
	default:
		r.addToTest(pkg, e)
	}
}

func (r *results) addToPackage(pkg string, e event) {
	switch outcome(e.Action) {
	case passed:
		fmt.Fprintf(r.out, "ok    %-40s %6.1f s\n", cmp.Or(r.unit, pkg), e.Elapsed)
		r.endPackage(pkg, false)
	case skipped: // it has no tests
		r.endPackage(pkg, false)
	case failed:
		r.endPackage(pkg, true)
	default:
		r.packages[pkg] = append(r.packages[pkg], e.Output)
	}
}

// endPackage fails the tests that a panic, a timeout or an exit left unfinished.
func (r *results) endPackage(pkg string, packageFailed bool) {
	explained := false
	for _, t := range r.tests {
		if t.pkg == pkg && t.outcome == running {
			r.fail(t)
		}
		explained = explained || t.pkg == pkg && t.outcome == failed
	}
	if packageFailed {
		fmt.Fprint(r.out, strings.Join(r.packages[pkg], ""))
		if !explained {
			r.errors = append(r.errors, "package "+pkg+" failed outside its tests")
		}
	}
	delete(r.packages, pkg)
}

// finish fails the packages that go test did not end.
func (r *results) finish() {
	for pkg := range r.packages {
		r.endPackage(pkg, true)
	}
}

func (r *results) fail(t *test) {
	t.outcome = failed
	fmt.Fprintf(r.out, "FAIL  %s\n%s", t.id(), strings.Join(t.output, ""))
}

func (r *results) addToTest(pkg string, e event) {
	if e.Action == "run" {
		r.begin(&test{pkg: pkg, name: e.Test})
	}
	t := r.byID[pkg+"."+e.Test]
	if t == nil {
		fmt.Fprint(r.out, e.Output)
		return
	}
	t.ended, t.elapsed = time.Now(), max(t.elapsed, e.Elapsed)
	switch e.Action {
	case "run", "cont":
		t.began = time.Now()
	case "pause":
		t.began = time.Time{}
	case "output":
		if !strings.HasPrefix(e.Output, "=== ") {
			t.output = append(t.output, e.Output)
		}
	case "attr":
		if kind := testenv.SkipKind(e.Key); kind == testenv.OtherSuite || kind == testenv.Missing || kind == testenv.NotApplicable {
			t.kind, t.detail = kind, e.Value
		}
	case string(passed):
		t.outcome, t.output = passed, nil
	case string(skipped):
		t.outcome = skipped
	case string(failed):
		r.fail(t)
	}
}

func (r *results) begin(t *test) {
	// A subtest's own name may contain slashes.
	for name := t.name; strings.Contains(name, "/"); {
		name = name[:strings.LastIndex(name, "/")]
		if parent := r.byID[t.pkg+"."+name]; parent != nil && parent.outcome == running {
			parent.subtests = append(parent.subtests, t)
			break
		}
	}
	r.byID[t.id()], r.tests = t, append(r.tests, t)
	r.packages[t.pkg] = append(r.packages[t.pkg], "")
}
