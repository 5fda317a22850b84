package main

import (
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

const samples = "./testdata/sample"

func contains(t *testing.T, out string, texts ...string) {
	t.Helper()
	for _, text := range texts {
		if !strings.Contains(out, text) {
			t.Errorf("want %q in:\n%s", text, out)
		}
	}
}

// TestRun runs the real go test on a package that has a test of each outcome.
func TestRun(t *testing.T) {
	t.Setenv("HOLDFAST_LONG", "")
	races := t.TempDir()
	if err := os.WriteFile(filepath.Join(races, "race.1"), []byte("WARNING: DATA RACE"), 0o600); err != nil {
		t.Fatal(err)
	}
	only := func(pattern string, flags ...string) []string {
		return append(flags, "--", "-vet=off", "-run", pattern, samples)
	}
	for name, c := range map[string]struct {
		args  []string
		code  int
		texts []string
	}{
		"skips by reason": {only("Passes|Skip"), 0, []string{"2  long: make test-all or make soak\n", "1  needs frob: get it (", "1  needs root (", "1  not applicable",
			"1  another suite: make test-vm", "\n1 passed, 0 failed, 6 skipped\n"}},
		"a failure":           {only("Passes|Fails"), 1, []string{"the evidence", "sample.TestFails/sub failed\n    sample_test.go:", "1 passed, 1 failed, 0 skipped"}},
		"an exit":             {only("Exits"), 1, []string{"sample failed outside its tests"}},
		"a kill":              {only("Killed"), 1, []string{"sample.TestKilled failed", "0 passed, 1 failed"}},
		"no test":             {only("Nothing"), 1, []string{"no test ran"}},
		"only skips":          {only("SkipLong"), 1, []string{"no test ran"}},
		"no such package":     {[]string{"--", "./absent"}, 1, []string{"0 passed, 1 failed"}},
		"a wrong flag":        {[]string{"--", "-count=x"}, 1, []string{"0 passed, 1 failed"}},
		"an earlier failure":  {append(only("Fails"), only("Passes")...), 1, []string{"1 passed, 1 failed"}},
		"another's race":      {only("Passes", "-races", races), 1, []string{"DATA RACE", "races in 1 processes"}},
		"the guards are gone": {only("Passes", "-guards"), 1, []string{"(major upgrade) did not run"}},
		"no such part":        {[]string{"-part", "typo"}, 2, []string{"choose from: backup "}},
		"a turn of others":    {only("SkipVM", "-suite", "long"), 0, []string{"0 passed, 0 failed, 1 skipped"}},
		"an empty turn":       {only("Nothing", "-suite", "long"), 1, []string{"no test ran"}},
		"a missing program":   {only("Passes|SkipMissing", "-suite", "long"), 1, []string{"add frob to OPTIONAL"}},
		"a plain skip":        {only("Passes|SkipPlain", "-suite", "long"), 1, []string{"add TestSkipPlain to OPTIONAL"}},
		"optional": {only("Passes|Skip(Missing|Plain|VM|NotApplicable)", "-suite", "long", "-optional", "frob,TestSkipPlain other"), 0,
			[]string{", without frob, TestSkipPlain\n"}},
		"a suite skips its own": {only("Passes|SkipVM", "-suite", "vm", "-optional", "vm TestSkipVM"), 1, []string{"TestSkipVM was skipped"}},
	} {
		t.Run(name, func(t *testing.T) {
			var out strings.Builder
			if code := run(t.Context(), c.args, &out); code != c.code || strings.Contains(out.String(), "Passed in") != (c.code == 0) {
				t.Errorf("exit code %d, want %d:\n%s", code, c.code, &out)
			}
			contains(t, out.String(), c.texts...)
		})
	}
}

func TestGuards(t *testing.T) {
	t.Setenv("HOLDFAST_LONG", "")
	r := newResults(io.Discard)
	if err := goTest(t.Context(), []string{"-vet=off", "-run", "Passes|Skip", samples}, r, io.Discard); err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct {
		test, optional  string
		passes, guarded bool
	}{
		{"TestPasses", "", true, true},
		{"TestPasses/renamed", "", false, false},
		{"TestSkipLong", "long TestSkipLong", false, false},
		{"TestSkipSubtest", "", false, false},
		{"TestSkipNotApplicable", "", false, false},
		{"TestSkipMissing", "", false, false},
		{"TestSkipMissing", "frob", true, false},
		{"TestSkipMissing/sub", "frob", true, false},
		{"TestSkipPlain", "*", true, false},
		{"TestSkipLong", "*", false, false},
	} {
		v := policy{guards: []guard{{"rows", []string{"testutil/summary/testdata/sample." + c.test}}}, optional: strings.Fields(c.optional)}.judge(r)
		if (len(v.problems) == 0) != c.passes || slices.Contains(v.guarded, "rows") != c.guarded || c.passes && (len(v.untested) == 0) != c.guarded {
			t.Errorf("%+v: %+v", c, v)
		}
	}
}

func TestProgress(t *testing.T) {
	r := newResults(io.Discard)
	for _, event := range []string{`"run","Test":"TestA"`, `"pass","Test":"TestA"`, `"run","Test":"TestB"`, `"pause","Test":"TestB"`, `"run","Test":"TestC"`} {
		r.addLine([]byte(`{"Package":"p","Action":` + event + "}"))
	}
	contains(t, r.progress(time.Minute), "after 1m0s: 1 passed, 0 failed, 0 skipped; 1 running, p.TestC for ")
}

func TestLeftovers(t *testing.T) {
	began := time.Now()
	id, err := unix.SysvShmGet(unix.IPC_PRIVATE, interlockSize, 0o600)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _, _ = unix.SysvShmCtl(id, unix.IPC_RMID, nil) }()
	isListed := func(since time.Time) bool {
		return slices.ContainsFunc(leftovers(since), func(l leftover) bool { return l.name == fmt.Sprint("System V segment ", id) })
	}
	if !isListed(began.Add(-time.Second)) || isListed(began.Add(time.Hour)) {
		t.Error("a new segment is missing, or an old one is listed")
	}
	memory, err := unix.SysvShmAttach(id, 0, 0)
	if err != nil || isListed(began.Add(-time.Second)) {
		t.Error("a segment in use is listed:", err)
	}
	_ = unix.SysvShmDetach(memory)
}

