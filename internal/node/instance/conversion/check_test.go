package conversion

import (
	"testing"

	"github.com/holdfast-db/holdfast/internal/node/api"
)

func TestSortsDifferently(t *testing.T) {
	primary := api.UpgradeVerdict{To: 18, Collations: map[string]string{"ICU": "153.136.48"}}
	standby := api.UpgradeVerdict{To: 18, Collations: map[string]string{"ICU": "153.120.42"}}
	if problems := standby.SortsDifferently(primary); len(problems) != 1 {
		t.Errorf("another ICU: %q", problems)
	}
	if problems := primary.SortsDifferently(primary); len(problems) != 0 {
		t.Errorf("the same ICU: %q", problems)
	}
}
