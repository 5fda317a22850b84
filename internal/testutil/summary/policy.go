package main

import (
	"fmt"
	"slices"
	"strings"

	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// guard names the tests of one way to lose data.
type guard struct {
	what  string
	tests []string
}

// guards must pass in `make test`. Renaming one, or moving it to the long suite, fails the run.
var guards = []guard{
	{"failover", []string{"e2e/node.TestPrimaryLosesPower"}},
	{"recovery", []string{"e2e/lifecycle.TestNoRecoveryBesideALivePrimary", "e2e/lifecycle.TestOldRecoveryIsRolledBack"}},
	{"restore", []string{"e2e/history.TestFixedHistory", "archive.TestIncrementalBackups"}},
	{"catch-up from the archive", []string{"e2e/backup.TestCatchUpFromArchive"}},
	{"repair in place", []string{"node/instance/rebuild.TestRepair", "archive.TestIncrementalBackups/delta"}},
	{"import under load", []string{"e2e/importdb.TestImport", "e2e/importdb.TestApplicationSeesNoChange"}},
	{"major upgrade", []string{"e2e/upgrade.TestUpgradeThenFailOverAndRestore", "e2e/upgrade.TestPrimaryLost/installing"}},
	{"pooled switchover under load", []string{"e2e/proxy.TestProxy/switchover"}},
	{"pooled clients keep their backends", []string{"e2e/proxy.TestProxy/own_backends"}},
	{"pooled clients share no session state", []string{"e2e/proxy.TestProxy/pool/isolation", "e2e/proxy.TestProxy/pool/equals_direct"}},
	{"SQLite failover", []string{"e2e/sqlite.TestAutomaticFailover/partition", "e2e/sqlite.TestSecondFailure", "e2e/sqlite.TestDirectoryFailsOverTogether",
		"e2e/sqlite.TestForeignWritersLoseNothing"}},
	{"simulator mutations", []string{"cluster/sim.TestMutationSample"}},
}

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
	if len(v.problems)+len(v.excused) == 0 && !slices.ContainsFunc(r.tests, (*test).ran) {
		v.problems = append(v.problems, "no test ran")
	}
	v.problems, v.excused = distinct(v.problems), distinct(v.excused)
	return v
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
			v.problems, held = append(v.problems, fmt.Sprintf("%s guards data (%s), and did not run", id, g.what)), false
			continue
		}
		for _, skip := range t.skips() {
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
