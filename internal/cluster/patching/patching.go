// Package patching decides how a cluster installs a minor release of PostgreSQL. It does no I/O and
// reads no clock.
//
// There is no coordinator. Each agent publishes a Report, passes the reports of all members to
// Decide, and acts only if the step is its own. See "Minor releases" in internal/node/DESIGN.md.
package patching

import (
	"cmp"
	"slices"
	"strings"
	"time"
)

// Report is what a member says of its PostgreSQL packages. Its JSON is exchanged between agents.
type Report struct {
	Installed string `json:"installed"` // the version of the server's package
	// Offered is the version that apt would install. It equals Installed if there is no newer one.
	Offered      string    `json:"offered"`
	OfferedSince time.Time `json:"offered_since,omitzero"`
	Incomplete   bool      `json:"incomplete,omitempty"` // dpkg has not finished with the server or the client
	Replaced     bool      `json:"replaced,omitempty"`   // the running server is not the installed program

	Begun    bool   `json:"begun,omitempty"`     // its turn has begun, and it has not passed Verify since
	Working  bool   `json:"working,omitempty"`   // it carries out a step, or is about to
	Deferred string `json:"deferred,omitempty"`  // why it has put its step off, to try again
	Failed   string `json:"failed,omitempty"`    // the fault that has ended its turn; implies Begun
	FailedIn string `json:"failed_in,omitempty"` // the Window.Opening of that fault

	HasJob bool `json:"has_job,omitempty"` // in the window, a client runs a job that a switchover would end

	Unable       string `json:"unable,omitempty"`        // why it cannot install packages, as a predicate
	Operation    string `json:"operation,omitempty"`     // other work that only this member knows of
	RefreshError string `json:"refresh_error,omitempty"` // why apt's lists have been out of date for a day
}

func (r Report) needsPackages() bool { return r.Installed != r.Offered || r.Incomplete }

// Outdated reports whether the member does not run the version that its apt offers.
func (r Report) Outdated() bool { return r.needsPackages() || r.Replaced }

// Role orders the members: lower ones go first.
type Role int

// The roles.
const (
	Reader Role = iota
	Standby
	Primary
)

// Member is a member that has a Postgres, and whose agent answers.
type Member struct {
	Name   string
	Role   Role
	Serves bool    // it streams, or accepts writes
	Report *Report // nil from an agent of 1.1, and from one whose server is no Debian package
}

// Facts are what Decide knows. Each text is a clause, and empty if it does not apply.
type Facts struct {
	Now     time.Time
	Window  string // the value of Setting
	Members []Member

	SparesHost bool // commits go on, and reach as many disks, while a standby restarts
	Paused     bool
	Operation  string // other work that is under way
	Unhealthy  string
	Consent    string // what a switchover would lose
}

// Action is one step of a member's turn.
type Action string

// The actions, in the order of a turn. Only the primary's begins with SwitchOver.
const (
	SwitchOver Action = "switch-over"
	Install    Action = "install"
	Restart    Action = "restart"
	Verify     Action = "verify" // load the library of every extension
)

// Step is an action of one member. The zero value is none.
type Step struct {
	Member string `json:"member"`
	Action Action `json:"action"`
}

// Decision says what happens next. Without Pending, nothing is to be done.
type Decision struct {
	Window  string   `json:"window"`            // as people read it
	Version string   `json:"version,omitempty"` // that the first of Pending is offered
	Pending []string `json:"pending,omitempty"` // in the order of their turns
	Next    Step     `json:"next,omitzero"`
	// Obstacle says why the cluster only tells. Without one, a Decision without Next waits for the window or for a step.
	Obstacle string `json:"obstacle,omitempty"`
	// Due is when a whole window has passed since a member first saw Version.
	Due time.Time `json:"due,omitzero"`

	SparesHost bool `json:"spares_host"` // without that, the cluster only ever tells
	// NeedsSwitchover means that the primary is pending. A turn must then not begin if a switchover would need consent.
	NeedsSwitchover bool `json:"needs_switchover,omitempty"`
}

