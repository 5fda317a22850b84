package alerts

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/holdfast-db/holdfast/internal/alarm"
	"github.com/holdfast-db/holdfast/internal/infra/notify"
	"github.com/holdfast-db/holdfast/internal/sqlite/health"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
	"github.com/holdfast-db/holdfast/internal/sys/timemath"
)

// peer is another host's record, and how old that is.
type peer struct {
	replica.Notifier
	age time.Duration
}

// situation is what one host knows when it decides what to tell. Its methods are pure.
type situation struct {
	self      replica.Notifier
	health    health.Health
	peers     []peer
	inRole    time.Duration // in this role and epoch
	writable  time.Duration // without a break
	noBucket  time.Duration // since the bucket last answered
	asked     bool          // the primary has just sent on the link
	askedOnce bool          // it has done so at some time
	deploying bool          // this host became the primary as planned within deployLimit
	resuming  bool          // a bucket outage ended within resumeGrace
	maxLag    time.Duration
}

func (s situation) observation() notify.Observation {
	o := notify.Observation{Faults: s.faults(), Explains: notify.Explains, Silent: s.silent(), Unhealthy: s.unhealthy()}
	if s.cutOff() || !s.health.Ready {
		o.Only = s.self.Node
	}
	for _, p := range s.peers {
		r := notify.Report{Told: slices.Clone(p.Told)}
		for i := range r.Told {
			r.Told[i].Age += p.age
		}
		gone := !p.Live(p.age) || p.Role == replica.RolePrimary && s.health.Has(alarm.SQLiteNoPrimary)
		if !gone {
			r.Status, r.Active, r.Pending = p.Status, p.Active, p.Pending
		}
		// Without the bucket, waiting for a turn would show nothing.
		if !gone && !s.cutOff() && s.health.Role != replica.RolePrimary && (p.Role == replica.RolePrimary || p.Node < s.self.Node) {
			o.Before = append(o.Before, r)
		} else {
			o.After = append(o.After, r)
		}
	}
	return o
}

// hasYetToTell reports whether this host has an alarm and a receiver, and no host has told of that alarm.
func (s situation) hasYetToTell(kind alarm.Kind) bool {
	matches := func(r notify.Record) bool { return r.Firing && r.Fault.Kind == kind }
	hasTold := func(p peer) bool { return slices.ContainsFunc(p.Told, matches) }
	hasReceiver := slices.ContainsFunc(s.self.Receivers, func(to notify.Receiver) bool { return to.Channel != notify.ByPing })
	return s.health.Has(kind) && hasReceiver && !hasTold(peer{Notifier: s.self}) && !slices.ContainsFunc(s.peers, hasTold)
}

func (s situation) cutOff() bool {
	return s.noBucket > contactLimit || s.health.Role == replica.RolePrimary && s.health.Has(alarm.SQLiteBucket)
}

