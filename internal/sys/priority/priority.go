// Package priority gives a supervising process precedence over the programs that it runs, so that
// their load does not make it look dead. Priorities belong to the whole process, and so does the
// state here. Every step is best effort: what the kernel refuses stays as it was.
package priority

import (
	"os/exec"
	"sync/atomic"
)

// Level is a process's share of the CPU and its claim to memory. The kernel derives the I/O
// priority from the nice value.
type Level struct {
	Nice     int
	OOMScore int // oom_score_adj
}

const (
	raiseBy     = 15
	minNiceGap  = 10 // one process outweighs nine
	minNice     = -20
	maxNice     = 19
	protected   = -900 // an OOM score
	minOOMGap   = 100  // a tenth of the memory
	maxOOMScore = 1000
)

// Levels is the outcome of Raise.
type Levels struct {
	Initial Level // of this process before
	Own     Level
	// Supervised is for the programs that this process runs. It is below Initial only if the
	// kernel refused to raise this process.
	Supervised Level
	// GroupNotRaised means that the kernel may schedule by session, and that this one has no precedence.
	GroupNotRaised bool
}

// Neighbours says who else competes with the supervised programs for the same share of the CPU.
type Neighbours bool

// The cases.
const (
	Shared Neighbours = false // other programs may, and would gain what the supervised ones lose
	Alone  Neighbours = true  // nobody does, as in a container with one job
)

// supervised returns the level for the programs of a process that went from initial to own.
func supervised(initial, own Level, n Neighbours) Level {
	nice := max(initial.Nice, own.Nice+minNiceGap)
	if n == Alone {
		nice = maxNice
	}
	return Level{
		Nice:     min(nice, maxNice),
		OOMScore: min(max(0, own.OOMScore+minOOMGap), maxOOMScore),
	}
}

var current atomic.Pointer[Levels]

// Current returns false before Raise.
func Current() (Levels, bool) {
	if l := current.Load(); l != nil {
		return *l, true
	}
	return Levels{}, false
}

// Start is cmd.Start for a program that must not inherit the precedence. The child is lowered after
// its start, because one that began low could hold up the forking thread on a busy host.
func Start(cmd *exec.Cmd) error {
	if err := cmd.Start(); err != nil {
		return err
	}
	if l, raised := Current(); raised {
		Lower(cmd.Process.Pid, l.Supervised)
	}
	return nil
}
