package catalog

import (
	"slices"
	"testing"
)

func TestSchemaBaseline(t *testing.T) {
	before := Schema{"same": 1, "printed differently": 3, "not dumped": 5, "changed during the dump": 7}
	after := Schema{"same": 1, "printed differently": 3, "not dumped": 5, "changed during the dump": 9, "created during the dump": 1}
	target := Schema{"same": 1, "printed differently": 11, "changed during the dump": 13}
	b := NewBaseline(before, after, target)
	check := func(want ...string) {
		t.Helper()
		if got := b.Differences(after, target); !slices.Equal(got, want) {
			t.Errorf("got %q, want %q", got, want)
		}
	}
	if got := b.Missing(); !slices.Equal(got, []string{"not dumped"}) {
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
		x := Table{Stored: []string{"a"}, Unlogged: bit(0), Extension: bit(1), HasKey: bit(2), FullIdentity: bit(3), HasPrimary: bit(4), GeneratedKey: bit(5)}
		breaksSource := x.Unlogged || x.GeneratedKey || !x.HasKey && !x.FullIdentity
		if x.route(bit(6)) == Replicated && breaksSource {
			t.Errorf("%+v is published", x)
		}
	}
}