func (s situation) faults() (all []notify.Fault) {
	h := &s.health
	for _, a := range h.Alarms {
		switch own := a.Name == alarm.SQLiteStandbyStalled || a.Name == alarm.SQLiteNoRole; {
		case a.Name == alarm.SQLiteNotifyFailing, !slices.Contains(alarm.SQLite.Kinds, a.Name): // or of a later release, whose host tells it
		case a.Name == alarm.SQLiteStandbyStalled && s.cutOff() && s.askedOnce && !s.asked:
			all = append(all, notify.NewFault(alarm.SQLiteNoPrimary, h.Primary, byBucket, "the primary has gone silent while the bucket is unreachable: no standby can take over until the bucket is back, and the commits since the outage began are in no backup"))
		case a.Name == alarm.SQLiteStandbyStalled && (s.leavesOutageToPrimary() || s.resuming && !s.cutOff()):
		case s.mayBeOutage() && (a.Name == alarm.SQLiteStandbyStalled || a.Name == alarm.SQLiteLag):
		case h.Has(alarm.SQLiteApplication) && a.Name == alarm.SQLiteNoPrimary: // between two runs
		case a.Name == alarm.SQLiteBucket && h.Relayed && s.primaryTells():
		case a.Name == alarm.SQLiteNoPrimary && s.resuming: // the heartbeat may be from before the outage
		case own:
			all = append(all, hostFault(a.Name, s.self.Host, s.self.Node, a.Message))
		case h.Role != replica.RolePrimary && s.cutOff(): // what it read about the primary is old
		case h.Has(alarm.SQLiteBucket) && (a.Name == alarm.SQLiteLag || a.Name == alarm.SQLiteFailoverNotReady): // these follow from it
		case a.Name == alarm.SQLiteLag && s.resuming:
			all = append(all, notify.NewFault(alarm.SQLiteBucket, cmp.Or(h.Primary, s.self.Host), byPrimary, a.Message))
		default:
			source := map[alarm.Kind]string{alarm.SQLiteNoPrimary: byBucket, alarm.SQLiteFailoverNotReady: byReports}[a.Name]
			all = append(all, notify.NewFault(a.Name, cmp.Or(h.Primary, s.self.Host), cmp.Or(source, byPrimary), a.Message))
		}
	}
	if h.Role == replica.RoleStarting && len(all) == 0 && s.inRole > startLimit {
		all = append(all, hostFault(alarm.SQLiteNoRole, s.self.Host, s.self.Node, fmt.Sprintf("%s has been starting for %s: see its log", s.self.Host, s.inRole.Round(time.Second))))
	}
	if s.seesStandbys() && !h.Standbys.Alarming {
		for _, host := range h.Standbys.Sightings {
			if why := s.trouble(host); why != "" && !s.replaced(host) {
				all = append(all, hostFault(alarm.SQLiteStandbyDown, host.Host, host.Node, host.Host+" cannot take over: "+why))
			}
		}
	}
	for i, f := range all {
		if s.followsFromDeploy(f) {
			all[i].Severity, all[i].Planned = alarm.Info, plannedDeploy
			all[i].Action = "None, if this is a deploy or a reboot. It counts as a fault if it takes more than 10 minutes."
		}
	}
	return append(all, s.undelivered()...)
}

// followsFromDeploy reports whether a fault is only about standbys that were stopped cleanly, or that catch up after a handover.
func (s situation) followsFromDeploy(f notify.Fault) bool {
	if s.health.Has(alarm.SQLiteNoPrimary) { // an outage during planned work is an incident
		return false
	}
	if f.Kind == alarm.SQLiteStandbyStalled && f.Source == s.self.Node {
		return s.health.Restoring && s.inRole < deployLimit && !s.cutOff()
	}
	if f.Kind != alarm.SQLiteFailoverNotReady && f.Kind != alarm.SQLiteStandbyDown {
		return false
	}
	concerned := slices.DeleteFunc(slices.Clone(s.health.Standbys.Sightings), func(host replica.Sighting) bool {
		return f.Kind == alarm.SQLiteStandbyDown && host.Node != f.Source
	})
	return slices.ContainsFunc(concerned, func(host replica.Sighting) bool {
		if host.Role == replica.RoleStopped {
			return s.self.Time.Sub(host.Time) < deployLimit
		}
		return s.deploying && host.Fresh && host.Epoch != s.health.Epoch
	})
}

// mayBeOutage reports whether the bucket has been silent since this host's lag became an alarm,
// but not yet for long enough to count as down.
func (s situation) mayBeOutage() bool {
	alarming := replica.Seconds(s.health.Lag) - s.maxLag
	return alarming > 0 && s.noBucket > alarming && !s.cutOff()
}

// leavesOutageToPrimary keeps every standby from telling of an outage, in which the hosts cannot
// share their ledgers. The primary may be gone too, so that lasts only while it is heard, or for a while.
func (s situation) leavesOutageToPrimary() bool {
	return s.cutOff() && (s.asked || s.noBucket < outageHold) && s.primaryTells()
}

// primaryTells reports whether a primary that runs could tell of an outage itself.
func (s situation) primaryTells() bool {
	return slices.ContainsFunc(s.peers, func(p peer) bool {
		reaches := slices.ContainsFunc(p.Receivers, func(to notify.Receiver) bool { return to.Channel != notify.ByPing && p.Undelivered()[to.Channel] == "" })
		return p.Role == replica.RolePrimary && reaches && (s.asked || p.Live(p.age-s.noBucket))
	})
}

func (s situation) seesStandbys() bool {
	return s.health.Standbys.Known && s.inRole > roleGrace && !s.cutOff()
}

