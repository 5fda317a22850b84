package node

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/backup"
	"github.com/holdfast-db/holdfast/internal/node/diskusage"
	"github.com/holdfast-db/holdfast/internal/node/instance"
	"github.com/holdfast-db/holdfast/internal/postgres"
)

// Local is what one agent says of itself.
type Local struct {
	Node      cluster.NodeID    `json:"node"`
	Version   string            `json:"version"`
	Since     time.Time         `json:"since"` // this life of the agent
	Known     bool              `json:"known"` // it has read the register
	Register  cluster.Register  `json:"register"`
	Leads     bool              `json:"leads"` // its voter leads the register
	Voter     uint64            `json:"voter"`
	Phase     cluster.Phase     `json:"phase"` // of the primary's way to an open door
	Open      bool              `json:"open"`
	Promise   cluster.Epoch     `json:"promise"`
	Postgres  cluster.Postgres  `json:"postgres"`
	Alarms    map[string]string `json:"alarms"`
	Failovers []Failover        `json:"failovers"`
	Seen      int               `json:"failovers_seen"`      // in this life, with those that are no longer kept
	Lowered   []string          `json:"lowered,omitempty"`   // see Status
	Beginning string            `json:"beginning,omitempty"` // what it does before there is a register to read, in words
	Failed    *Failure          `json:"failed,omitempty"`    // see Member
	Copying   *instance.Copy    `json:"copying,omitempty"`   // likewise

	Disks        []diskusage.Volume `json:"disks,omitempty"`
	Certificates []Certificate      `json:"certificates,omitempty"`

	Settings instance.SettingsStatus `json:"settings,omitzero"`

	Archive backup.Status `json:"archive,omitzero"`
}

// Failure is the last attempt to copy or to rewind a data directory, where that
// failed and none has succeeded since.
type Failure struct {
	At  time.Time `json:"at"`
	Why string    `json:"why"`

	id uint64 // of the effect
}

// Member is one line of a cluster's status.
type Member struct {
	Node       string            `json:"node"`
	Role       Role              `json:"role"` // primary, standby, reader, witness
	State      State             `json:"state"`
	Zone       string            `json:"zone,omitempty"`
	Address    string            `json:"address"`
	Postgres   string            `json:"postgres,omitempty"`
	Answers    bool              `json:"answers"`
	Error      string            `json:"error,omitempty"`
	InS        bool              `json:"in_s"`
	SameZone   bool              `json:"same_zone,omitempty"` // not synchronous, because it shares the primary's zone
	Voter      bool              `json:"voter"`
	Leads      bool              `json:"leads_register"`
	Promotable bool              `json:"promotable"` // as things stand, it may be named without loss
	Timeline   uint32            `json:"timeline,omitempty"`
	LSN        string            `json:"lsn,omitempty"`          // end of WAL on its disk
	Replayed   string            `json:"replayed,omitempty"`     // by a standby
	LagBytes   *int64            `json:"lag_bytes,omitempty"`    // of the primary's WAL, not on its disk
	Unreplayed *int64            `json:"replay_bytes,omitempty"` // of the primary's WAL, not shown to its readers
	Follows    string            `json:"follows,omitempty"`
	Fenced     bool              `json:"fenced,omitempty"`
	Leaving    bool              `json:"leaving,omitempty"`
	Version    string            `json:"version,omitempty"`
	Alarms     map[string]string `json:"alarms,omitempty"`
	Failed     *Failure          `json:"failed,omitempty"`  // its last attempt to make its directory from the primary's
	Copying    *instance.Copy    `json:"copying,omitempty"` // the copy that is under way

	Disks        []diskusage.Volume `json:"disks,omitempty"`
	Certificates []Certificate      `json:"certificates,omitempty"`

	instance.SettingsStatus
}

// Phases are a failover's, in milliseconds since the former primary was last
// heard; what was not seen is absent.
type Phases struct {
	Epoch    uint64    `json:"epoch"`
	From     string    `json:"from"`
	To       string    `json:"to"`
	At       time.Time `json:"at"` // when the epoch was raised
	Detected *float64  `json:"detected_ms,omitempty"`
	Named    *float64  `json:"named_ms,omitempty"`
	Promoted *float64  `json:"promoted_ms,omitempty"`
	Opened   *float64  `json:"opened_ms,omitempty"`
}

