package report

import (
	"fmt"
	"math"
	"slices"

	"github.com/holdfast-db/holdfast/internal/lab/published"
	"github.com/holdfast-db/holdfast/internal/lab/result"
)

// diskComparison sets two disks side by side under one load, with the published figures in columns of their own.
type diskComparison struct {
	table
	Conclusion string
	Published  bool // the load is the published one

	disks [2]string
}

// storageSource is the reference of the published disk comparison.
const storageSource = "N"

// diskPair returns the same setup on a local disk and on a volume, or on the only two disks of the study.
func diskPair(groups []*result.Group) (pair [2]*result.Group, ok bool) {
	on := func(disk string) *result.Group {
		i := slices.IndexFunc(groups, func(g *result.Group) bool { return g.Disk() == disk && g.Setup == groups[0].Setup })
		if i < 0 {
			return nil
		}
		return groups[i]
	}
	for _, disks := range [][2]string{{"instance-nvme", "gp3-3000"}, {"local-nvme", "cloud-volume"}} {
		if fast, slow := on(disks[0]), on(disks[1]); fast != nil && slow != nil {
			return [2]*result.Group{fast, slow}, true
		}
	}
	if len(groups) != 2 || groups[0].Setup != groups[1].Setup || groups[0].Disk() == groups[1].Disk() {
		return pair, false
	}
	return [2]*result.Group(groups), true
}

// newDiskComparison takes the groups of one experiment and load.
func newDiskComparison(groups []*result.Group, seed uint64) (c diskComparison, ok bool) {
	pair, ok := diskPair(groups)
	if !ok {
		return c, false
	}
	fast, slow := published.NVMe, published.GP3
	c.Published = result.ParamText(pair[0].Params["script"]) == ""
	for i, g := range pair {
		c.disks[i] = result.DiskLabel(g.Params) + tilde(mark(g.Simulated))
	}
	row := func(what, metric string, theirs ...float64) {
		c.addRow(what, false, [2]string{figure(pair[0], metric).Main, figure(pair[1], metric).Main}, theirs...)
	}
	var metric, claim string
	var publishedRatio float64
	switch pair[0].Experiment {
	case vacuumExperiment:
		c.Title, metric, claim, publishedRatio = "VACUUM", "vacuum_s", "VACUUM on %s takes %s times as long as on %s", fast.VacuumSeconds/slow.VacuumSeconds
		row("time, s", metric, fast.VacuumSeconds, slow.VacuumSeconds)
	case backlogExperiment:
		c.Title, metric, claim = "Logical backlog", "drain_s", "The subscriber on %s takes %s times as long as on %s"
		publishedRatio = fast.BacklogSeconds / slow.BacklogSeconds
		row("time to catch up, s", metric, fast.BacklogSeconds, slow.BacklogSeconds)
	default:
		c.Title, metric, claim, publishedRatio = "Storage-bound load", "tps", "%s has %s times the throughput of %s", fast.TPS/slow.TPS
		row("throughput, tps", metric, fast.TPS, slow.TPS)
		c.addLatency(pair)
		row("sessions waiting for a read, %", "page_read_sessions_pct", fast.ReadingPct, slow.ReadingPct)
		row("CPU use of Postgres, cores", "server_cores", fast.Cores, slow.Cores)
	}
	ratio, ok := shownRatio(pair[0], pair[1], metric, seed)
	if !ok {
		return c, false
	}
	c.Title += ", " + loadOf(pair[0])
	c.Name, c.Caption.Text = c.Title, c.Title
	c.Conclusion = fmt.Sprintf(claim, pair[0].Disk(), result.Figure(ratio.Point), pair[1].Disk()) + intervalText(ratio) + "."
	if c.Published {
		c.Conclusion += fmt.Sprintf(" Published: %.2f times.", publishedRatio)
	}
	return c, true
}

func intervalText(r result.Ratio) string {
	if math.IsNaN(r.Lo) {
		return " (one repetition, so no interval)"
	}
	return fmt.Sprintf(" (95 %% interval %s–%s, %d repetitions)", result.Figure(r.Lo), result.Figure(r.Hi), r.N)
}

// addRow adds one figure of both disks. If part is set, it is a component of the latency above it.
func (c *diskComparison) addRow(what string, part bool, ours [2]string, theirs ...float64) {
	figures := [2]string{notMeasured, notMeasured}
	for i, v := range theirs {
		figures[i] = fmt.Sprintf("%.3g", v)
		if v >= 1000 {
			figures[i] = result.Count(v)
		}
	}
	label := column{InText: true, InHTML: true, HTMLTitle: []string{"What"}}.label(what)
	if part {
		label.Text, label.IsLabel, label.Indent = "- "+what, false, true
	}
	c.add(
		label, namedCol(c.disks[0]).number(ours[0]), namedCol(c.disks[1]).number(ours[1]),
		namedCol("published NVMe").number(figures[0]).published().when(c.Published),
		namedCol("published gp3").number(figures[1]).published().when(c.Published),
	)
}

func (c *diskComparison) addLatency(pair [2]*result.Group) {
	first, okFirst := result.StorageBreakdown(pair[0])
	second, okSecond := result.StorageBreakdown(pair[1])
	if !okFirst || !okSecond {
		return
	}
	fast, slow := published.NVMe, published.GP3
	theirs := map[string][]float64{
		result.PartReads: {fast.PageReads, slow.PageReads}, result.PartFlush: {fast.Flush, slow.Flush},
		result.PartLocks: {fast.Locks, slow.Locks}, result.PartCPU: {fast.CPU, slow.CPU},
	}
	what := "latency, ms"
	if pair[0].Params["readers"] != nil {
		what = "latency of updates and reads, ms"
	}
	c.addRow(what, false, [2]string{partValue(first.Total).Main, partValue(second.Total).Main}, fast.Latency, slow.Latency)
	for _, p := range first.Parts {
		other := groupBreakdown{Breakdown: second}.part(p.Name, notMeasured).Main
		name := p.Name
		if name == result.PartLocks {
			name = "locks" // here with the lightweight ones
		}
		c.addRow(name, true, [2]string{partValue(p).Main, other}, theirs[p.Name]...)
	}
}

// diskSource says where the published columns come from.
func diskSource() string {
	s := sourcesOf(map[string]bool{storageSource: true})[0]
	return "Published: " + s.Title + ", with 16 CPUs and 482 GiB of data. Its latency is a median, and ours is a mean."
}