// FuzzEvents: no output of go test makes the summary panic, or pass beside a failure.
func FuzzEvents(f *testing.F) {
	f.Add(`{"Action":"start","Package":"p"}
{"Action":"run","Package":"p","Test":"TestA"}
{"Action":"run","Package":"p","Test":"TestA/b/c"}
{"Action":"attr","Package":"p","Test":"TestA/b/c","Key":"skip-missing","Value":"x"}
{"Action":"skip","Package":"p","Test":"TestA/b/c"}
signal: killed`)
	f.Fuzz(func(t *testing.T, text string) {
		r := newResults(io.Discard)
		for line := range strings.Lines(text) {
			r.addLine([]byte(line))
		}
		r.finish()
		v := policy{}.judge(r)
		report(io.Discard, r, v, 0)
		if len(r.with(running)) > 0 || len(r.with(failed)) > 0 && len(v.problems) == 0 {
			t.Errorf("%+v", v)
		}
	})
}

func TestSlowest(t *testing.T) {
	r := newResults(io.Discard)
	for _, e := range []event{
		{Action: "run", Test: "TestQuick"}, {Action: "pass", Test: "TestQuick", Elapsed: 0.5},
		{Action: "run", Test: "TestPlain"}, {Action: "pass", Test: "TestPlain", Elapsed: 3},
		{Action: "run", Test: "TestParallel"}, {Action: "run", Test: "TestParallel/a"}, {Action: "run", Test: "TestParallel/b"},
		{Action: "pass", Test: "TestParallel/a", Elapsed: 2}, {Action: "pass", Test: "TestParallel/b", Elapsed: 2}, {Action: "pass", Test: "TestParallel"},
	} {
		r.addToTest("p", e)
	}
	var out strings.Builder
	printSlowest(&out, r.tests)
	if want := "Slowest:\n     4 s  p.TestParallel\n     3 s  p.TestPlain\n"; out.String() != want {
		t.Errorf("got:\n%swant:\n%s", &out, want)
	}
}
