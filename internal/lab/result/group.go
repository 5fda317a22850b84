package result

import (
	"cmp"
	"encoding/json"
	"fmt"
	"slices"
	"strconv"
	"strings"
)

// Group is the repetitions of one setup × experiment × params. Simulated and
// real cells are never in one group.
type Group struct {
	Setup      string
	About      Setup // its description
	Experiment string
	Params     map[string]any
	Simulated  bool
	Cells      []*Cell // by repetition
	Extra      string  // parameters that distinguish it from groups with the same Conditions: "rate 500"
}

// Key identifies a cell's group. Equal parameters give equal keys, whether they
// come from a study or from run.json.
func Key(c *Cell) string {
	params, err := json.Marshal(c.Params)
	if err != nil { // Validate refuses such params
		params = fmt.Append(nil, c.Params)
	}
	kind := "real"
	if c.Simulated {
		kind = "simulated"
	}
	return strings.Join([]string{c.Setup, c.Experiment, kind, string(params)}, "\x00")
}

// Groups sorts the cells of a run into groups: by setup (see
// Run.CompareSetups), disk, experiment and params. The order
// does not depend on the random order in which cells ran.
func Groups(run *Run) []Group {
	byKey := map[string]*Group{}
	var keys []string
	for i := range run.Cells {
		c := &run.Cells[i]
		k := Key(c)
		g := byKey[k]
		if g == nil {
			g = &Group{Setup: c.Setup, About: run.Setup(c.Setup), Experiment: c.Experiment, Params: c.Params, Simulated: c.Simulated}
			byKey[k] = g
			keys = append(keys, k)
		}
		g.Cells = append(g.Cells, c)
	}
	groups := make([]Group, 0, len(keys))
	for _, k := range keys {
		g := byKey[k]
		slices.SortStableFunc(g.Cells, func(a, b *Cell) int { return cmp.Compare(a.Repetition, b.Repetition) })
		groups = append(groups, *g)
	}
	slices.SortStableFunc(groups, func(a, b Group) int {
		return cmp.Or(compareSetups(a.About, b.About), compareDisks(a.Params, b.Params),
			cmp.Compare(a.Experiment, b.Experiment), compareParams(a.Params, b.Params),
			cmp.Compare(strconv.FormatBool(a.Simulated), strconv.FormatBool(b.Simulated)))
	})
	setExtra(groups)
	return groups
}

// setExtra sets Extra on groups that would otherwise have the same label.
func setExtra(groups []Group) {
	alike := map[string][]*Group{}
	for i := range groups {
		g := &groups[i]
		k := strings.Join([]string{g.Setup, DiskLabel(g.Params), g.Experiment, Conditions(g.Params), strconv.FormatBool(g.Simulated)}, "\x00")
		alike[k] = append(alike[k], g)
	}
	for _, same := range alike {
		values := map[string]map[string]bool{}
		for _, g := range same {
			for k := range g.Params {
				values[k] = map[string]bool{}
			}
		}
		for k, seen := range values {
			for _, g := range same {
				seen[ParamText(g.Params[k])] = true
			}
		}
		for _, g := range same {
			var parts []string
			for _, k := range sortedKeys(values) {
				if v := ParamText(g.Params[k]); len(values[k]) > 1 && v != "" {
					parts = append(parts, strings.ReplaceAll(k, "_", " ")+" "+v)
				}
			}
			g.Extra = strings.Join(parts, ", ")
		}
	}
}

// Conditions describes the group's parameters beyond setup and disk. It may be "".
func (g *Group) Conditions() string {
	c := Conditions(g.Params)
	if c == "" || g.Extra == "" {
		return c + g.Extra
	}
	return c + ", " + g.Extra
}

// Fault returns the injected fault, or "" for a measurement.
func (g *Group) Fault() string {
	for _, c := range g.Cells {
		if c.Fault != "" {
			return c.Fault
		}
	}
	return ""
}

// faultExperiments count as faults even if their cells failed before Fault was set.
var faultExperiments = []string{
	"power-off", "host-lost", "two-hosts", "site-loss", "lose-standbys", "standby-power-off", "all-off", "partition", "freeze", "restart", "failover",
	"postgres-kill", "double-failure", "resync-failure", "disk-full", "disk-hang", "switchover", "cancel-storm", "nemesis", BucketOutage,
}

// diskOrder is from the fastest flush to the slowest.
var diskOrder = []string{"instance-nvme", "local-nvme", "gp3-3000", "cloud-volume"}

func compareDisks(a, b map[string]any) int {
	rank := func(params map[string]any) int {
		if i := slices.Index(diskOrder, ParamText(params["disk"])); i >= 0 {
			return i
		}
		return len(diskOrder)
	}
	return cmp.Or(cmp.Compare(rank(a), rank(b)), cmp.Compare(DiskLabel(a), DiskLabel(b)))
}

func compareParams(a, b map[string]any) int {
	names := sortedKeys(a)
	for _, k := range sortedKeys(b) {
		if _, ok := a[k]; !ok {
			names = append(names, k)
		}
	}
	slices.Sort(names)
	for _, k := range names {
		if c := compareValues(a[k], b[k]); c != 0 {
			return c
		}
	}
	return 0
}

// compareValues compares numbers numerically and other values as text. A missing value comes first.
func compareValues(a, b any) int {
	x, okX := Number(a)
	y, okY := Number(b)
	if okX && okY {
		return cmp.Compare(x, y)
	}
	return cmp.Compare(ParamText(a), ParamText(b))
}

