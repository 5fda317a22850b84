package main

import (
	"cmp"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// counts has a test once, and besides that each of its subtests that was skipped.
type counts struct{ passed, failed, skipped int }

func (c *counts) add(t *test) {
	switch {
	case t.outcome == skipped:
		c.skipped++
	case t.topLevel() && t.outcome == failed:
		c.failed++
	case t.topLevel() && t.ran():
		c.passed++
	}
}

func (r *results) count(include func(*test) bool) (c counts) {
	for _, t := range r.tests {
		if include(t) {
			c.add(t)
		}
	}
	return c
}

func (c counts) String() string {
	return fmt.Sprintf("%d passed, %d failed, %d skipped", c.passed, c.failed, c.skipped)
}

func report(out io.Writer, r *results, v verdict, took time.Duration) {
	all := r.count(func(*test) bool { return true })
	all.failed += len(r.errors)
	endToEnd := r.count(func(t *test) bool { return t.pkg == "e2e" || strings.HasPrefix(t.pkg, "e2e/") })
	fmt.Fprintln(out)
	printSlowest(out, r.tests)
	printSkips(out, r.with(skipped))
	if len(v.guarded) > 0 {
		fmt.Fprintf(out, "Tested: %s\n", strings.Join(v.guarded, ", "))
	}
	for _, what := range v.untested {
		fmt.Fprintf(out, "NOT TESTED: %s\n", what)
	}
	if endToEnd != (counts{}) && endToEnd != all {
		fmt.Fprintf(out, "End-to-end tests alone: %s\n", endToEnd)
	}
	switch took = took.Round(time.Second); {
	case len(v.problems) > 0:
		fmt.Fprintf(out, "FAILED after %s:\n  %s\n", took, strings.Join(v.problems, "\n  "))
	case len(v.excused) > 0:
		fmt.Fprintf(out, "Passed in %s, without %s\n", took, strings.Join(v.excused, ", "))
	default:
		fmt.Fprintf(out, "Passed in %s\n", took)
	}
	fmt.Fprintln(out, all)
}

// printSlowest lists up to ten tests that took a second or more. It leaves out the wait for a turn.
func printSlowest(out io.Writer, tests []*test) {
	slow := slices.DeleteFunc(slices.Clone(tests), func(t *test) bool { return !t.topLevel() || t.seconds() < 1 })
	slices.SortStableFunc(slow, func(a, b *test) int { return cmp.Compare(b.seconds(), a.seconds()) })
	if len(slow) > 0 {
		fmt.Fprintln(out, "Slowest:")
	}
	for _, t := range slow[:min(len(slow), 10)] {
		fmt.Fprintf(out, "%6.0f s  %s\n", t.seconds(), t.id())
	}
}

func printSkips(out io.Writer, skips []*test) {
	byReason := map[string][]*test{}
	for _, t := range skips {
		byReason[reason(t)] = append(byReason[reason(t)], t)
	}
	if len(skips) > 0 {
		fmt.Fprintln(out, "Skipped:")
	}
	for _, why := range slices.SortedFunc(maps.Keys(byReason), func(a, b string) int {
		return cmp.Or(len(byReason[b])-len(byReason[a]), strings.Compare(a, b))
	}) {
		tests := byReason[why]
		if len(tests) == 1 {
			why += " (" + tests[0].id() + ")"
		}
		fmt.Fprintf(out, "%6d  %s\n", len(tests), why)
	}
}

func reason(t *test) string {
	switch {
	case t.kind == testenv.NotApplicable:
		return "not applicable"
	case t.kind == testenv.OtherSuite && t.detail == string(testenv.LongSuite):
		return "long: make test-all or make soak"
	case t.kind == testenv.OtherSuite && t.detail == string(testenv.BenchSuite):
		return "a measurement: make bench BENCH=NAME"
	case t.kind == testenv.OtherSuite:
		return "another suite: make test-" + t.detail
	}
	return t.message()
}