// Status is a cluster as one of its nodes sees it.
type Status struct {
	Cluster   string        `json:"cluster"`
	Asked     string        `json:"asked"` // the node that answers
	Known     bool          `json:"known"`
	Epoch     uint64        `json:"epoch"`
	Primary   string        `json:"primary"` // the last one named
	Open      bool          `json:"open"`    // it takes writes
	Phase     cluster.Phase `json:"phase"`   // of the primary, as it says
	Electing  bool          `json:"electing"`
	Timeline  uint32        `json:"timeline"`
	S         []string      `json:"s"` // who may confirm a commit
	K         int           `json:"k"` // how many of them must
	WantK     int           `json:"want_k"`
	Quorum    int           `json:"promotion_quorum"` // how many of S an automatic promotion needs; 0: none is possible
	Mode      string        `json:"mode"`
	CrossZone CrossZone     `json:"cross_zone,omitempty"`
	Paused    bool          `json:"paused"`
	Degraded  *Alone        `json:"degraded,omitempty"`
	Waiting   []string      `json:"waiting"`           // what is being waited for, in words
	Lowered   []string      `json:"lowered,omitempty"` // roles and databases whose synchronous_commit is lowered: their commits may be lost in a failover
	Members   []Member      `json:"members"`
	Removed   []string      `json:"removed,omitempty"` // former members
	Failovers []Phases      `json:"failovers"`

	FailoverReady  bool   `json:"failover_ready"`                  // writes would resume automatically after the loss of the primary
	FailoverReason string `json:"failover_ready_reason,omitempty"` // why not

	Archive  backup.Status `json:"archive,omitzero"`
	Warnings []string      `json:"warnings,omitempty"` // risks in the configuration; the cluster may still be healthy
}

// Alone says since when, and from where on, the primary has been confirming alone.
type Alone struct {
	Since time.Time `json:"since,omitzero"` // zero: from the beginning, no standby has joined yet
	LSN   string    `json:"lsn"`
}

func lsn(l cluster.LSN) string { return postgres.LSN(l).String() }

