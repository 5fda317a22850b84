package replica

import (
	"cmp"
	"slices"
	"testing"

	"pgregory.net/rapid"
)

func TestPlanIsTheCheapest(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		files := rapid.SliceOfN(rapid.Custom(func(t *rapid.T) File {
			first := rapid.Uint64Range(1, 6).Draw(t, "first")
			return File{Min: first, Max: rapid.Uint64Range(first, 6).Draw(t, "last"), Size: rapid.Int64Range(0, 9).Draw(t, "size")}
		}), 0, 12).Draw(t, "files")
		slices.SortStableFunc(files, func(a, b File) int { return cmp.Compare(a.Max, b.Max) })
		least := map[uint64]int64{0: 0} // by brute force
		for _, f := range files {
			for reached := f.Min - 1; reached < f.Max; reached++ {
				if before, ok := least[reached]; ok && (least[f.Max] == 0 || before+f.Size+1 < least[f.Max]) {
					least[f.Max] = before + f.Size + 1
				}
			}
		}
		target := rapid.Uint64Range(1, 6).Draw(t, "target")
		var reached uint64
		var total int64
		plan := cheapestPlan(files, target, func(f File) int64 { return f.Size })
		for _, f := range plan {
			if f.Min > reached+1 || f.Max <= reached {
				t.Fatalf("%+v has a gap", plan)
			}
			reached, total = f.Max, total+f.Size+1
		}
		if total != least[target] || plan != nil && reached != target {
			t.Fatalf("%+v costs %d, the least is %d", plan, total, least[target])
		}
	})
}
