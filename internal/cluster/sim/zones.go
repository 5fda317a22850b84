package sim

import (
	"slices"

	"github.com/holdfast-db/holdfast/internal/cluster"
)

var zoneLayouts = map[int][]string{
	3: {"xxy", "xyx", "xyy", "xyz"},
	5: {"xxyyz", "xyyzz", "xxxyy", "xyyyx", "xxyxx"},
}

// addZones gives every fifth schedule zones and, with outage set, the loss of one.
func (s *Schedule) addZones(r *random, outage bool) {
	if s.Seed%5 != 0 {
		return
	}
	layouts := zoneLayouts[s.Nodes]
	s.Zones = layouts[r.n(len(layouts))]
	if outage {
		s.Faults = append(s.Faults, Fault{At: r.between(1500, 25000), What: "power-zone", Node: r.n(s.Nodes), To: r.n(2), For: r.between(1000, 15000)})
	}
}

func (n *node) zone() string {
	if n.i >= len(n.w.sch.Zones) {
		return ""
	}
	return n.w.sch.Zones[n.i : n.i+1]
}

func (n *node) wholeZone() []*node {
	return slices.DeleteFunc(slices.Clone(n.w.nodes), func(o *node) bool { return o.zone() != n.zone() })
}

// checkZonesRestored checks, in both modes, that after the faults a promotion quorum would again
// survive the loss of the primary's zone.
func (w *World) checkZonesRestored() {
	for end := w.now + calmLimit; w.broken == "" && w.truth.first >= 3; w.until(w.now + 500) {
		r := w.state()
		zone := w.find(r.Primary.Node).zone()
		need, possible := r.Quorum()
		for _, m := range r.S {
			if w.find(m.Node).zone() != zone {
				need--
			}
		}
		available := slices.ContainsFunc(r.Nodes, func(n cluster.Node) bool { return n.Zone != zone && !n.Witness && !n.Reader && !n.Leaving })
		if !available || possible && need <= 0 {
			return
		}
		if w.now >= end {
			w.fail("no promotion quorum is outside zone %s although faults are over: %s", zone, w.why())
		}
	}
}
