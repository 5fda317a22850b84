package diskspace

import (
	"testing"

	"github.com/holdfast-db/holdfast/internal/cluster"
)

func TestLevel(t *testing.T) {
	const ample, low, reserve = cluster.SpaceAmple, cluster.SpaceLow, cluster.SpaceReserve
	for _, c := range []struct {
		sizeMB, freeMB int64
		was, want      cluster.Space
	}{
		{1000, 300, ample, ample}, {1000, 280, ample, low}, {1000, 159, low, reserve},
		{1000, 190, low, low}, {1000, 190, reserve, reserve}, {1000, 200, reserve, low},
		{20480, 767, low, reserve}, {20480, 768, low, low},
		{4 << 20, 2175, low, reserve}, {4 << 20, 3264, reserve, ample},
	} {
		if got := (Disk{c.freeMB << 20, c.sizeMB << 20}).Level(c.was); got != c.want {
			t.Errorf("%+v: got %d", c, got)
		}
	}
}
