//go:build mutations

package sqlite

import (
	"slices"
	"strings"
	"testing"

	"github.com/holdfast-db/holdfast/internal/sys/mutation"
)

// TestMutationSample plants the bug of each hazard in the shipped code. The oracle must see a lost commit or a second writer.
func TestMutationSample(t *testing.T) {
	for bug, hazard := range hazards {
		t.Run(string(bug), func(t *testing.T) {
			defer mutation.Choose(bug)()
			for seed := range uint64(20) {
				violations := provoke(t, seed, hazard)
				if i := slices.IndexFunc(violations, func(v string) bool { return !strings.Contains(v, "applications run") }); i >= 0 {
					t.Logf("seed %d: %s", seed, violations[i])
					return
				}
			}
			t.Error("the bug was not caught")
		})
	}
}