// local is what this agent says of itself.
func (a *agent) local() Local {
	archive := a.archiveStatus()
	var lowered []string
	var settings instance.SettingsStatus
	var copying *instance.Copy
	if a.inst != nil {
		lowered, copying = a.inst.Lowered(), a.inst.Copying()
		settings = a.inst.SettingsStatus()
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	l := Local{Node: a.self, Version: a.o.Version, Since: a.start, Known: a.view.Known, Register: a.view.Register, Leads: a.view.Leads,
		Phase: a.view.Phase, Open: a.view.Open, Promise: a.view.Promise, Postgres: a.pg, Alarms: a.alarmed(),
		Failovers: slices.Clone(a.journal.all), Seen: a.journal.seen, Lowered: lowered, Beginning: a.beginning, Failed: a.failed, Copying: copying, Archive: archive, Settings: settings}
	l.Disks, l.Certificates = a.disks.Volumes(), a.certs.list()
	if n, ok := a.view.Register.Node(a.self); ok {
		l.Voter = n.Voter
	}
	return l
}

// askWithin bounds what status waits for a member that does not answer.
const askWithin = 700 * time.Millisecond

// status asks every member and puts the answers together.
func (a *agent) status(ctx context.Context) Status {
	ctx, cancel := context.WithTimeout(ctx, askWithin)
	defer cancel()
	roster := a.roster.Current()
	answers := make([]*Local, len(roster.Hosts))
	errs := make([]error, len(roster.Hosts))
	var all sync.WaitGroup
	for i, m := range roster.Hosts {
		all.Go(func() {
			var l Local
			if m.Name == a.self {
				l = a.local()
			} else if errs[i] = a.ask.post(ctx, m.Name, pathStatus, struct{}{}, &l); errs[i] != nil {
				return
			}
			answers[i] = &l
		})
	}
	all.Wait()
	s := assemble(a.c.Cluster, a.c.Node, statusMembers(roster), answers, errs)
	s.FailoverReady, s.FailoverReason = a.readiness.verdict()
	s.Removed = removedNames(roster)
	return s
}

func statusMembers(roster cluster.Membership) []Member {
	var out []Member
	for _, m := range roster.Hosts {
		x := Member{Node: string(m.Name), Zone: m.Zone, Address: m.Address, Postgres: m.Postgres, Role: RoleStandby}
		switch {
		case m.Witness:
			x.Role = RoleWitness
		case m.Reader:
			x.Role = RoleReader
		}
		out = append(out, x)
	}
	return out
}

// assemble is status without asking: the newest register that anybody knows, and
// each member's own word.
func assemble(name, asked string, members []Member, answers []*Local, errs []error) Status {
	s := Status{Cluster: name, Asked: asked, S: []string{}, Waiting: []string{}, Failovers: []Phases{}}
	var r cluster.Register
	for _, l := range answers {
		if l != nil && l.Known && (!s.Known || l.Register.Version > r.Version) {
			r, s.Known = l.Register, true
		}
	}
	s.Epoch, s.Primary, s.Electing, s.Timeline = uint64(r.Epoch), string(r.Primary.Node), s.Known && r.Electing(), uint32(r.Timeline)
	s.K, s.WantK, s.Paused, s.Mode = r.K, r.WantK, r.Paused, "preferred"
	if r.Mode == cluster.Required {
		s.Mode = "required"
	}
	s.Quorum, _ = r.Quorum()
	for _, m := range r.S {
		s.S = append(s.S, string(m.Node))
	}
	if s.Known && len(r.S) == 0 {
		s.Degraded = &Alone{LSN: lsn(r.Degraded.LSN)}
		if r.Degraded.Wall != 0 {
			s.Degraded.Since = time.Unix(0, int64(r.Degraded.Wall)).UTC()
		}
	}
	var end cluster.LSN
	for _, l := range answers {
		if l != nil && l.Node == r.Primary.Node {
			s.Lowered = l.Lowered
			end, s.Phase, s.Open = l.Postgres.End, l.Phase, l.Open && l.Register.Epoch == r.Epoch
		}
	}
	for i := range members {
		describeMember(&members[i], answers[i], errs[i], r, end)
	}
	s.Members = members
	s.describeZones(r)
	s.waiting(answers)
	s.describeArchive(answers)
	s.Failovers = phases(answers)
	return s
}

func describeMember(m *Member, l *Local, err error, r cluster.Register, end cluster.LSN) {
	n, in := r.Node(cluster.NodeID(m.Node))
	m.Voter, m.Fenced = in && n.Voter != 0, n.Fenced
	_, listed := r.Membership.Host(cluster.NodeID(m.Node))
	m.Leaving = n.Leaving || listed && !in
	if m.Node == string(r.Primary.Node) {
		m.Role = RolePrimary
	}
	if l == nil {
		m.State, m.Error = StateUnreachable, shortError(err)
		m.InS = slices.ContainsFunc(r.S, func(x cluster.Member) bool { return string(x.Node) == m.Node })
		return
	}
	m.Answers, m.Leads, m.Version, m.Alarms = true, l.Leads, l.Version, l.Alarms
	m.Failed, m.Copying, m.SettingsStatus = l.Failed, l.Copying, l.Settings
	m.Disks, m.Certificates = l.Disks, l.Certificates
	p := l.Postgres
	m.InS = r.InS(cluster.Member{Node: cluster.NodeID(m.Node), Incarnation: p.Incarnation}) && p.Exists
	m.State = stateOf(m, l)
	if m.Role == RoleWitness || !p.Exists {
		return
	}
	if len(p.History) > 0 {
		m.Timeline = uint32(p.History[len(p.History)-1].Timeline)
	}
	m.LSN, m.Follows = lsn(p.End), string(p.Upstream)
	if m.Role != RolePrimary {
		m.Replayed = lsn(p.Replayed)
		if end != 0 {
			lag := max(int64(end)-int64(p.End), 0)
			unreplayed := max(int64(end)-int64(p.Replayed), 0)
			m.LagBytes, m.Unreplayed = &lag, &unreplayed
		}
	}
	m.Promotable = m.InS && m.Role != RolePrimary && p.Replayable >= p.End && !n.NoFailover && !n.Fenced && !n.Leaving && len(r.S) > 0 && p.Problem == ""
}

func stateOf(m *Member, l *Local) State {
	p := l.Postgres
	switch {
	case m.Role == RoleWitness:
		return StateVoting
	case l.Copying != nil:
		return StateCloning
	case m.Fenced && p.Running:
		return StateFencing
	case m.Fenced:
		return StateFenced
	case m.Role == RolePrimary && l.Open:
		return StateOpen
	case m.Role == RolePrimary && l.Phase != cluster.PhaseOff:
		return State(l.Phase)
	case !p.Exists:
		return StateNoData
	case !p.Running:
		return StateStopped
	case p.Primary:
		return StateDeposed
	case p.Upstream != "":
		return StateStreaming
	}
	return StateNotStreaming
}

func shortError(err error) string {
	if err == nil {
		return ""
	}
	if errors.Is(err, context.DeadlineExceeded) {
		return "timed out"
	}
	for {
		inner := errors.Unwrap(err)
		if inner == nil {
			return err.Error()
		}
		err = inner
	}
}

// phaseWords explain why a primary is not accepting writes yet.
var phaseWords = map[cluster.Phase]string{
	cluster.PhaseOff:         "Postgres is down or the cluster state has not been read",
	cluster.PhaseSettling:    "resolving a pending cluster state update",
	cluster.PhaseSettingSync: "setting synchronous_standby_names",
	cluster.PhaseStarting:    "Postgres is starting",
	cluster.PhaseFirstCommit: "writing its first commit",
	cluster.PhaseConfirming:  "waiting for standbys to flush its first commit",
}

// waiting says what is to happen to a member before it is as it should be.
func (m Member) waiting(s *Status) string {
	switch {
	case m.Leaving:
		return "is leaving the cluster"
	case m.Fenced:
		return fmt.Sprintf("is fenced: run `holdfast unfence %s` to start it", m.Node)
	case !m.Answers && m.Node != s.Primary:
		if m.InS {
			return "is unreachable; it stays synchronous while its Postgres acknowledges commits"
		}
		return "is unreachable"
	case m.Role != RoleStandby && m.Role != RoleReader || !m.Answers || m.InS && m.Follows != "":
		return ""
	case m.State == StateStreaming && m.Role == RoleStandby && !m.InS && !m.SameZone:
		return "is catching up and will then become synchronous"
	case m.State == StateStreaming:
		return ""
	case m.Copying != nil:
		return "is cloning from " + howFar(*m.Copying)
	case m.LSN == "":
		return "has no data directory yet and will clone the primary" + m.lastFailure()
	case s.Electing:
		return ""
	}
	if m.State == StateNotStreaming {
		return "is running but not streaming"
	}
	return "is not streaming: " + m.State.Label() + m.lastFailure()
}

func howFar(c instance.Copy) string {
	if c.Archive {
		c.From = "the archive"
	}
	if c.Total == 0 {
		return string(c.From)
	}
	return fmt.Sprintf("%s: %.0f %% of %.1f GB", c.From, 100*float64(c.Done)/float64(c.Total), float64(c.Total)/1e9)
}

func (m Member) lastFailure() string {
	if m.Failed == nil {
		return ""
	}
	return fmt.Sprintf("; the last rewind or clone failed at %s: %s", m.Failed.At.UTC().Format(time.TimeOnly+" MST"), m.Failed.Why)
}

// Majority says whether enough members answer for the register to be read and written.
func (s *Status) Majority() bool {
	n := 0
	for _, m := range s.Members {
		if m.Answers {
			n++
		}
	}
	return n > len(s.Members)/2
}

// beginning says why nobody has read the register.
func (s *Status) beginning(answers []*Local) {
	for _, l := range answers {
		if l != nil && l.Beginning != "" && !slices.Contains(s.Waiting, l.Beginning) {
			s.Waiting = append(s.Waiting, l.Beginning)
		}
	}
	switch {
	case len(s.Waiting) > 0:
	case s.Majority():
		s.Waiting = append(s.Waiting, "Raft is electing a leader; this takes a few seconds")
	default:
		s.Waiting = append(s.Waiting, "the cluster state is unavailable: a majority of the members is unreachable")
	}
}

// waiting says in words what the cluster waits for.
func (s *Status) waiting(answers []*Local) {
	say := func(format string, a ...any) { s.Waiting = append(s.Waiting, fmt.Sprintf(format, a...)) }
	switch {
	case !s.Known:
		s.beginning(answers)
		return
	case s.Stopped() && s.Majority():
		say("Postgres is fenced on every member: run `holdfast cluster start`")
		return
	case s.Electing:
		say("epoch %d has no primary yet: %d of (%s) must report their WAL position", s.Epoch, s.Quorum, strings.Join(s.S, ", "))
	case !s.Open && s.Phase != "":
		say("primary %s is not ready: %s", s.Primary, phaseWords[s.Phase])
	case !s.Open:
		say("primary %s is unreachable", s.Primary)
	}
	if !s.Majority() {
		say("%s cannot reach a majority of the members; if it is partitioned, the others may still be serving: check status there", s.Asked)
	}
	if s.Paused {
		say("automatic failover and degrading are paused until `holdfast resume`")
	}
	for _, m := range s.Members {
		if t := m.waiting(s); t != "" {
			say("%s %s", m.Node, t)
		}
	}
	if s.Degraded != nil {
		say("%s has no synchronous standby: no automatic failover until one catches up", s.Primary)
	}
	for _, l := range answers {
		if l == nil {
			continue
		}
		for _, k := range []cluster.AlarmKind{cluster.AlarmStalled, cluster.AlarmNoPromotion, cluster.AlarmCannotLead} {
			if t, on := l.Alarms[k.String()]; on {
				say("%s: %s", l.Node, t)
			}
		}
	}
}

// phases puts the nodes' records together, newest first.
func phases(answers []*Local) []Phases {
	merged := map[cluster.Epoch]Failover{}
	for _, l := range answers {
		if l == nil {
			continue
		}
		for _, f := range l.Failovers {
			m := merged[f.Epoch]
			m.Epoch = f.Epoch
			if f.From != "" {
				m.From = f.From
			}
			if f.To != "" {
				m.To = f.To
			}
			m.Silent = later(m.Silent, f.Silent)
			m.Began, m.Named = earlier(m.Began, f.Began), earlier(m.Named, f.Named)
			if f.To == l.Node {
				m.Promoted, m.Opened = f.Promoted, f.Opened
			}
			merged[f.Epoch] = m
		}
	}
	out := []Phases{}
	for _, f := range merged {
		if f.Began.IsZero() {
			continue // nobody who answers was there
		}
		since := f.Silent
		if since.IsZero() || since.After(f.Began) {
			since = f.Began
		}
		ms := func(t time.Time) *float64 {
			if t.IsZero() || t.Before(since) {
				return nil
			}
			v := float64(t.Sub(since)) / float64(time.Millisecond)
			return &v
		}
		out = append(out, Phases{Epoch: uint64(f.Epoch), From: string(f.From), To: string(f.To), At: f.Began,
			Detected: ms(f.Began), Named: ms(f.Named), Promoted: ms(f.Promoted), Opened: ms(f.Opened)})
	}
	slices.SortFunc(out, func(x, y Phases) int { return int(y.Epoch) - int(x.Epoch) })
	return out[:min(len(out), 10)]
}

func earlier(a, b time.Time) time.Time {
	if a.IsZero() || !b.IsZero() && b.Before(a) {
		return b
	}
	return a
}

func later(a, b time.Time) time.Time {
	if b.After(a) {
		return b
	}
	return a
}
