package replica

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/holdfast-db/holdfast/internal/infra/bucket"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

const (
	hostsDir = controlDir + "hosts/"

	// reportWait is the longest period of reports for which Status waits for the next one.
	reportWait = 5 * time.Second
	// reportDelay is the longest time that a standby needs to notice that it could not take over.
	reportDelay = 1500 * time.Millisecond
	// reportExpiry is the silence after which a host is forgotten, unless its absence is an alarm.
	reportExpiry = time.Hour
)

// The roles in a report.
const (
	RoleStarting = "starting"
	RolePrimary  = "primary"
	RoleStandby  = "standby"
	RoleStopped  = "stopped"

	roleUnknown = "unknown" // of a silent host in a status
)

// Report is what a host says about itself. A primary writes it once, and then only heartbeats.
type Report struct {
	Version   int       `json:"version"`
	ID        string    `json:"id"` // never repeats
	Time      time.Time `json:"time"`
	Period    float64   `json:"period_seconds"`
	Host      string    `json:"host"`
	Node      string    `json:"node"`
	Role      string    `json:"role"`
	Automatic bool      `json:"automatic"`
	Position
	Lag     float64 `json:"lag_seconds"`
	Blocker string  `json:"blocker,omitempty"` // why it could not take over

	Link     int    `json:"link,omitempty"`     // its LinkVersion; 1.1 leaves it out
	Key      string `json:"key,omitempty"`      // the SHA-256 of its public key on the link
	Async    bool   `json:"async,omitempty"`    // it takes over even if that loses commits
	Spare    bool   `json:"spare,omitempty"`    // only the primary's choice of another standby keeps it from taking over
	Newcomer bool   `json:"newcomer,omitempty"` // it started with an empty disk, and has never seen a primary run
}

// ValidNode reports whether a node's name, which another host has sent, can be a part of a key.
func ValidNode(node string) bool { return validNode.MatchString(node) }

var validNode = regexp.MustCompile(`^\w{1,64}$`)

// Timeout is the silence after which the host counts as down.
func (r Report) Timeout() time.Duration { return max(HeartbeatTimeout, 3*Seconds(r.Period)) }

func hostKey(node string) string { return hostsDir + node + ".json" }

// AwaitReport returns when the next report of a node may be written.
func (r *Replica) AwaitReport(ctx context.Context, node string) error {
	return r.awaitSpacing(ctx, hostKey(node))
}

// WriteReport stores a report with the current time and a new ID, in one request.
func (r *Replica) WriteReport(ctx context.Context, report Report) error {
	report.Version, report.Time, report.ID = formatVersion, time.Now().UTC(), rand.Text()
	data, err := json.Marshal(report)
	if err != nil {
		return err
	}
	key := hostKey(report.Node)
	var index sync.WaitGroup
	defer index.Wait()
	index.Go(func() { r.addToIndex(ctx, key) })
	defer func() { r.noteWrite(key, time.Now()) }()
	return r.once.Put(ctx, key, bytes.NewReader(append(data, '\n')))
}

// Nodes lists the nodes that have a report.
func (r *Replica) Nodes(ctx context.Context) ([]string, error) { return r.nodesIn(ctx, hostsDir) }

// Reports reads the reports of nodes, and leaves out those that are gone or unreadable.
func (r *Replica) Reports(ctx context.Context, nodes []string) ([]Report, error) {
	reports, errs := make([]Report, len(nodes)), make([]error, len(nodes))
	var reads sync.WaitGroup
	for i, node := range nodes {
		reads.Go(func() {
			report, err := readRecord[Report](ctx, r, hostKey(node))
			if err == nil && report.Node == node {
				reports[i] = report
			} else if !errors.Is(err, bucket.ErrNotFound) && !errors.Is(err, ErrDamaged) && !errors.Is(err, ErrFormat) {
				errs[i] = err
			}
		})
	}
	reads.Wait()
	return slices.DeleteFunc(reports, func(r Report) bool { return r.Node == "" }), cmp.Or(errs...)
}

