package testenv

import (
	"math/rand/v2"
	"os"
	"os/exec"
	"strconv"
	"testing"
)

// SkipKind is the key of the test attribute that tells the test summary why a test is skipped.
// A skip without one counts as a fault of the machine, and fails `make test-all`.
type SkipKind string

const (
	OtherSuite    SkipKind = "skip-suite"   // the value is the Suite that runs the test
	Missing       SkipKind = "skip-missing" // the value is the program's name in OPTIONAL
	NotApplicable SkipKind = "skip-not-applicable"
)

// Suite is a set of tests that `make test` leaves out.
type Suite string

const (
	LongSuite       Suite = "long"
	BenchSuite      Suite = "bench"
	VMSuite         Suite = "vm"
	KubernetesSuite Suite = "kubernetes"
)

// Long reports whether the scenarios run that `make test` leaves out. It decides only which tests
// and cases run, never for how long.
func Long() bool { return os.Getenv("HOLDFAST_LONG") != "" }

// Soak reports whether tests run many rounds and draw new seeds (`make soak`).
func Soak() bool { return os.Getenv("HOLDFAST_SOAK") != "" }

// Rounds returns usual, or soak during `make soak`.
func Rounds[T ~int | ~int64 | ~uint64](usual, soak T) T {
	if Soak() {
		return soak
	}
	return usual
}

// SkipUnlessLong skips a test that `make test` leaves out. `make soak` runs it in its turn, and
// `make test-all` does if testutil/summary/parts.go names it.
func SkipUnlessLong(t testing.TB) {
	t.Helper()
	if !Long() {
		SkipFor(t, LongSuite, "a long test: set HOLDFAST_LONG=1")
	}
}

// FirstSeed returns the first seed of a randomized test: fixed, or a new one during `make soak`.
// HOLDFAST_SEED replays it.
func FirstSeed(t testing.TB, fixed uint64) uint64 {
	t.Helper()
	if text := os.Getenv("HOLDFAST_SEED"); text != "" {
		seed, err := strconv.ParseUint(text, 10, 64)
		if err != nil {
			t.Fatal("HOLDFAST_SEED:", err)
		}
		return seed
	}
	if !Soak() {
		return fixed
	}
	seed := rand.Uint64N(1e9)
	t.Logf("replay with HOLDFAST_SEED=%d", seed)
	return seed
}

// Bench reports whether the machine is left to measurements (`make bench`).
func Bench() bool { return os.Getenv("HOLDFAST_BENCH") != "" }

// SkipUnlessBench skips a test that measures, or that passes only statistically.
func SkipUnlessBench(t testing.TB) {
	t.Helper()
	if !Bench() {
		SkipFor(t, BenchSuite, "part of make bench: set HOLDFAST_BENCH=1")
	}
}

// SkipFor skips a test that another suite runs.
func SkipFor(t testing.TB, suite Suite, hint string) {
	t.Helper()
	t.Attr(string(OtherSuite), string(suite))
	t.Skip(hint)
}

// SkipMissing skips a test for lack of a program. The hint says how to get it.
func SkipMissing(t testing.TB, program, hint string) {
	t.Helper()
	t.Attr(string(Missing), program)
	t.Skipf("needs %s: %s", program, hint)
}

// Program returns the path of a program on the PATH, or skips the test.
func Program(t testing.TB, name string) string {
	t.Helper()
	path, err := exec.LookPath(name)
	if err != nil {
		SkipMissing(t, name, "it is not on the PATH; `make deps-long` installs what Debian has")
	}
	return path
}

// SkipNotApplicable skips a test that has nothing to check on any machine, such as
// one of a capability that the implementation does not claim.
func SkipNotApplicable(t testing.TB, why string) {
	t.Helper()
	t.Attr(string(NotApplicable), "")
	t.Skip(why)
}
