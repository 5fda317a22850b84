package bootstrap

import (
	"context"
	"maps"
	"slices"
	"testing"

	"github.com/holdfast-db/holdfast/internal/cluster"
)

func TestFittingLeavesOutOnlyWhatDoesNotFit(t *testing.T) {
	wanted, archivers := candidatesOf(map[string]string{"a": "1", "b": "bad", "c": "it's", "archive_mode": "on"}, []string{"second", "bad", "first"})
	all := slices.Concat(localCandidates(map[string]string{"x": "1", "y": "bad"}), wanted)
	f := fitting{try: func(_ context.Context, s cluster.Settings) ([]string, error) {
		if slices.Contains(slices.AppendSeq(slices.Clone(s.HBA), maps.Values(s.Values)), "bad") {
			return []string{"no"}, nil
		}
		return nil, nil
	}}
	if err := f.run(t.Context(), all); err != nil {
		t.Fatal(err)
	}
	conf := withoutSettings("a = '1'\nb = 'bad'\nc = 'it''s'\nx = '1'\ny = 'bad'\nb = 'lower'\n", f.releaseLocal(all))
	if got := f.accepted; got.Revision == 0 || !maps.Equal(got.Values, map[string]string{"a": "1", "c": "it's"}) || !slices.Equal(got.HBA, []string{"second", "first"}) {
		t.Errorf("accepted %+v", got)
	}
	if len(f.rejected) != 3 || len(archivers) != 1 {
		t.Errorf("named %v and %v", f.rejected, archivers)
	}
	for name, want := range map[string]string{"a": "", "b": "b = 'lower'", "c": "", "x": "x = '1'", "y": ""} {
		if got := lastLineOf(conf, name); got != want {
			t.Errorf("%s is decided by %q, want %q", name, got, want)
		}
	}
}

func TestFittingBlamesNoCandidateForAnotherFault(t *testing.T) {
	f := fitting{try: func(context.Context, cluster.Settings) ([]string, error) { return []string{"no"}, nil }}
	if err := f.run(t.Context(), []candidate{{name: "a", value: "1"}}); err == nil || len(f.rejected) > 0 {
		t.Errorf("error %v, rejected %v", err, f.rejected)
	}
}
