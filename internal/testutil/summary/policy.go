package main

import (
	"fmt"
	"slices"
	"strings"

	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// policy says which tests must run.
type policy struct {
	suite    testenv.Suite // empty for the default suite, where only the guards must run
	guards   []guard
	optional []string
}

type verdict struct {
	problems []string // the run has failed if there is one
	excused  []string // the optional names without which it would have failed
	guarded  []string
	untested []string // guards that were excused
}

func (p policy) judge(r *results) (v verdict) {
	for _, t := range r.with(failed) {
		if !slices.ContainsFunc(t.subtests, func(sub *test) bool { return sub.outcome == failed }) {
			v.problems = append(v.problems, t.id()+" failed"+t.headlines())
		}
	}
	v.problems = append(v.problems, r.errors...)
	for _, t := range r.with(skipped) {
		if p.requires(t) {
			p.judgeSkip(t, &v)
		}
	}
	for _, g := range p.guards {
		p.judgeGuard(g, r, &v)
	}
	if len(v.problems)+len(v.excused) == 0 && !slices.ContainsFunc(r.tests, p.counts) {
		v.problems = append(v.problems, "no test ran")
	}
	v.problems, v.excused = distinct(v.problems), distinct(v.excused)
	return v
}

// counts reports whether a test shows that the run selected something. A turn of a soak may hold
// only tests that it leaves to another suite.
func (p policy) counts(t *test) bool {
	return t.ran() || p.suite == testenv.LongSuite && t.kind == testenv.OtherSuite
}

func (p policy) requires(t *test) bool {
	if p.suite == "" || t.kind == testenv.NotApplicable {
		return false
	}
	// Only the long suite leaves tests to the others.
	return t.kind != testenv.OtherSuite || p.suite != testenv.LongSuite || t.detail == string(testenv.LongSuite)
}

// judgeSkip handles a skipped test that should have run.
func (p policy) judgeSkip(t *test, v *verdict) {
	name, _, _ := strings.Cut(t.name, "/")
	problem := fmt.Sprintf("%s was skipped: %s", t.id(), t.message())
	switch t.kind {
	case testenv.OtherSuite, testenv.NotApplicable:
		v.problems = append(v.problems, problem)
		return
	case testenv.Missing:
		name, problem = t.detail, "a test "+t.message()
	}
	if slices.Contains(p.optional, name) || slices.Contains(p.optional, "*") {
		v.excused = append(v.excused, name)
	} else {
		v.problems = append(v.problems, fmt.Sprintf("%s (to do without it, add %s to OPTIONAL)", problem, name))
	}
}

func (p policy) judgeGuard(g guard, r *results, v *verdict) {
	var reasons []string
	held := true
	for _, id := range g.tests {
		t := r.find(id)
		if t == nil {
			v.problems, held = append(v.problems, fmt.Sprintf("%s (%s) did not run", id, g.what)), false
			continue
		}
		for _, skip := range t.skips() {
			if skip.kind == testenv.NotApplicable && t.ran() {
				continue
			}
			p.judgeSkip(skip, v)
			reasons = append(reasons, skip.message())
		}
		held = held && t.outcome == passed
	}
	if len(reasons) > 0 {
		v.untested = append(v.untested, g.what+": "+reasons[0])
	} else if held {
		v.guarded = append(v.guarded, g.what)
	}
}

func distinct(all []string) (some []string) {
	for _, s := range all {
		if !slices.Contains(some, s) {
			some = append(some, s)
		}
	}
	return some
}
