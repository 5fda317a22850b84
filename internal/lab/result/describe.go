package result

import (
	"cmp"
	"fmt"
	"math"
	"slices"
)

// Place describes where a run took place.
type Place struct {
	Name     string `json:"name"`
	Evidence string `json:"evidence,omitempty"` // of a power cut at this place; each fault cell states its own
	// Simulation says what stood in for real hardware, one sentence or two per part.
	Simulation []string `json:"simulation,omitempty"`
	// Caveats affect every figure of the run. Reports print them before the figures.
	Caveats []string `json:"caveats,omitempty"`
	Hosts   []Host   `json:"hosts,omitempty"`
}

// CaveatEmulation is the caveat of a place whose CPUs are emulated.
const CaveatEmulation = "Timings under emulation are not representative."

// CaveatOneDisk is the caveat of a run whose local disk and volume are the same.
const CaveatOneDisk = "Both directories are on one file system, so this run compares a disk with itself."

// Host describes one machine of a place.
type Host struct {
	Name  string            `json:"name"`
	Facts map[string]string `json:"facts,omitempty"` // such as os, kernel, cpus, memory, type, location
}

// Setup describes a setup that the run planned, whether or not it produced a cell.
type Setup struct {
	Name   string `json:"name"`
	Engine string `json:"engine,omitempty"` // as shown to people: "Postgres", "SQLite"
	Order  int    `json:"order"`            // position in tables, lowest first; controls come last
	// Control marks a negative control: it promises to lose nothing and must be caught losing.
	Control bool `json:"control,omitempty"`
	// Standbys says that the setup recovers from a streaming replica. A power cut
	// then tests its promise only if replication lagged.
	Standbys bool     `json:"standbys,omitempty"`
	Caveats  []string `json:"caveats,omitempty"` // listed under the report's limitations
}

// Cost is what the run's rented resources cost, computed from the provider's price list.
type Cost struct {
	Amount   float64 `json:"amount"`
	Currency string  `json:"currency"`       // ISO 4217
	Note     string  `json:"note,omitempty"` // what the amount includes
}

// Setup returns the description of the named setup.
func (r *Run) Setup(name string) Setup {
	if len(r.Setups) == 0 {
		return legacySetup(r, name)
	}
	if i := slices.IndexFunc(r.Setups, func(s Setup) bool { return s.Name == name }); i >= 0 {
		return r.Setups[i]
	}
	return Setup{Name: name, Order: math.MaxInt, Standbys: true}
}

// CompareSetups orders setups for tables: negative controls last, then by Order and name.
func (r *Run) CompareSetups(a, b string) int { return compareSetups(r.Setup(a), r.Setup(b)) }

func compareSetups(a, b Setup) int {
	switch {
	case a.Control && !b.Control:
		return 1
	case b.Control && !a.Control:
		return -1
	}
	return cmp.Or(cmp.Compare(a.Order, b.Order), cmp.Compare(a.Name, b.Name))
}

// Controls returns the negative controls that a self-test must catch. The list
// is never empty, so a self-test that plans no control fails.
func (r *Run) Controls() []string {
	var names []string
	for _, s := range r.Setups {
		if s.Control {
			names = append(names, s.Name)
		}
	}
	if len(names) == 0 {
		return slices.Clone(legacyControls)
	}
	return names
}

// Simulation says what stood in for real hardware in the run's simulated cells.
func (r *Run) Simulation() []string {
	if r.Place == nil {
		return legacySimulation(r)
	}
	return r.Place.Simulation
}

// LocalSimulation is Place.Simulation for the place "local".
func LocalSimulation() []string {
	return []string{fmt.Sprintf(simulatedDisks, "the database"), simulatedHosts, simulatedPower, simulatedNetwork}
}

const (
	simulatedDisks = "Disks: a FUSE file system keeps flushed data, drops the rest on a power cut, and adds the flush latency of the disk it models. " +
		"The figures describe %s on that model, not real hardware."
	simulatedHosts   = "Hosts: each has its own namespaces, processes and address. All share this machine's CPUs, kernel and clock."
	simulatedPower   = "Power cuts: the lab disconnects the host's network, kills its processes, then drops unflushed data."
	simulatedNetwork = "Network: round trips take loopback time unless the environment says otherwise. Synchronous replication is slower between real servers."
)

// String formats the cost for people: "0.41 EUR".
func (c Cost) String() string { return fmt.Sprintf("%.2f %s", c.Amount, c.Currency) }
