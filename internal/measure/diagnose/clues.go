package diagnose

import (
	"cmp"
	"maps"
	"slices"
)

// Clues are facts of one run that explain a verdict only beside what the history knows of earlier ones.
type Clues struct {
	// Holder keeps vacuum from removing dead rows, whether or not there are any.
	Holder *Finding
	// OthersShare is the share of the CPU time that other programs took on a saturated host, and Others names the main ones.
	OthersShare float64
	Others      []string
	// LoginRate counts those of clients in a second that did not stay.
	LoginRate float64
	// DiskShared says that other programs load the disk.
	DiskShared bool
}

func (a *assessor) clues() {
	c := &a.d.Clues
	if h, age := a.oldestHolder(); age > 0 {
		c.Holder = &Finding{Cause: h.cause, Text: h.text + ".", Sessions: h.sessions, Advice: h.advice}
	}
	if h := a.d.Host; a.cpuPressure() != "" && h.ServerCPU != nil && deref(h.CPUSeconds) > 0 {
		c.OthersShare, c.Others = 1 - *h.ServerCPU / *h.CPUSeconds, a.busyPrograms(*h.CPUSeconds/5)
	}
}

// busyPrograms names those whose processes took at least that many seconds of CPU time, the busiest first.
func (a *assessor) busyPrograms(least float64) []string {
	used := map[string]float64{}
	for pid, p := range a.e.Host.End.Others {
		used[p.Name] += p.CPU - a.e.Host.Begin.Others[pid].CPU
	}
	maps.DeleteFunc(used, func(_ string, seconds float64) bool { return seconds < least })
	return slices.SortedFunc(maps.Keys(used), func(x, y string) int { return cmp.Or(cmp.Compare(used[y], used[x]), cmp.Compare(x, y)) })
}
