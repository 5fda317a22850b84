package diskspace

import "github.com/holdfast-db/holdfast/internal/cluster"

// Disk is a file system that holds the data directory or the WAL, in bytes.
type Disk struct{ Free, Size int64 }

// Reserve is the space that the application's writes leave free. It has to last while running
// writes end, and then for reads, checkpoints and the statements that free space.
func (d Disk) Reserve() int64 { return MinFree + min(max(d.Size/32, 32<<20), 2<<30) }

// Resume is the free space at which refused writes go on.
func (d Disk) Resume() int64 { return d.Reserve() * 5 / 4 }

// Low is the free space below which cluster.SpaceLow begins.
func (d Disk) Low() int64 { return d.Reserve() + max(MinFree, d.Reserve()/2) }

// Level returns the level that follows was.
func (d Disk) Level(was cluster.Space) cluster.Space {
	switch {
	case d.Free < d.Reserve(), was == cluster.SpaceReserve && d.Free < d.Resume():
		return cluster.SpaceReserve
	case d.Free < d.Low():
		return cluster.SpaceLow
	}
	return cluster.SpaceAmple
}

// Usable returns the space above the reserve, but at least as much as is worth a checkpoint.
func (d Disk) Usable() int64 { return max(d.Free-d.Reserve(), d.Reserve()/4) }

// Exhausted reports whether the reserve is all but used up.
func (d Disk) Exhausted() bool { return d.Free < d.Reserve()/8 }
