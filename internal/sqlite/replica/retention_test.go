package replica

import (
	"fmt"
	"slices"
	"testing"
	"time"
)

func TestThinDeletesOnlyWhatAnOldCompactionHas(t *testing.T) {
	cutoff := time.Unix(1e9, 0)
	old, recent := cutoff.Add(-time.Hour), cutoff.Add(time.Hour)
	file := func(level int, first, last uint64, modified time.Time) File {
		return File{Key: fmt.Sprintf("%d/%d-%d", level, first, last), Level: level, Min: first, Max: last, Modified: modified}
	}
	compacted := []File{file(9, 1, 1, old), file(1, 1, 2, old), file(1, 3, 4, old), file(2, 1, 4, old)}
	for name, c := range map[string]struct {
		more []File
		want []string
	}{
		"an idle database":     {nil, []string{"1/1-2"}},
		"a recent compaction":  {[]File{file(1, 5, 6, old), file(1, 7, 8, recent), file(2, 5, 8, recent)}, []string{"1/1-2", "1/3-4"}},
		"a missing compaction": {[]File{file(1, 5, 6, old), file(1, 7, 8, old), file(2, 7, 8, old), file(1, 9, 9, old)}, []string{"1/1-2", "1/3-4", "1/7-8"}},
		"a pending compaction": {[]File{file(0, 5, 5, recent)}, []string{"1/1-2"}},
	} {
		if got := superfluous(sortFiles(slices.Concat(compacted, c.more)), cutoff); !slices.Equal(got, c.want) {
			t.Errorf("%s: deletes %v, want %v", name, got, c.want)
		}
	}
}
