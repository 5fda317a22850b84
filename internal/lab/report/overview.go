package report

import (
	"fmt"
	"slices"
	"strings"

	"github.com/holdfast-db/holdfast/internal/lab/result"
)

// overview compares the setups, one row for each setup and disk.
type overview struct {
	// HTML has one table, with commits and faults side by side.
	Table        table
	ColumnGroups []columnGroup
	// Text is too narrow for that. Its tables omit the rows without figures.
	CommitTable, FaultTable table

	HasCommit, HasFault bool
	Fault, Faults       string // "Power cut", "power cuts"
	Timed               string // the faults that the times describe; empty for all
	Rows                []overviewRow
}

type columnGroup struct {
	Title   string
	Columns []column
}

type overviewRow struct {
	badge
	Setup, Disk, Mark   string
	Mean, P50, P99, TPS cellValue
	CommitRuns          int
	FaultCount          string
	Acked, Lost         string
	LostClass           string
	LostMs              string
	Outage              cellValue
	Promise             string
}

type baseKey struct {
	setup, disk string
	simulated   bool
}

func keyOf(g *result.Group) baseKey {
	return baseKey{g.Setup, result.DiskLabel(g.Params), g.Simulated}
}

// bases partitions the groups by setup and disk, and keeps their order.
func bases(groups []result.Group) (keys []baseKey, byBase map[baseKey][]*result.Group) {
	byBase = map[baseKey][]*result.Group{}
	for i := range groups {
		k := keyOf(&groups[i])
		if byBase[k] == nil {
			keys = append(keys, k)
		}
		byBase[k] = append(byBase[k], &groups[i])
	}
	return keys, byBase
}

// variant is a setup on a disk at one upload interval and database size. Losses depend
// on both, so those of two variants are never added up.
type variant struct {
	baseKey
	label  string // follows the setup's name; empty if it has only one variant
	sized  bool
	groups []*result.Group
}

func variants(groups []result.Group) (all []variant) {
	labelOf := func(g *result.Group) (label string) {
		if ms, ok := result.Number(g.Params["interval_ms"]); ok && ms > 0 {
			label = ", " + result.Duration(ms)
		}
		if mb, ok := result.Number(g.Params["size_mb"]); ok {
			label += ", " + result.Count(mb) + " MB"
		}
		if ms, ok := result.Number(g.Params["bucket_ms"]); ok {
			label += ", bucket at " + result.Duration(ms)
		}
		return label
	}
	keys, byBase := bases(groups)
	for _, k := range keys {
		var own []variant
		find := func(label string) int { return slices.IndexFunc(own, func(v variant) bool { return v.label == label }) }
		for _, g := range byBase[k] {
			if g.IsFault() && find(labelOf(g)) < 0 {
				own = append(own, variant{baseKey: k, label: labelOf(g), sized: g.Params["size_mb"] != nil})
			}
		}
		if len(own) < 2 {
			all = append(all, variant{baseKey: k, groups: byBase[k]})
			continue
		}
		for _, g := range byBase[k] {
			i := max(find(labelOf(g)), 0)
			own[i].groups = append(own[i].groups, g)
		}
		all = append(all, own...)
	}
	return all
}

// fewestClients returns the smallest number of clients of any commit group. ok is false if there is none.
func fewestClients(groups []result.Group) (n float64, ok bool) {
	if all := commitGroups(groups); len(all) > 0 {
		return clientsOf(all[0]), true
	}
	return 0, false
}

func newOverview(groups []result.Group) overview {
	clients, hasCommit := fewestClients(groups)
	timed, timedName := comparableFaults(groups)
	o := overview{HasCommit: hasCommit, Timed: timedName}
	for _, v := range variants(groups) {
		k := v.baseKey
		row := overviewRow{Setup: k.setup + v.label, Disk: k.disk, Mark: mark(k.simulated)}
		none := cellValue{Main: "–"}
		row.Mean, row.P50, row.P99, row.TPS, row.Outage = none, none, none, none, none
		row.FaultCount, row.Acked, row.Lost, row.LostMs, row.Promise = "–", "–", "–", "–", "–"
		var faults []*result.Group
		worst, shown := result.Held, false
		for _, g := range v.groups {
			switch {
			case g.IsFault():
				faults = append(faults, g)
			case g.Experiment == "commit" && clientsOf(g) == clients && !shown: // the first load, as in the headline
				shown = true
				worst = result.Worse(worst, g.Verdict())
				row.Mean, row.P50, row.P99 = figure(g, "latency_mean_ms"), figure(g, "latency_p50_ms"), figure(g, "latency_p99_ms")
				row.TPS = figure(g, "tps")
				row.CommitRuns = len(g.Usable())
			}
		}
		if len(faults) > 0 {
			o.HasFault, shown = true, true
			o.nameFaults(faults)
			worst = row.addFaults(faults, timed)
		}
		if !shown {
			continue
		}
		row.badge = newBadge(worst, len(faults) > 0)
		if len(faults) > 0 {
			all := pool(faults)
			lost, _ := all.Spread("lost")
			row.badge = faultBadge(worst, lost.Sum, all.Stopped())
		}
		o.Rows = append(o.Rows, row)
	}
	o.addCaptions(clientsText(clients))
	withCommitTable := !severalLoads(groups) // otherwise text shows commitTable instead
	for _, r := range o.Rows {
		o.addTableRows(r, withCommitTable)
	}
	return o
}

