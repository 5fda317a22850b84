package rebuild

import (
	"testing"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/instance/localwal"
	"github.com/holdfast-db/holdfast/internal/postgres/wal"
)

func TestOnlyWALThatMayHaveDivergedIsSaved(t *testing.T) {
	const end, fork, newest = 1 << 32, 1<<32 - 4096, 1<<32 - localwal.SavedMaxEach/2
	first := []cluster.Branch{{Timeline: 1}}
	forked := []cluster.Branch{{Timeline: 1}, {Timeline: 2, Fork: fork}}
	for name, c := range map[string]struct {
		chain      []cluster.Branch
		replayable cluster.LSN
		compared   walRelation
		streamed   bool
		want       cluster.LSN
	}{
		"healthy":              {first, end, walFits, false, end},
		"fell behind":          {first, end, walUnknown, true, end},
		"unreadable end":       {first, end - 100, walFits, false, end - 100},
		"former primary":       {forked, end, walUnknown, false, fork},
		"cannot be compared":   {first, end, walUnknown, false, newest},
		"ahead of the primary": {first, end, walAhead, true, newest},
		"other bytes":          {forked, end, walDiffers, true, newest},
		"history is not known": {nil, end, walUnknown, true, newest},
	} {
		rep := wal.Report{History: first, End: end, Replayable: c.replayable}
		if got := unsharedFrom(c.chain, rep, c.compared, c.streamed); got != c.want {
			t.Errorf("%s: saved from %x, want %x", name, got, c.want)
		}
	}
}
