//go:build linux

package pgimport

import (
	"context"
	"errors"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/node/pgimport/relay"
)

func TestSchemaBaseline(t *testing.T) {
	before := schema{"same": 1, "printed differently": 3, "not dumped": 5, "changed during the dump": 7}
	after := schema{"same": 1, "printed differently": 3, "not dumped": 5, "changed during the dump": 9, "created during the dump": 1}
	target := schema{"same": 1, "printed differently": 11, "changed during the dump": 13}
	b := newBaseline(before, after, target)
	check := func(want ...string) {
		t.Helper()
		if got := b.differences(after, target); !slices.Equal(got, want) {
			t.Errorf("got %q, want %q", got, want)
		}
	}
	if got := b.missing(); !slices.Equal(got, []string{"not dumped"}) {
		t.Errorf("missing: %q", got)
	}
	check("changed during the dump (changed)", "created during the dump (only on the source)")
	target["changed during the dump"], target["created during the dump"] = 9, 1
	check()
	after["printed differently"] = 15
	delete(after, "same")
	check("printed differently (changed)", "same (only on the target)")
}

func TestOnlyTablesWithAnIdentityArePublished(t *testing.T) {
	for bits := range 1 << 7 {
		bit := func(n int) bool { return bits>>n&1 == 1 }
		x := table{Stored: []string{"a"}, Unlogged: bit(0), Extension: bit(1), HasKey: bit(2), FullIdentity: bit(3), HasPrimary: bit(4), GeneratedKey: bit(5)}
		breaksSource := x.Unlogged || x.GeneratedKey || !x.HasKey && !x.FullIdentity
		if x.route(bit(6)) == replicated && breaksSource {
			t.Errorf("%+v is published", x)
		}
	}
}

func TestPlanRoles(t *testing.T) {
	const scram = "SCRAM-SHA-256$x"
	source := []role{
		{Name: "new'", Attributes: "LOGIN", Password: scram, Comment: "NULL", Settings: []string{"work_mem=1MB", "gone=1"}, MemberOf: []membership{{Role: "theirs", Admin: true}}},
		{Name: "ours", Attributes: "LOGIN", Password: "md5x", Comment: "NULL"},
		{Name: "theirs", Attributes: "SUPERUSER", Password: scram, MemberOf: []membership{{Role: "pg_monitor", Options: "INHERIT false, SET true"}}},
	}
	target := []role{
		{Name: "dropped", Login: true},
		{Name: "ours", Attributes: "LOGIN", Password: scram, Comment: "NULL", MemberOf: []membership{{Role: "revoked"}}},
		{Name: "theirs", MemberOf: []membership{{Role: "local"}}},
	}
	got, created := planRoles(newRoleSets(source, target, []string{"ours", "dropped"}, 15), settingNames{"work_mem"})
	want := []string{`CREATE ROLE "new'"`, `ALTER ROLE "new'" LOGIN`, `ALTER ROLE "new'" PASSWORD 'SCRAM-SHA-256$x'`, `ALTER ROLE "dropped" NOLOGIN`,
		`REVOKE "revoked" FROM "ours" CASCADE`, `GRANT "theirs" TO "new'" WITH ADMIN OPTION`, `ALTER ROLE "new'" RESET ALL`, `ALTER ROLE "new'" SET "work_mem" = '1MB'`}
	if !slices.Equal(got, want) || !slices.Equal(created, []string{"new'"}) {
		t.Errorf("created %q with\n%s", created, strings.Join(got, "\n"))
	}
	if again, _ := planRoles(newRoleSets(source[1:], source[1:], []string{"ours", "theirs"}, 17), nil); len(again) > 0 {
		t.Errorf("equal roles need %q", again)
	}
}

func TestSettingStatements(t *testing.T) {
	got := settingStatements("X", []string{`search_path="$user", a, "b, ""c'"`, `search_path=""`, "a.b=x, 'y'=z"})
	want := []string{`X SET "search_path" = '$user', 'a', 'b, "c'''`, `X SET "search_path" = ''`, `X SET "a.b" = 'x, ''y''=z'`}
	if !slices.Equal(got, want) {
		t.Errorf("got %q", got)
	}
}