// PruneReports forgets the hosts that have long been silent. Unless all is set, the latest
// one that could have taken over stays, because the alarm rests on it.
func (r *Replica) PruneReports(ctx context.Context, primary string, all bool) error {
	nodes, err := r.Nodes(ctx)
	if err != nil {
		return err
	}
	reports, err := r.Reports(ctx, slices.DeleteFunc(nodes, func(node string) bool { return node == primary }))
	slices.SortFunc(reports, func(a, b Report) int { return b.Time.Compare(a.Time) })
	for _, report := range reports {
		if report.Automatic && !all {
			all = true
		} else if err == nil && time.Since(report.Time) > reportExpiry {
			err = r.ForgetHost(ctx, report.Node)
		}
	}
	return err
}

// ForgetHost deletes a host's report. A standby that still runs writes the next one.
func (r *Replica) ForgetHost(ctx context.Context, node string) error {
	return r.Delete(ctx, hostKey(node), indexKey(hostKey(node)))
}

// Sighting is a report, and whether it was recently seen to change.
type Sighting struct {
	Report
	Fresh bool
}

// Host is a row of the status.
type Host struct {
	Host     string    `json:"host"`
	Node     string    `json:"node"`
	Role     string    `json:"role"` // "unknown" if the host is silent
	Reported time.Time `json:"reported_at"`
	Position
	Lag      float64 `json:"lag_seconds"`
	Ready    bool    `json:"failover_ready"` // it would take over by itself
	Reason   string  `json:"reason,omitempty"`
	Promises bool    `json:"promises"` // it keeps the primary running in a bucket outage

	Synchronous bool `json:"synchronous"` // commits wait for it
	Spare       bool `json:"spare"`       // it replaces the synchronous standby if that fails
}

// Readiness says whether writes would resume by themselves after the loss of the primary.
type Readiness struct {
	Ready  bool
	Reason string
	Lossy  bool // that standby runs with --async, and may lack commits
	Alarm  bool // there should be a standby: another host has run `holdfast sqlite run`
	Hosts  []Host
}

// Assess is pure. beat is the last heartbeat of e, and others are the reports of all other hosts.
func Assess(e *Epoch, beat Heartbeat, others []Sighting) (r Readiness) {
	var reasons []string
	for _, s := range others {
		h := Host{Host: s.Host, Node: s.Node, Role: s.Role, Reported: s.Time, Position: s.Position, Lag: s.Lag, Reason: s.blocker(e, beat)}
		if !s.Fresh && s.Role != RoleStopped || s.Role == RolePrimary {
			h.Role = roleUnknown
		}
		named := beat.named()
		h.Promises = s.Fresh && named.Node == s.Node
		h.Synchronous, h.Spare, h.Ready = named.Current && named.Node == s.Node, s.Fresh && s.Spare, h.Reason == ""
		r.Lossy = r.Lossy || h.Ready && !h.Synchronous
		r.Hosts, r.Ready, r.Alarm = append(r.Hosts, h), r.Ready || h.Ready, r.Alarm || s.Automatic && beat.Automatic
		reasons = append(reasons, s.Host+": "+h.Reason)
	}
	switch {
	case beat.State != Running:
		r.Reason = "no primary is running"
	case beat.Lease() == 0:
		r.Reason = "the primary has no lease, so a standby takes over only after `holdfast sqlite promote`"
	case len(others) == 0:
		r.Reason = "no standby has reported: start `holdfast sqlite run` on another host"
	case !r.Ready && beat.Link != nil && beat.Link.Unprotected != "" && !slices.ContainsFunc(others, func(s Sighting) bool { return s.Async }):
		r.Reason = "the primary's commits wait for no standby: " + beat.Link.Unprotected
	case !r.Ready:
		r.Reason = "no standby can take over (" + strings.Join(reasons, "; ") + ")"
	}
	r.Ready = r.Reason == ""
	r.Alarm = r.Alarm && !r.Ready && beat.State == Running
	return r
}