// trouble says why a host could not replace the primary, by itself or after `promote`.
func (s situation) trouble(host replica.Sighting) string {
	switch {
	case host.Automatic || !host.Fresh || host.Role == replica.RoleStopped:
		return s.health.Standbys.Reasons[host.Node]
	case host.Role != replica.RoleStandby || host.Epoch != s.health.Epoch || replica.Seconds(host.Lag) > s.maxLag:
		return "it is not caught up"
	}
	return ""
}

// replaced reports whether a silent host lives on under another node, as a pod without a volume does.
func (s situation) replaced(host replica.Sighting) bool {
	last := host.Time
	if i := slices.IndexFunc(s.peers, func(p peer) bool { return p.Node == host.Node }); i >= 0 {
		last = timemath.Later(last, s.peers[i].Time)
	} else if host.Role == replica.RolePrimary { // a primary reports only once
		return false
	}
	return !host.Fresh && slices.ContainsFunc(append([]peer{{Notifier: s.self}}, s.peers...), func(p peer) bool {
		return p.Live(p.age) && p.Host == host.Host && p.Node != host.Node && p.Started.After(last)
	})
}

func (s situation) undelivered() (all []notify.Fault) {
	for _, p := range append([]peer{{Notifier: s.self}}, s.peers...) {
		for channel, text := range p.Undelivered() {
			f := notify.NewFault(alarm.SQLiteNotifyFailing, p.Host, p.Node, text)
			f.Key, f.Except = f.Key+"/"+string(channel), channel
			if p.Live(p.age) && !slices.ContainsFunc(all, func(other notify.Fault) bool { return other.Key == f.Key }) {
				all = append(all, f)
			}
		}
	}
	return all
}

// silent lists the sources whose faults this host cannot show to be gone.
func (s situation) silent() (sources []string) {
	h := &s.health
	blind := s.cutOff() || !h.Ready
	if blind || h.Has(alarm.SQLiteApplication) && h.Has(alarm.SQLiteNoPrimary) { // faults leaves that one out
		sources = append(sources, byBucket)
	}
	if blind || h.Has(alarm.SQLiteNoPrimary) || s.inRole < roleGrace {
		sources = append(sources, byPrimary)
	}
	if !s.seesStandbys() || h.Standbys.Alarming {
		sources = append(sources, byReports)
	}
	if h.Role != replica.RolePrimary && (blind || s.resuming && h.Has(alarm.SQLiteStandbyStalled)) {
		sources = append(sources, s.self.Node)
	}
	for _, p := range s.peers {
		if !p.Live(p.age) || p.Role == replica.RoleStarting || s.cutOff() {
			sources = append(sources, p.Node)
		}
	}
	for _, host := range h.Standbys.Sightings {
		if s.trouble(host) != "" {
			sources = append(sources, host.Node)
		}
	}
	return sources
}

// unhealthy says why the uptime service must not be called. Only the primary has the proof.
func (s situation) unhealthy() string {
	h := &s.health
	if h.Role != replica.RolePrimary {
		return "only the primary calls it"
	}
	planned := s.followsFromDeploy(notify.Fault{Kind: alarm.SQLiteFailoverNotReady})
	for _, a := range h.Alarms {
		excused := a.Name == alarm.SQLiteFailoverNotReady && planned
		if a.Name != alarm.SQLiteWAL && a.Name != alarm.SQLiteNotifyFailing && !excused {
			return a.String()
		}
	}
	hosts := h.Standbys.Sightings
	switch {
	case !h.Writable:
		return "the primary accepts no writes"
	case !h.Ready:
		return "the first snapshot is not verified yet"
	case s.writable < notify.Interval: // an application that crashes at each start is not healthy
		return "the primary has only just started"
	case !h.Standbys.Known:
		return "the standbys' reports have not been read yet"
	case planned:
	case slices.ContainsFunc(hosts, func(host replica.Sighting) bool { return host.Automatic }):
		return h.Standbys.Reason
	case len(hosts) > 0 && !slices.ContainsFunc(hosts, func(host replica.Sighting) bool { return s.trouble(host) == "" }):
		return "no standby could be promoted (" + hosts[0].Host + ": " + s.trouble(hosts[0]) + ")"
	}
	return ""
}
