package replica

import (
	"fmt"
	"testing"
)

func TestHandoversDoNotPileUpFilesForever(t *testing.T) {
	for name, c := range map[string]struct {
		files, epochs int
		size          int64
		want          bool
	}{
		"a busy epoch":             {170, 1, 2 << 20, false},
		"several, of a small file": {400, 1, 2 << 20, true},
		"several, of a large one":  {2000, 1, 1 << 30, false},
		"a crash loop":             {5000, 1, 100 << 30, true},
		"copies that never end":    {20, 10, 1 << 30, true},
	} {
		var plan []File
		for i := range c.files {
			plan = append(plan, File{Key: fmt.Sprintf("/%s0003/%d.ltx", Dir(uint64(1+i%c.epochs)), i)})
		}
		if scattered(plan, c.size) != c.want {
			t.Errorf("%s: want %t", name, c.want)
		}
	}
}
