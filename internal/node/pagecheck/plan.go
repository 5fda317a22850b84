package pagecheck

import (
	"maps"
	"slices"

	"github.com/holdfast-db/holdfast/internal/node/api"
)

// maxBatchPages limits the pages and the files of one batch.
const maxBatchPages = 2048

// batchPages returns the size of a batch at a rate in bytes a second. A batch is read at once, so it
// is what the rate allows in a sixteenth of a second, but at least a chunk.
func batchPages(rate int64) int {
	return int(min(max(rate/16/pageSize, chunkBlocks), maxBatchPages))
}

// readCost is what a chunk counts toward a batch and the rate, in pages. Opening an empty file is work too.
func readCost(pages int) int { return max(pages, 1) }

// plan is the order in which a check reads the forks. Their sizes only say what is worth reading
// together: a fork is read until it ends on every member.
type plan struct {
	forks []api.Fork
	sizes map[api.Fork]int64
}

func newPlan(sizes map[api.Fork]int64) plan {
	return plan{forks: slices.Sorted(maps.Keys(sizes)), sizes: sizes}
}

// batch returns the chunks from at on that should hold about this many pages. It is empty at the end.
func (p plan) batch(at Cursor, pages int) (chunks []Cursor) {
	i, listed := slices.BinarySearch(p.forks, at.Fork)
	if !listed {
		at.Block = 0
	}
	for i < len(p.forks) && pages > 0 {
		at.Fork = p.forks[i]
		chunks = append(chunks, at)
		left := p.sizes[at.Fork]/pageSize - int64(at.Block)
		switch {
		case left < 0: // the fork has grown, and its end is unknown
			return chunks
		case left < chunkBlocks:
			i, at.Block = i+1, 0
		default:
			at.Block += chunkBlocks
		}
		pages -= readCost(int(min(left, chunkBlocks)))
	}
	return chunks
}

// next returns the chunk that follows at. more is false after the last chunk of the last fork.
func (p plan) next(at Cursor, endsFork bool) (next Cursor, more bool) {
	i, _ := slices.BinarySearch(p.forks, at.Fork)
	if endsFork && i+1 < len(p.forks) {
		return Cursor{Fork: p.forks[i+1]}, true
	}
	return Cursor{Fork: at.Fork, Block: at.Block + chunkBlocks}, !endsFork
}