var phases = []Phase{PhaseNone, PhaseCopying, PhaseStreaming, PhaseCopied, PhaseCutover, PhaseCleanup, PhaseDone, PhaseAborting, PhaseAborted, PhaseFailed}

// The phases copying and aborting drop the target.
func TestNothingLeadsToDroppingAnOpenedDatabase(t *testing.T) {
	for _, phase := range phases {
		for _, force := range []bool{false, true} {
			aborted, _ := state{Phase: phase}.aborted(force)
			restarted := state{Phase: phase}
			restarted.startOver("test")
			if phase.Opened() && (aborted.Phase != phase || restarted.Phase != phase) || phase == PhaseCutover && restarted.Phase != phase {
				t.Errorf("%s becomes %s by an abort and %s by starting over", phase, aborted.Phase, restarted.Phase)
			}
		}
	}
}

func TestReadyNeedsEverything(t *testing.T) {
	healthy := func() (state, activity) {
		return state{Phase: PhaseStreaming}, activity{relay: &relay.Status{Streaming: true}, observed: &observation{caughtUp: true}}
	}
	for _, phase := range phases {
		st, a := healthy()
		if st.Phase = phase; describe(st, a).Ready != (phase == PhaseStreaming) {
			t.Errorf("readiness in phase %s is wrong", phase)
		}
	}
	for name, spoil := range map[string]func(*state, *activity){
		"session error":  func(_ *state, a *activity) { a.err = errors.New("x") },
		"source error":   func(_ *state, a *activity) { a.observed.err = errors.New("x") },
		"apply error":    func(_ *state, a *activity) { a.relay.Failure = &applyError{"x"} },
		"not streaming":  func(_ *state, a *activity) { a.relay.Streaming = false },
		"no relay":       func(_ *state, a *activity) { a.relay = nil },
		"no observation": func(_ *state, a *activity) { a.observed = nil },
		"lag":            func(_ *state, a *activity) { a.observed.caughtUp = false },
		"blocker":        func(_ *state, a *activity) { a.observed.blockers = []string{"x"} },
		"mismatch":       func(st *state, _ *activity) { st.Mismatch = []string{"x"} },
	} {
		st, a := healthy()
		if spoil(&st, &a); describe(st, a).Ready || len(describe(st, a).Blockers) == 0 {
			t.Errorf("%s: %+v", name, describe(st, a))
		}
	}
}

func TestStoredState(t *testing.T) {
	document, err := os.ReadFile("testdata/state-1.json")
	if err != nil {
		t.Fatal(err)
	}
	st, err := decodeState(document)
	if err != nil || st.name() != "holdfast_import_abcd2345" || st.Source.Password != "test-only" || st.Fence.ConnectionLimit != 90 ||
		st.Phase != PhaseCutover || st.PlacedOID != 16400 || !st.Subscribed || st.Baseline["view v"].Target != 3 {
		t.Errorf("got %+v, %v", st, err)
	}
	if _, err := decodeState([]byte(`{"version": 2}`)); err == nil {
		t.Error("a newer format was accepted")
	}
}

func TestLastError(t *testing.T) {
	const log = "2026-01-01 [12] ERROR:  old\n2026-01-01 [12] ERROR:  duplicate key\n2026-01-01 [12] DETAIL:  Key (a)=(1)\n2026-01-01 [123] ERROR:  other 12\n"
	if got := lastError(log, 12); got != "duplicate key" {
		t.Errorf("got %q", got)
	}
}

func TestTimeLimitOutlastsTheSession(t *testing.T) {
	for want, limit := range map[FailureKind]time.Duration{Refused: 0, Failed: time.Hour} {
		session, end := context.WithCancelCause(t.Context())
		err := within(session, limit, "a commit", func(ctx context.Context) error {
			end(errStore)
			return ctx.Err()
		})
		if got := failureOf(orInterrupted(session, err)); got.Kind != want {
			t.Errorf("with a limit of %s: %+v", limit, got)
		}
	}
}