// Number returns the numeric value of a param, whatever its Go type is.
func Number(v any) (float64, bool) {
	switch n := v.(type) {
	case float64:
		return n, true
	case float32:
		return float64(n), true
	case int:
		return float64(n), true
	case int8:
		return float64(n), true
	case int16:
		return float64(n), true
	case int32:
		return float64(n), true
	case int64:
		return float64(n), true
	case uint:
		return float64(n), true
	case uint8:
		return float64(n), true
	case uint16:
		return float64(n), true
	case uint32:
		return float64(n), true
	case uint64:
		return float64(n), true
	default:
		return 0, false
	}
}

// ParamText formats a parameter: 8, local-nvme, true. It returns "" for nil.
func ParamText(v any) string {
	switch t := v.(type) {
	case nil:
		return ""
	case string:
		return t
	case bool:
		return strconv.FormatBool(t)
	}
	if n, ok := Number(v); ok {
		return strconv.FormatFloat(n, 'f', -1, 64)
	}
	text, err := json.Marshal(v)
	if err != nil {
		return fmt.Sprint(v)
	}
	return string(text)
}

// Disk returns the name of the disk that the group ran on, "" if it has none.
func (g *Group) Disk() string { return ParamText(g.Params["disk"]) }

// IsFault reports whether the group's experiment injects a fault.
func (g *Group) IsFault() bool {
	if slices.Contains(faultExperiments, g.Experiment) {
		return true
	}
	for _, c := range g.Cells {
		if c.Fault != "" || c.Promise != nil {
			return true
		}
		if _, ok := c.Metrics["lost"]; ok {
			return true
		}
	}
	return false
}

// Usable returns the held and broken cells. Only their metrics enter any statistic.
func (g *Group) Usable() []*Cell {
	var out []*Cell
	for _, c := range g.Cells {
		if c.Verdict == Held || c.Verdict == Broken {
			out = append(out, c)
		}
	}
	return out
}

// Values returns a metric of every usable cell that has it, by repetition.
func (g *Group) Values(metric string) []float64 {
	var out []float64
	for _, c := range g.Usable() {
		if v, ok := c.Metrics[metric]; ok {
			out = append(out, v)
		}
	}
	return out
}

// Spread is a metric across repetitions, in the metric's unit.
type Spread struct {
	N                int
	Median, Min, Max float64
	Sum              float64
}

// Spread returns the metric across the group's usable cells; ok is false when none has it.
func (g *Group) Spread(metric string) (s Spread, ok bool) {
	return SpreadOf(g.Values(metric))
}

// SpreadOf returns the spread of the values; ok is false when there are none.
func SpreadOf(values []float64) (s Spread, ok bool) {
	if len(values) == 0 {
		return Spread{}, false
	}
	v := slices.Sorted(slices.Values(values))
	s = Spread{N: len(v), Min: v[0], Max: v[len(v)-1], Median: v[len(v)/2]}
	if len(v)%2 == 0 {
		s.Median = v[len(v)/2-1]/2 + v[len(v)/2]/2
	}
	for _, x := range v {
		s.Sum += x
	}
	return s, true
}

// Verdict is the worst verdict of the group's cells.
func (g *Group) Verdict() string { return worstOf(g.Cells) }

// Promise returns the setup's promise for the group's fault, or nil.
func (g *Group) Promise() *Promise {
	for _, c := range g.Cells {
		if c.Promise != nil {
			return c.Promise
		}
	}
	return nil
}

// CountFaults returns the number of faults injected in the cells: one each, or up to repeat_in_load.
func CountFaults(cells ...*Cell) int {
	n := 0
	for _, c := range cells {
		planned, _ := Number(c.Params["repeat_in_load"])
		n += max(1, int(min(planned, c.Metrics["faults"])))
	}
	return n
}

// RepeatsInLoad reports whether a usable cell had more than one fault.
func (g *Group) RepeatsInLoad() bool { return CountFaults(g.Usable()...) > len(g.Usable()) }

// Planned counts the planned cells that have a result. Several measurements
// of one planned cell, such as those of the flush experiment, count once.
func Planned(run *Run) int {
	seen := map[int]bool{}
	unnumbered := 0 // cells of old runs have no number
	for i := range run.Cells {
		if n := run.Cells[i].Planned; n > 0 {
			seen[n] = true
		} else {
			unnumbered++
		}
	}
	return len(seen) + unnumbered
}

// CanDetectLoss reports whether the group's faults could reveal that replication loses writes.
// Without injected lag, standbys on one machine are less than a millisecond behind,
// so even asynchronous replication rarely loses a write.
func (g *Group) CanDetectLoss() bool {
	if !slices.Contains([]string{"host-power", "host-lost", "double-failure", FaultNodeKill}, g.Fault()) {
		return true
	}
	lag, _ := Number(g.Params["lag_ms"])
	return lag > 0 || !g.About.Standbys
}

func (g *Group) brokenCells() int {
	n := 0
	for _, c := range g.Cells {
		if c.Verdict == Broken {
			n++
		}
	}
	return n
}

// count returns the number of usable cells for which is returns true.
func (g *Group) count(is func(*Cell) bool) int {
	n := 0
	for _, c := range g.Usable() {
		if is(c) {
			n++
		}
	}
	return n
}

// EventTimes returns, for each usable cell that has one, the time of the first
// event of a kind after the cell's first fault, in ms.
func (g *Group) EventTimes(kind EventKind) []float64 {
	var times []float64
	for _, c := range g.Usable() {
		i := slices.IndexFunc(c.Events, func(e Event) bool { return e.Kind == kind && e.Fault < 2 })
		if i >= 0 && !c.Stalled() {
			times = append(times, max(c.Events[i].AtMs, c.Events[i].UntilMs))
		}
	}
	return times
}
