package report

import (
	"slices"
	"strings"

	"github.com/holdfast-db/holdfast/internal/lab/result"
)

// overview is the comparison table: a setup on a disk is a row.
type overview struct {
	HasCommit, HasFault bool
	Clients             string // that the commit columns are for: "1 client"
	Fault, Faults       string // "Power cut", "power cuts"
	Timed               string // whose times stand there, where not those of all: "power cuts alone"
	Rows                []overviewRow
}

type overviewRow struct {
	badge
	Setup, Disk, Mark   string
	Mean, P50, P99, TPS cellValue
	CommitRuns          int
	Cuts                string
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

// bases sorts the groups by setup and disk, in the order of the groups.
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

// fewestClients is the smallest number of clients that commits ran with: the
// one that shows what a single commit costs. ok is false without any commit.
func fewestClients(groups []result.Group) (n float64, ok bool) {
	for i := range groups {
		if groups[i].Experiment != "commit" {
			continue
		}
		c, _ := result.Number(groups[i].Params["clients"])
		if !ok || c < n {
			n, ok = c, true
		}
	}
	return n, ok
}

func newOverview(groups []result.Group) overview {
	clients, hasCommit := fewestClients(groups)
	o := overview{HasCommit: hasCommit, Clients: clientsText(clients)}
	var timed func(*result.Group) bool
	timed, o.Timed = alikeFaults(groups)
	for _, v := range variants(groups) {
		k := v.baseKey
		row := overviewRow{Setup: k.setup + v.label, Disk: k.disk, Mark: mark(k.simulated)}
		none := cellValue{Main: "–"}
		row.Mean, row.P50, row.P99, row.TPS, row.Outage = none, none, none, none, none
		row.Cuts, row.Acked, row.Lost, row.LostMs, row.Promise = "–", "–", "–", "–", "–"
		var faults []*result.Group
		worst, any := result.Held, false
		for _, g := range v.groups {
			n, _ := result.Number(g.Params["clients"])
			switch {
			case g.IsFault():
				faults = append(faults, g)
			case g.Experiment == "commit" && n == clients && !any: // the first load, as in the headline
				any = true
				worst = result.Worse(worst, g.Verdict())
				row.Mean, row.P50, row.P99 = figure(g, "latency_mean_ms"), figure(g, "latency_p50_ms"), figure(g, "latency_p99_ms")
				row.TPS = figure(g, "tps")
				row.CommitRuns = len(g.Usable())
			}
		}
		if len(faults) > 0 {
			o.HasFault, any = true, true
			o.nameFaults(faults)
			worst = row.addFaults(faults, timed)
		}
		if !any {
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
	return o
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

// alikeFaults says which groups' times may stand beside each other: all where
// every setup met one kind of fault, else those of plain power cuts. A median over
// a mix tells of the mix, and no two setups need have met the same one.
func alikeFaults(groups []result.Group) (timed func(*result.Group) bool, which string) {
	plain, _ := result.FaultNoun("host-power", "")
	kind := func(g *result.Group) string {
		one, _ := result.FaultNoun(g.Fault(), g.Experiment)
		return strings.TrimSuffix(one+", "+result.Conditions(g.Params), ", ")
	}
	kinds := map[string]bool{}
	for i := range groups {
		if groups[i].IsFault() {
			kinds[kind(&groups[i])] = true
		}
	}
	switch {
	case len(kinds) < 2:
		return func(*result.Group) bool { return true }, ""
	case kinds[plain]:
		which = "power cuts without replication lag"
	}
	return func(g *result.Group) bool { return kind(g) == plain }, which
}

// dependsOnFault stands in a total where the faults differ. The table of faults has each value.
const dependsOnFault = "varies"

// addFaults pools the fault groups of one setup on one disk, and of those that
// are timed the times, and returns their worst verdict.
func (r *overviewRow) addFaults(faults []*result.Group, timed func(*result.Group) bool) string {
	pooled := pool(faults)
	f := newFaultRow(pooled)
	r.Cuts, r.Acked, r.Lost, r.LostClass, r.LostMs, r.Promise = f.Cuts, f.Acked, f.Lost, f.LostClass, f.LostMs, f.Promise
	r.Outage = cellValue{Main: dependsOnFault}
	if alike := slices.DeleteFunc(slices.Clone(faults), func(g *result.Group) bool { return !timed(g) }); len(alike) > 0 {
		r.Outage = newFaultRow(pool(alike)).Outage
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
