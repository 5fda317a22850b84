// Package indexes finds missing, invalid, redundant and unused indexes. It changes nothing. See DESIGN.md.
package indexes

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/holdfast-db/holdfast/internal/measure/diagnose"
)

// Path asks for a Report on the admin socket, and for a Survey between agents.
const Path = "/indexes"

// Kind is what is wrong with an index.
type Kind string

// The kinds of findings.
const (
	Invalid   Kind = "invalid"
	Missing   Kind = "missing"
	Redundant Kind = "redundant"
	Unused    Kind = "unused"
)

var kindOrder = []Kind{Invalid, Missing, Redundant, Unused}

// A Finding is one index to create, rebuild or drop. Table and Index are qualified and quoted as in SQL.
type Finding struct {
	Kind     Kind     `json:"kind"`
	Database string   `json:"database"`
	Table    string   `json:"table"`
	Index    string   `json:"index,omitempty"`   // empty for a missing one
	Columns  []string `json:"columns,omitempty"` // of a missing one
	Bytes    int64    `json:"bytes"`             // an estimate for a missing one
	Evidence string   `json:"evidence"`
	// Statement is the costliest one that lacks the index, without its values. CostS is the time of all that do.
	Statement string  `json:"statement,omitempty"`
	CostS     float64 `json:"cost_s,omitempty"`
	// An unused index has had no scan since UnusedSince. The servers have counted for UnusedDays of that time.
	UnusedSince time.Time `json:"unused_since,omitzero"`
	UnusedDays  float64   `json:"unused_days,omitempty"`
	// SQL has the statements to run, one at a time. It is empty while the evidence does not justify a drop.
	SQL []string `json:"sql,omitempty"`
}

// Subject names the index.
func (f Finding) Subject() string {
	return cmp.Or(f.Index, f.Table+" ("+strings.Join(f.Columns, ", ")+")")
}

// A Report has the findings of a cluster or of one server, the most urgent first.
type Report struct {
	At       time.Time `json:"at"`
	Servers  []string  `json:"servers"` // those that answered
	Findings []Finding `json:"findings"`
	// Unchecked has a sentence for each thing that could not be checked.
	Unchecked []string `json:"unchecked,omitempty"`
	Error     string   `json:"error,omitempty"` // why nothing could be checked
}

// An Asker returns the report of a whole cluster.
type Asker func(context.Context) (Report, error)

// A Survey is what one server knows.
type Survey struct {
	Server  string `json:"server"`
	Error   string `json:"error,omitempty"` // why the server did not answer
	Standby bool   `json:"standby,omitempty"`
	// Unrecorded means that no agent keeps the server's counters. Replicated means that it has a primary or standbys.
	Unrecorded bool `json:"unrecorded,omitempty"`
	Replicated bool `json:"replicated,omitempty"`

	Statements []Statement `json:"statements,omitempty"`
	Findings   []Finding   `json:"findings,omitempty"`
	Droppable  []Droppable `json:"droppable,omitempty"`
	// Usage is by the name of the database. It has only the databases that were read for this survey.
	Usage     map[string]Usage `json:"usage,omitempty"`
	Unchecked []string         `json:"unchecked,omitempty"`
}

// Droppable is an index that has no purpose but to be scanned, with its finding if no server does so.
type Droppable struct {
	OID uint32 `json:"oid"`
	Finding
}

// dropAfter is the time without a scan that justifies a drop. It includes every monthly job.
const dropAfter = 35 * 24 * time.Hour

