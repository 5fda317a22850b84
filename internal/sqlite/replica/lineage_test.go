package replica

import (
	"slices"
	"testing"

	"github.com/holdfast-db/holdfast/internal/infra/bucket"
)

func at(epoch, stream, txid uint64) Base {
	return Base{Position: Position{epoch, txid}, Stream: stream}
}

// Epoch 2 continues epoch 1 after transaction 10, and epoch 4 continues 2 after 20. Epoch 5 begins with a snapshot.
func TestRoute(t *testing.T) {
	r := must(Open(t.Context(), bucket.Options{URL: "file://" + t.TempDir()}))
	for replica, base := range map[Base]Base{at(2, 0, 0): at(1, 0, 10), at(4, 0, 0): at(2, 0, 20), at(2, 8, 0): at(1, 7, 5)} {
		base.Version = formatVersion
		source, number := r.locate(replica)
		check(t, writeRecord(t.Context(), source, baseKey(number), &base))
	}
	for name, c := range map[string]struct {
		from, to Base
		want     []Base
	}{
		"at the base":         {at(1, 0, 10), at(2, 0, 0), []Base{at(2, 0, 10)}},
		"two epochs behind":   {at(1, 0, 3), at(4, 0, 0), []Base{at(2, 0, 10), at(4, 0, 20)}},
		"after a late upload": {at(1, 0, 11), at(4, 0, 0), nil},
		"in a skipped epoch":  {at(3, 0, 1), at(4, 0, 0), nil},
		"into a snapshot":     {at(4, 0, 25), at(5, 0, 0), nil},
		"a stream":            {at(1, 7, 5), at(2, 8, 0), []Base{at(2, 8, 5)}},
		"another stream":      {at(1, 6, 5), at(2, 8, 0), nil},
	} {
		got := must(r.Route(t.Context(), c.from, c.to))
		if !slices.EqualFunc(got, c.want, func(a, b Base) bool { return a.Position == b.Position && a.Stream == b.Stream }) {
			t.Errorf("%s: %v, want %v", name, got, c.want)
		}
	}
}

func TestIncludes(t *testing.T) {
	r, h := fixture(t)
	for p, want := range map[Position]bool{{1, 1}: true, {1, 2}: false, {2, 1}: true, {2, 2}: false, {3, 1}: false} {
		if got := must(r.Includes(t.Context(), p)); got != want {
			t.Errorf("%v: %t", p, got)
		}
	}
	h.Current.Forced = true
	check(t, writeRecord(t.Context(), r, epochKey(2), h.Current))
	if must(r.Includes(t.Context(), Position{1, 1})) {
		t.Error("a forced epoch continues its parent")
	}
}
