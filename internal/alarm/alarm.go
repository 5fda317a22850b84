// Package alarm defines each alarm once, for Postgres clusters and for SQLite. Status, metrics,
// notifications and failover readiness read these definitions, and `make docs` writes the alert
// rules and the manual's tables from them. The package does no I/O, so the decision core uses it too.
package alarm

import (
	"cmp"
	"maps"
	"slices"
	"time"
)

// Kind names an alarm. Users alert on it, so a released name never changes.
type Kind string

// Severity says how soon somebody must act.
type Severity string

// The severities.
const (
	Info     Severity = "info"
	Warning  Severity = "warning"
	Critical Severity = "critical" // writes fail, or data is lost or about to be
)

// Rank is higher for a worse severity.
func (s Severity) Rank() int { return slices.Index([]Severity{Info, Warning, Critical}, s) }

// Verdicts is a set of the things that people rely on.
type Verdicts uint8

// The verdicts. Their values are stored.
const (
	Writes   Verdicts = 1 << iota // a commit succeeds
	Failover                      // writes resume by themselves after the loss of the primary
	Restore                       // the latest commits can be restored
	Copies                        // each commit is on more than one disk
)

// UsualDelay is the time in which most of a fault's causes and symptoms show, and in which the
// states that a restart passes through are over.
const UsualDelay = 15 * time.Second

// Definition is all that is known about one kind.
type Definition struct {
	Kind     Kind
	Severity Severity

	Cause   string // when it is raised, in Markdown, for the manual
	Meaning string // for the data. It never says where the commits are, because that is computed.
	Action  string // the next step. The manual links any docs/ path in it.
	More    string // in Markdown; follows Action in the manual
	Caveat  string // why its end may not be one
	Discard string // a further step that gives up the member's disk; offered only if that loses nothing
	Single  Advice // replaces what counts on other members, where one node holds the data

	// Delay is how long it must last before a notification. The default is UsualDelay, or none with
	// AtOnce or AboutData.
	Delay  time.Duration
	AtOnce bool
	Memory time.Duration // spells that are at most this far apart add up to Delay, even if each has ended

	// Blocks is its effect on readiness. Writes and Restore count on the primary, and Failover on a
	// synchronous standby.
	Blocks Verdicts
	// Unroutes makes health checks and proxies turn clients away from a primary that has it. They keep one
	// with another alarm that blocks writes, because its open sessions and reads still work.
	Unroutes bool
	// HindersOnStandby means that it explains failover-not-ready only on a standby.
	HindersOnStandby bool

	// CausedBy has the kinds that explain it. Unless one of the two is Global, they must be on the same host.
	CausedBy []Kind
	Global   bool // it concerns the cluster or the database, whichever host raises it
	// EachHost makes the same fault on another host news. Otherwise one host's fault explains the
	// other's, because members share their load and their settings. AboutData implies it.
	EachHost bool

	AboutData    bool // Meaning says that data is or may be missing, so no reassurance is added
	NeedsStandby bool // a cluster without standbys always has it
	Acknowledged bool // it stays up until `holdfast acknowledge` ends it
	Core         bool // the decision core raises it, so the simulator must reach it

	OwnAlert  bool          // alerts.yml has a rule of its own for it
	PageAfter time.Duration // for sqlite-alerts.yml, if it may last for longer than the others
}

// Advice replaces parts of a Definition. An empty field keeps the usual value.
type Advice struct {
	Severity        Severity
	Meaning, Action string
}

// Group is one table of the manual.
type Group struct {
	Kinds []Kind // in the order of their definitions
}

var definitions = map[Kind]Definition{}

func (g *Group) define(kind Kind, severity Severity, d Definition) Kind {
	if _, twice := definitions[kind]; twice {
		panic("alarm " + kind + " is defined twice")
	}
	d.Kind, d.Severity = kind, severity
	d.EachHost = d.EachHost || d.AboutData
	if !d.AtOnce && !d.AboutData {
		d.Delay = cmp.Or(d.Delay, UsualDelay)
	}
	definitions[kind] = d
	g.Kinds = append(g.Kinds, kind)
	return kind
}

// Definition describes k. A kind of a later release gets a general description.
func (k Kind) Definition() Definition {
	if d, known := definitions[k]; known {
		return d
	}
	return Definition{Kind: k, Severity: Warning, Delay: UsualDelay, EachHost: true,
		Meaning: "This version of holdfast does not know the alarm.", Action: "Run `holdfast status` on that member."}
}

// OfMembers returns the kinds that a cluster's members raise, and that pass the test if there is one.
func OfMembers(test func(Definition) bool) []Kind {
	all := slices.Concat(Replication.Kinds, Host.Kinds, Backups.Kinds, Slots.Kinds)
	return slices.DeleteFunc(all, func(k Kind) bool { return test != nil && !test(k.Definition()) })
}

// Names returns kinds as sorted strings.
func Names(kinds []Kind) (names []string) {
	for _, k := range slices.Sorted(slices.Values(kinds)) {
		names = append(names, string(k))
	}
	return names
}

// Active has the texts of a member's alarms.
type Active map[Kind]string

// Blocking returns the text of the most severe alarm that blocks a verdict, or "".
func (a Active) Blocking(v Verdicts) string {
	return a.First(func(d Definition) bool { return d.Blocks&v != 0 })
}

// Unready returns the text of an alarm that a standby would bring along as the primary, or "".
func (a Active) Unready() string {
	return a.First(func(d Definition) bool { return d.Blocks&Failover != 0 && !d.Global })
}

// First returns the text of the most severe alarm whose definition passes the test, or "".
func (a Active) First(test func(Definition) bool) (text string) {
	for _, kind := range slices.Sorted(maps.Keys(a)) {
		switch d := kind.Definition(); {
		case !test(d):
		case d.Severity == Critical:
			return a[kind]
		case text == "":
			text = a[kind]
		}
	}
	return text
}