// Combine judges the surveys of all members that hold data, or that of one other server. Only one of them may have findings.
func Combine(now time.Time, surveys ...Survey) Report {
	r := Report{At: now.UTC().Truncate(time.Second), Findings: []Finding{}}
	var failures []string
	var droppable []Droppable
	for _, s := range surveys {
		if s.Error != "" {
			failures = append(failures, fmt.Sprintf("%s (%s)", s.Server, s.Error))
			continue
		}
		r.Servers = append(r.Servers, s.Server)
		for _, f := range s.Findings {
			r.add(f)
		}
		for _, text := range s.Unchecked {
			r.Unchecked = append(r.Unchecked, "On "+s.Server+", "+text+".")
		}
		droppable = append(droppable, s.Droppable...)
	}
	switch {
	case len(surveys) == 1 && surveys[0].Unrecorded && surveys[0].Standby:
		r.Unchecked = append(r.Unchecked, "Only the primary can tell invalid indexes, and the deletes that check a foreign key.")
	case !slices.ContainsFunc(surveys, func(s Survey) bool { return s.Error == "" && !s.Standby }):
		r.Error = strings.TrimSuffix("no primary has answered: "+strings.Join(failures, ", "), ": ")
	case len(failures) > 0:
		r.Unchecked = append(r.Unchecked, "No index is called unused without the counters of "+strings.Join(failures, " and of ")+".")
	}
	for _, d := range droppable {
		if f, unused := judgeUse(d, surveys); unused {
			r.add(f)
		}
	}
	r.dropPrefixes()
	slices.SortStableFunc(r.Findings, func(x, y Finding) int {
		return cmp.Or(slices.Index(kindOrder, x.Kind)-slices.Index(kindOrder, y.Kind), cmp.Compare(y.CostS, x.CostS),
			cmp.Compare(min(len(y.SQL), 1), min(len(x.SQL), 1)), cmp.Compare(y.Bytes, x.Bytes))
	})
	return r
}

// add merges the findings of several statements or servers about one index.
func (r *Report) add(f Finding) {
	i := -1
	if f.Kind != Unused { // those are many, and each comes once
		i = slices.IndexFunc(r.Findings, func(o Finding) bool {
			return o.Kind == f.Kind && o.Database == f.Database && o.Subject() == f.Subject()
		})
	}
	if i < 0 {
		r.Findings = append(r.Findings, f)
		return
	}
	total := r.Findings[i].CostS + f.CostS
	if f.CostS > r.Findings[i].CostS {
		r.Findings[i] = f
	}
	r.Findings[i].CostS = total
}

// dropPrefixes leaves out a missing index that another missing one would make redundant.
func (r *Report) dropPrefixes() {
	all := slices.Clone(r.Findings)
	r.Findings = slices.DeleteFunc(r.Findings, func(f Finding) bool {
		return f.Kind == Missing && slices.ContainsFunc(all, func(o Finding) bool {
			sameTable := o.Database == f.Database && o.Table == f.Table
			return sameTable && len(o.Columns) > len(f.Columns) && hasPrefix(o.Columns, f.Columns)
		})
	})
}

func hasPrefix[T comparable](list, prefix []T) bool {
	return len(list) >= len(prefix) && slices.Equal(list[:len(prefix)], prefix)
}

func age(d time.Duration) string {
	if days := int(d.Hours() / 24); days >= 2 {
		return fmt.Sprintf("%d days", days)
	}
	return diagnose.Age(d.Seconds())
}

// judgeUse calls an index unused only for the time in which every server proves it.
func judgeUse(d Droppable, surveys []Survey) (f Finding, unused bool) {
	f = d.Finding
	var servers []string
	var scans int64
	var quiet time.Duration
	for i, s := range surveys {
		use, counted := s.Usage[d.Database].Indexes[d.OID]
		if !counted {
			return f, false
		}
		servers, scans = append(servers, s.Server), scans+use.Scans
		if use.QuietSince.After(f.UnusedSince) {
			f.UnusedSince = use.QuietSince
		}
		if i == 0 || use.quiet() < quiet {
			quiet = use.quiet()
		}
	}
	if scans > 0 && quiet < dropAfter {
		return f, false
	}
	f.UnusedDays = float64(int(quiet.Hours()/24*10)) / 10
	f.Evidence = fmt.Sprintf("No scan on %s since %s, in %s of counters.", strings.Join(servers, ", "),
		f.UnusedSince.UTC().Format("Jan 2, 2006 15:04 MST"), age(quiet))
	switch alone := surveys[0]; {
	case quiet < dropAfter:
		f.Evidence, f.SQL = f.Evidence+" Keep it until there are 35 days.", nil
	case alone.Unrecorded && alone.Replicated:
		f.Evidence, f.SQL = f.Evidence+" The other servers of this cluster have their own counters: check each before you drop it.", nil
	case alone.Unrecorded && scans == 0:
		f.Evidence += " Postgres does not record when an index was created: keep it if it is newer than 35 days."
	}
	return f, true
}
