package conversion

import "testing"

func TestSortsDifferently(t *testing.T) {
	primary := UpgradeCheck{To: 18, Collations: map[string]string{"ICU": "153.136.48"}}
	standby := UpgradeCheck{To: 18, Collations: map[string]string{"ICU": "153.120.42"}}
	if problems := standby.SortsDifferently(primary); len(problems) != 1 {
		t.Errorf("another ICU: %q", problems)
	}
	if problems := primary.SortsDifferently(primary); len(problems) != 0 {
		t.Errorf("the same ICU: %q", problems)
	}
}
