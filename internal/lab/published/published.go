// Package published lists figures that others measured on their own machines.
// Show them with their source and never in one column with holdfast's results.
package published

import (
	"fmt"
	"slices"
	"strings"
)

// Source is a publication and the machines that it used.
type Source struct {
	Ref, Title, Machine string
	Studies             []string // built-in studies that reproduce it
}

// Sources returns the publications that figures refer to.
func Sources() []Source {
	return []Source{{
		Ref: "P", Title: "“Postgres with CloudNativePG on Hetzner Cloud and Kubernetes” (2026)",
		Machine: "three cpx32 servers (4 shared vCPUs, 8 GB, local NVMe; network volume of 10 GB), PostgreSQL 18.6, CloudNativePG 1.29.1; pgbench -N, scale 50, 60 s per measurement",
		Studies: []string{"published-postgres", "published-kubernetes", "published-drbd"},
	}, {
		Ref: "S", Title: "“SQLite with Litestream on Hetzner Cloud” (2026)",
		Machine: "three cpx32 servers, Ubuntu 24.04, SQLite 3.45.1, Litestream v0.5.17, rqlite v10.6.0; one row per transaction, WAL mode",
		Studies: []string{"published-sqlite", "published-drbd"},
	}, {
		Ref: "N", Title: "“Postgres Isn’t Slow. Your Storage Is.” (POSETTE 2026, recaps)",
		Machine: "m6id.4xlarge (16 vCPUs, 64 GiB, 16 GiB of shared_buffers), instance-store NVMe against a baseline gp3 volume (3,000 IOPS); pgbench_accounts of 482 GiB, 64 clients, five minutes of random updates",
	}}
}

// Figure is one published result and the lab measurement that corresponds to it.
type Figure struct {
	Ref  string // of its Source
	What string
	Text string // the result with its unit
	// Low and High are the result's range in the unit of Metric. Both are 0 if
	// the source gives no such number.
	Low, High float64
	// Metric is the cell metric to show beside it, or Event(kind).
	Metric string
	Match  Match
}

// Brief is the figure for a table's cell, or "" if it has no short form.
func (f Figure) Brief() string {
	if f.High == 0 {
		if word, _, _ := strings.Cut(f.Text, " "); word == "0" || word == "minutes" {
			return word
		}
		return ""
	}
	low, high, format, unit := f.Low, f.High, "%.3g", " ms"
	switch {
	case f.Metric == "lost":
		unit = " writes"
	case high >= 1000:
		low, high, unit = low/1000, high/1000, " s"
	case high < 10:
		format = "%.2f"
	}
	if low == high {
		return fmt.Sprintf(format, high) + unit
	}
	return fmt.Sprintf(format+"–"+format, low, high) + unit
}

// Event names the time from a fault to an event of the given kind, in ms.
func Event(kind string) string { return "event:" + kind }

// Match selects lab cells.
type Match struct {
	Experiment string
	Setups     []string // empty matches every setup
	Except     []string // setups that never match
	Params     Params
}

// Params are the values that a cell's parameters must have, as text. The empty
// string matches a parameter that is absent or 0.
type Params map[string]string

// Matches reports whether m selects a cell. param returns its parameters as text.
func (m Match) Matches(setup, experiment string, param func(name string) string) bool {
	if experiment != m.Experiment || slices.Contains(m.Except, setup) || len(m.Setups) > 0 && !slices.Contains(m.Setups, setup) {
		return false
	}
	for name, want := range m.Params {
		if got := param(name); got != want && (want != "" || got != "0") {
			return false
		}
	}
	return true
}

// Figures returns every figure, in the order of the reports.
func Figures() []Figure {
	return slices.Concat(postgres(), kubernetes(), drbd(), sqlite(), storage())
}

const (
	localDisk = "local-nvme"
	volume    = "cloud-volume"

	latency = "latency_mean_ms"
	outage  = "outage_ms"
)

func match(experiment string, params Params, setups ...string) Match {
	return Match{Experiment: experiment, Setups: setups, Params: params}
}