func (s Sighting) blocker(e *Epoch, beat Heartbeat) string {
	switch {
	case s.Role == RoleStopped:
		return "stopped at " + s.Time.UTC().Format(time.RFC3339)
	case s.Role == RolePrimary:
		return fmt.Sprintf("no report since it was the primary of epoch %d", s.Epoch)
	case !s.Fresh:
		return "no report since " + s.Time.UTC().Format(time.RFC3339)
	case !s.Automatic:
		return "it runs `follow`, and takes over only after `promote`"
	case s.Link < LinkVersion:
		return "it runs holdfast 1.1 or earlier: upgrade it"
	case s.Blocker != "":
		return s.Blocker
	case s.Role != RoleStandby || s.Epoch != e.Number:
		return fmt.Sprintf("it has not restored epoch %d yet", e.Number)
	case beat.Link.IsOutdated():
		return ErrOldPrimary.Error()
	case beat.named().Current && beat.named().Node == s.Node:
		return ""
	case !s.Async, beat.named().Node != "" && beat.named().Node != s.Node:
		return "commits do not wait for it yet"
	case beat.Alone():
		return "the primary was a lone host, and has yet to take its lease"
	}
	return ""
}

// named returns the standby to which the primary streams.
func (h Heartbeat) named() Standby {
	if h.Link == nil {
		return Standby{}
	}
	return h.Link.Standby
}

// HasOtherHosts reports whether a host besides the given nodes has run beside a primary, or as one.
// Its position says nothing about that, because a host between two roles reports none.
func (r *Replica) HasOtherHosts(ctx context.Context, besides ...string) (bool, error) {
	nodes, err := r.Nodes(ctx)
	if err != nil {
		return false, err
	}
	reports, err := r.Reports(ctx, slices.DeleteFunc(nodes, func(node string) bool { return slices.Contains(besides, node) }))
	return slices.ContainsFunc(reports, func(r Report) bool { return !r.Newcomer }), err
}

// sightHosts reads the reports of all hosts but the primary. An old report says
// nothing about a host that has just died, so it waits for the next ones, except from the node vouched.
func (r *Replica) sightHosts(ctx context.Context, primary, vouched string) ([]Sighting, error) {
	nodes, err := r.Nodes(ctx)
	if err != nil {
		return nil, err
	}
	reports, err := r.Reports(ctx, slices.DeleteFunc(nodes, func(node string) bool { return node == primary }))
	sightings, errs := make([]Sighting, len(reports)), make([]error, len(reports))
	var waits sync.WaitGroup
	for i, report := range reports {
		if report.Node == vouched {
			sightings[i] = Sighting{report, true}
			continue
		}
		waits.Go(func() { sightings[i], errs[i] = r.awaitReport(ctx, report) })
	}
	waits.Wait()
	slices.SortStableFunc(sightings, func(a, b Sighting) int { return strings.Compare(a.Host, b.Host) })
	return sightings, cmp.Or(err, cmp.Or(errs...))
}

// awaitReport returns a report that covers what had happened on its host before this call.
func (r *Replica) awaitReport(ctx context.Context, old Report) (Sighting, error) {
	age := time.Since(old.Time)
	switch {
	case old.Role == RoleStopped, old.Role == RolePrimary, age > time.Minute+old.Timeout(): // a minute for the clocks
		return Sighting{old, false}, nil
	case !old.Automatic || Seconds(old.Period) > reportWait:
		return Sighting{old, age.Abs() < old.Timeout()}, nil
	}
	began := time.Now()
	for changed := began; time.Since(changed) < 2*Seconds(old.Period) && wait.Sleep(ctx, 100*time.Millisecond); {
		next, err := r.Reports(ctx, []string{old.Node})
		if err != nil {
			return Sighting{}, err
		}
		if len(next) == 0 || next[0].ID == old.ID {
			continue
		}
		old, changed = next[0], time.Now()
		if old.Role != RoleStandby || old.Blocker != "" || changed.Sub(began) > reportDelay {
			return Sighting{old, true}, nil
		}
	}
	return Sighting{old, false}, ctx.Err()
}

// KeptDir holds the files of former primaries for which their hosts had no room.
const KeptDir = controlDir + "kept/"

// Keep stores a file of any size under KeptDir, and passes what it reads back to verify.
func (r *Replica) Keep(ctx context.Context, name string, body io.Reader, verify func(io.Reader) error) error {
	if err := r.plain.Put(ctx, KeptDir+name, body); err != nil {
		return err
	}
	stored, err := r.plain.Get(ctx, KeptDir+name)
	if err != nil {
		return err
	}
	defer func() { _ = stored.Close() }()
	return verify(stored)
}