// Decide returns the next step. Agents with the same facts get the same one.
func Decide(f Facts) Decision {
	window, invalid := ParseWindow(f.Window) // an invalid one is off
	d, opening := Decision{Window: window.String(), SparesHost: f.SparesHost}, window.Opening(f.Now)
	pending := inOrder(f.Members)
	if len(pending) == 0 {
		return d
	}
	first := pending[0]
	for _, m := range pending {
		d.Pending = append(d.Pending, m.Name)
		d.NeedsSwitchover = d.NeedsSwitchover || m.Role == Primary && m.Report.Outdated()
	}
	d.Version = first.Report.Offered
	if since := firstOffered(f.Members, d.Version); !since.IsZero() {
		d.Due = window.Deadline(since)
	}
	switch step := (Step{first.Name, first.nextAction()}); {
	case anotherWorks(f.Members, first.Name):
	case step.Action == Verify: // it changes nothing, so it needs neither the window nor a healthy cluster
		d.Obstacle = first.failure()
		if first.Serves {
			d.Next = step
		}
	case invalid != nil:
		d.Obstacle = Setting + " is invalid: " + invalid.Error()
	case window.Off():
		d.Obstacle = Setting + " is off"
	default:
		if first.needsRepair() {
			f.Unhealthy = ""
		}
		mayAct := opening != "" || first.mayFinishLate()
		d.Obstacle = cmp.Or(first.stop(opening), f.lastingObstacle(d.NeedsSwitchover))
		if mayAct || f.Now.After(d.Due) { // until then, a backup or lists of different ages are nothing to tell of
			d.Obstacle = cmp.Or(d.Obstacle, f.passingObstacle(d.Version))
		}
		if mayAct && d.Obstacle == "" {
			d.Next = step
		}
	}
	return d
}

// inOrder returns the members that have a turn to take or to finish. One that has failed comes
// first, so that no other goes on. Then come those that have begun, and the primary is last.
func inOrder(members []Member) []Member {
	pending := slices.DeleteFunc(slices.Clone(members), func(m Member) bool {
		return m.Report == nil || !m.Report.Outdated() && !m.Report.Begun
	})
	urgency := func(m Member) int {
		switch {
		case m.Report.Failed != "":
			return 0
		case m.Report.Begun && m.nextAction() != SwitchOver:
			return 1
		}
		return 2
	}
	slices.SortFunc(pending, func(a, b Member) int {
		return cmp.Or(cmp.Compare(urgency(a), urgency(b)), cmp.Compare(a.Role, b.Role), strings.Compare(a.Name, b.Name))
	})
	return pending
}

// nextAction never replaces the programs of a primary, whose new sessions would load libraries of another release.
func (m Member) nextAction() Action {
	switch {
	case !m.Report.Outdated():
		return Verify
	case m.Role == Primary:
		return SwitchOver
	case m.Report.needsPackages():
		return Install
	}
	return Restart
}

// mayFinishLate reports whether the member is half-way, which is worse than a step outside the window.
func (m Member) mayFinishLate() bool {
	halfWay := m.Report.Incomplete || m.nextAction() == Restart
	return m.Report.Begun && m.Report.Failed == "" && m.Role != Primary && halfWay
}

// needsRepair reports whether an interrupted installation may be why the member is down. Finishing it takes no other down.
func (m Member) needsRepair() bool {
	return m.Report.Begun && m.Report.Incomplete && !m.Serves && m.Role != Primary
}

func (m Member) failure() string {
	if m.Report.Failed == "" {
		return ""
	}
	return "it has failed on " + m.Name
}

// stop returns the failure, unless a later window lets the same standby try again.
func (m Member) stop(opening string) string {
	if opening != "" && opening != m.Report.FailedIn && m.Role != Primary {
		return ""
	}
	return m.failure()
}

func anotherWorks(members []Member, except string) bool {
	return slices.ContainsFunc(members, func(m Member) bool { return m.Name != except && m.Report != nil && m.Report.Working })
}

// firstOffered also counts the members that have the version, so that it stays the same during a rollout.
func firstOffered(members []Member, version string) (since time.Time) {
	for _, m := range members {
		if m.Report == nil || m.Report.Offered != version || m.Report.OfferedSince.IsZero() {
			continue
		}
		if since.IsZero() || m.Report.OfferedSince.Before(since) {
			since = m.Report.OfferedSince
		}
	}
	return since
}

// lastingObstacle returns a reason to change no member that only a person can remove.
func (f Facts) lastingObstacle(needsSwitchover bool) string {
	if !f.SparesHost {
		return "it cannot spare a host"
	}
	for _, m := range f.Members {
		if m.Report == nil {
			return m.Name + " runs an older holdfast, or has not reported a Debian package of PostgreSQL"
		}
		if m.Report.Unable != "" && m.Report.Outdated() {
			return m.Name + " " + m.Report.Unable
		}
	}
	switch {
	case needsSwitchover && f.Consent != "":
		return f.Consent
	case f.Paused:
		return "failover is paused"
	}
	return ""
}

// passingObstacle returns a reason to change no member that may end by itself.
func (f Facts) passingObstacle(version string) string {
	var operation, differs string
	for _, m := range f.Members {
		if m.Report == nil {
			continue
		}
		operation = cmp.Or(operation, m.Report.Operation)
		if m.Report.Offered != version {
			differs = cmp.Or(differs, "apt offers "+m.Report.Offered+" on "+m.Name)
		}
	}
	return cmp.Or(operation, f.Operation, f.Unhealthy, differs)
}