func (o *overview) addCaptions(clients string) {
	var timed wording
	if o.Timed != "" {
		timed = wording{Text: ", for " + o.Timed, HTML: "; times are for " + o.Timed}
	}
	if o.HasCommit {
		o.CommitTable.Caption.Text = "Commit, " + clients + " (medians over repetitions; range in parentheses)"
		o.Table.Caption.HTML = "Commit columns: " + clients + ", medians over repetitions, with the range below. "
	}
	if o.HasFault {
		o.FaultTable.Caption.Text = o.Fault + " (totals per setup; down: time from the fault until writes resumed" + timed.Text +
			"; promise: what it may lose)"
		o.Table.Caption.HTML += "Fault columns: totals over a setup’s " + o.Faults + "; “lost” counts acknowledged writes only" + timed.HTML + "."
	}
}

func (o *overview) addTableRows(r overviewRow, withCommitTable bool) {
	setup := []field{setupField(r.Setup, r.Disk, r.Mark), diskField(r.Disk, r.Mark)}
	commit := []field{
		col("mean ms", "mean\nms").valueAndSpread(r.Mean),
		col("p50 ms", "p50\nms").value(r.P50),
		col("p99 ms", "p99\nms").value(r.P99),
		col("tps", "throughput\ntps").value(r.TPS),
		col("runs", "").number(fmt.Sprint(r.CommitRuns)),
	}
	faults := []field{
		col("faults", "faults").number(r.FaultCount),
		col("acked", "acked\nwrites").number(r.Acked),
		col("lost", "lost\nwrites").loss(r.Lost, r.LostClass),
		col("lost ms", "lost, worst\nms").number(r.LostMs),
		col("down ms", "down after\nfault, ms").value(r.Outage),
		col("promise", "allowed\nloss").words(r.Promise).class("keep"),
	}
	verdict := []field{col("verdict", "Verdict").verdict(r.badge)}
	if withCommitTable && r.CommitRuns > 0 {
		o.CommitTable.add(slices.Concat(setup, commit)...)
	}
	if r.FaultCount != notMeasured {
		o.FaultTable.add(slices.Concat(setup, faults, verdict)...)
	}

	all := setup
	o.ColumnGroups = nil
	addGroup := func(title string, fields []field) {
		var group table
		group.add(fields...)
		all, o.ColumnGroups = slices.Concat(all, fields), append(o.ColumnGroups, columnGroup{title, group.HTMLColumns})
	}
	if o.HasCommit {
		addGroup("Commit", commit)
	}
	if o.HasFault {
		addGroup(o.Fault, faults)
	}
	o.Table.add(slices.Concat(all, verdict)...)
}

func clientsText(n float64) string {
	if n == 1 {
		return "1 client"
	}
	return result.Count(n) + " clients"
}

// nameFaults calls the overview's faults by their name, if all have one name.
func (o *overview) nameFaults(faults []*result.Group) {
	for _, g := range faults {
		one, many := result.FaultNoun(g.Fault(), g.Experiment)
		if o.Fault != "" && o.Faults != many {
			o.Fault, o.Faults = "Faults", "faults"
			return
		}
		o.Fault, o.Faults = upperFirst(one), many
	}
}

// comparableFaults selects the groups whose times can be compared: all if there is one kind of fault, or one
// kind of power cut for each setup, or else plain power cuts. A median over mixed faults mostly reflects the mix.
func comparableFaults(groups []result.Group) (timed func(*result.Group) bool, which string) {
	plain, _ := result.FaultNoun("host-power", "")
	kind := func(g *result.Group) string {
		one, _ := result.FaultNoun(g.Fault(), g.Experiment)
		return strings.TrimSuffix(one+", "+result.Conditions(g.Params), ", ")
	}
	kinds, ofSetup, onePowerCutEach := map[string]bool{}, map[baseKey]string{}, true
	for i := range groups {
		g := &groups[i]
		if !g.IsFault() {
			continue
		}
		earlier, seen := ofSetup[keyOf(g)]
		if g.Fault() != "host-power" || seen && earlier != kind(g) {
			onePowerCutEach = false
		}
		kinds[kind(g)], ofSetup[keyOf(g)] = true, kind(g)
	}
	all := func(*result.Group) bool { return true }
	switch {
	case len(kinds) < 2:
		return all, ""
	case onePowerCutEach:
		return all, "each setup’s own power cuts, whose conditions differ"
	case kinds[plain]:
		which = "power cuts without replication lag"
	}
	return func(g *result.Group) bool { return kind(g) == plain }, which
}

// dependsOnFault stands in a total where the faults differ. The table of faults has each value.
const dependsOnFault = "varies"

// addFaults adds the totals of all faults and the outage of the timed ones. It returns the worst verdict.
func (r *overviewRow) addFaults(faults []*result.Group, timed func(*result.Group) bool) string {
	pooled := pool(faults)
	f := newFaultRow(pooled)
	r.FaultCount, r.Acked, r.Lost, r.LostClass, r.LostMs, r.Promise = f.FaultCount, f.Acked, f.Lost, f.LostClass, f.LostMs, f.Promise
	r.Outage = cellValue{Main: dependsOnFault}
	if withoutFigures := slices.DeleteFunc(slices.Clone(faults), func(g *result.Group) bool { return !timed(g) }); len(withoutFigures) > 0 {
		r.Outage = newFaultRow(pool(withoutFigures)).Outage
	}
	for _, g := range faults {
		if g.Promise().Words() != f.Promise && len(g.Usable()) > 0 {
			r.Promise = dependsOnFault
		}
	}
	return pooled.Verdict()
}

func pool(groups []*result.Group) *result.Group {
	out := *groups[0]
	out.Cells = nil
	for _, g := range groups {
		out.Cells = append(out.Cells, g.Cells...)
	}
	return &out
}
