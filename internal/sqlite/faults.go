package sqlite

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/holdfast-db/holdfast/internal/infra/notify"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
)

// The kinds of notification that are no alarm.
const (
	kindStandbyDown    = "standby_down"
	kindPrimaryChanged = "primary_changed"
	kindReplicaDamaged = "replica_damaged"
	kindStandbyChanged = "standby_modified"
)

const plannedDeploy = "deploy"

// The sources of faults, besides the nodes.
const (
	byPrimary = "(primary)" // its own alarms, which its heartbeats repeat
	byReports = "(reports)" // its view of the standbys
	byBucket  = "(bucket)"
)

const (
	// roleGrace is how long a host may take in a new role to raise its alarms again, or to see its standbys.
	roleGrace = 20 * time.Second
	// startLimit is how long a host may have no role without being told of.
	startLimit = time.Minute
	// outageHold is how long a standby leaves it to the primary to tell of a bucket outage.
	outageHold = time.Minute
	// crashLoopRepeat keeps an application that fails on every host from causing a flood.
	crashLoopRepeat = 10 * time.Minute
	// resumeGrace is how long a lag after a bucket outage counts as part of it. Litestream retries after a pause.
	resumeGrace = 20 * time.Second
	// deployLimit is how long a standby may be missing because of planned work.
	deployLimit = 10 * time.Minute
	// contactLimit is the time without an answer after which the bucket counts as down.
	contactLimit = 8 * time.Second
)

// rule waits as the cluster's rules do, so that a cause and its symptoms are told together and a restart is not told at all.
func rule(severity notify.Severity, meaning, action string, causes ...string) notify.Rule {
	return notify.Rule{Severity: severity, Delay: notify.Gather, Meaning: meaning, Action: action, Causes: causes, Global: true}
}

// atOnce is for a fault that has waited already, or whose witness may be about to exit.
func atOnce(r notify.Rule) notify.Rule {
	r.Delay = 0
	return r
}

// recurring is for a flaky bucket or application, whose outages are each too short to be told.
func recurring(r notify.Rule) notify.Rule {
	r.Memory = 2 * time.Minute
	return r
}

var rules = notify.Rules{
	replica.AlarmBucket: recurring(rule(notify.Critical, "New commits exist only on the primary's disk.",
		"Check the network, the credentials and the store's status page. Uploads resume by themselves.")),
	replica.AlarmLag: rule(notify.Critical, "The latest commits exist only on the primary's disk, and a failover would lose them.",
		"Fix the cause in the message, and check with `holdfast sqlite status`.", replica.AlarmUnwritable),
	replica.AlarmUnrestorable: rule(notify.Critical, "A restore may fail, so the hosts' files may be the only copies.",
		"Keep the database files, and run `holdfast sqlite status --verify`. A running primary replaces damaged files in the bucket by itself."),
	replica.AlarmNoPrimary: rule(notify.Critical, "The application is down, or its commits are not replicated. The bucket has everything up to the last upload.",
		"Start the primary's host, or see in `holdfast sqlite status` why no standby takes over. A standby of `follow` needs `holdfast sqlite promote`.", replica.AlarmApplication),
	replica.AlarmNoRole: recurring(rule(notify.Critical, "This host neither runs the application nor could take over. If no host reaches the bucket, the application is down on all of them. If this one was the primary, its file may have commits that the bucket lacks.",
		"Keep its files, and fix the cause in the message. The host keeps trying.")),
	replica.AlarmUnwritable: rule(notify.Critical, "The application's commits fail, or are not replicated.",
		"Free disk space, or find what changed the file. `holdfast sqlite run` hands over once a standby is ready."),
	replica.AlarmApplication: recurring(atOnce(rule(notify.Critical, "This loses no commits, but the application does not serve.",
		"Read the application's log. After a deploy, go back to the last version. A failover helps only if the cause is on one host."))),
	replica.AlarmWriteLock: rule(notify.Critical, "This loses no commits, but no other commit succeeds.",
		"End the process that the message names, unless it is a migration."),
	replica.AlarmExclusive: rule(notify.Critical, "This loses no commits, but that process cannot use the database.",
		"Remove locking_mode=EXCLUSIVE from its settings."),
	replica.AlarmWAL: rule(notify.Warning, "This loses no commits. Queries slow down, and the disk may fill.",
		"End the long read transaction."),
	replica.AlarmFailover: rule(notify.Warning, "This loses no commits. If the primary fails, the application stays down.",
		"Fix each host's reason in `holdfast sqlite status`.", replica.AlarmNoPrimary, replica.AlarmLag, replica.AlarmUnrestorable, replica.AlarmApplication),
	replica.AlarmStandby: rule(notify.Warning, "This loses no commits. This standby's readers see old data, and it cannot take over.",
		"Fix the cause in the message, and check the primary with `holdfast sqlite status`.", replica.AlarmNoPrimary, replica.AlarmUnrestorable),
	replica.AlarmNotify: rule(notify.Warning, "This says nothing about it, but alarms may not reach you.",
		"Fix the receiver, then run `holdfast notify test --sqlite DB` on that host."),
	kindReplicaDamaged: atOnce(rule(notify.Critical, "The live database is safe, and holdfast uploads a new snapshot. Earlier restore points may be gone for good.",
		"Run `holdfast sqlite status --verify` to see what can be restored. Find out what deleted or changed the files, such as a lifecycle rule or a cleanup job.")),
	kindStandbyChanged: atOnce(rule(notify.Warning, "That change is not in the application's database.",
		"Find the program, such as a migration, and run it on the primary. Take the rows that you need from the kept file. If nothing has written, check the disk. "+rollbackHint)),
	kindStandbyDown: rule(notify.Warning, "This loses no commits. There is one standby fewer.",
		"Check the host, and start holdfast there. It rejoins by itself.", replica.AlarmApplication),
}

func newFault(kind, host, source, text string) notify.Fault {
	return rules[kind].Fault(kind, host, source, text)
}

// hostFault has one key for all that keeps a host from being a standby, so that the host and the primary do not both tell it.
func hostFault(kind, host, node, text string) notify.Fault {
	f := newFault(kind, host, node, text)
	f.Key = "host/" + node
	return f
}

func primaryChange(p Promotion, host string) notify.Fault {
	f := notify.Fault{Key: fmt.Sprint(kindPrimaryChanged, "/", p.Epoch), Kind: kindPrimaryChanged, Node: host, Event: true,
		Text:     fmt.Sprintf("%s replaced %s as the primary, in epoch %d", host, p.OldHost, p.Epoch),
		Severity: notify.Info, Meaning: "Nothing was lost.", Action: "If nobody planned this, read the old primary's log."}
	if p.Lossless && p.crashed.IsZero() && !p.last.Resigned {
		f.Planned = plannedDeploy
	}
	if !p.crashed.IsZero() {
		f.Text += ", because the application there ended with " + cmp.Or(p.last.Exits.Error, "an error")
		f.Severity, f.Action = notify.Warning, "Read the application's log on "+p.OldHost+"."
		if p.Lossless {
			f.Key = fmt.Sprint(kindPrimaryChanged, "/crash/", p.crashed.Truncate(crashLoopRepeat).Unix())
		}
	}
	switch {
	case p.Sealed:
	case p.Lossless:
		f.Meaning = p.OldHost + " uploaded every commit before it stopped. Its file was not sealed, so anything written there since is missing."
	case p.last.OtherWriter && p.Parent.TXID >= p.last.TXID:
		f.Severity = notify.Warning
		f.Meaning = "The application's commits were all kept. Another program, such as a console, had a write transaction open on " + p.OldHost + ". What it commits reaches only that host's file."
		f.Action = "End that transaction. The host then rejoins, and keeps any such rows in DB.old-TIME."
	default:
		f.Severity = notify.Critical
		f.Meaning = "Commits after " + p.Through.UTC().Format("Jan 2 15:04:05 MST") + " may be missing. The old primary's file has them, unless it was deleted."
		f.Action = "If that file still exists, take what you need from it. The old primary copies it to DB.old-TIME when it rejoins."
	}
	if !p.Fenced {
		f.Action = "Make sure that the old primary's application is stopped. " + f.Action
	}
	return f
}

// replicaDamage is an event, because the repair can end the alarm before anybody is told.
func replicaDamage(host string, at time.Time, cause error) notify.Fault {
	f := newFault(kindReplicaDamaged, host, "", fmt.Sprintf("at %s, files in the bucket were found missing or changed: %v", at.UTC().Format(time.TimeOnly+" MST"), cause))
	f.Key, f.Event = fmt.Sprint(kindReplicaDamaged, "/", at.Unix()), true
	return f
}

// strayWrite is told once a day, because a cron job repeats it.
func strayWrite(host, node, kept string, at time.Time) notify.Fault {
	f := newFault(kindStandbyChanged, host, "", fmt.Sprintf("a database on %s was changed, created or replaced while that host was a standby or stopped, and is kept as %s", host, kept))
	f.Key, f.Event = fmt.Sprint(kindStandbyChanged, "/", node, "/", at.UTC().Format(time.DateOnly)), true
	return f
}

// peer is another host's record, and how old that is.
type peer struct {
	replica.Notifier
	age time.Duration
}

// situation is what one host knows when it decides what to tell. Its methods are pure.
type situation struct {
	self      replica.Notifier
	health    Health
	peers     []peer
	inRole    time.Duration // in this role and epoch
	writable  time.Duration // without a break
	noBucket  time.Duration // since the bucket last answered
	asked     bool          // the primary has just asked for a promise
	askedOnce bool          // it has done so at some time
	deploying bool          // this host became the primary as planned within deployLimit
	resuming  bool          // a bucket outage ended within resumeGrace
	maxLag    time.Duration
}

func (s situation) observation() notify.Observation {
	o := notify.Observation{Faults: s.faults(), Explains: rules.Explains, Silent: s.silent(), Unhealthy: s.unhealthy()}
	if s.cutOff() || !s.health.ready {
		o.Only = s.self.Node
	}
	for _, p := range s.peers {
		r := notify.Report{Told: slices.Clone(p.Told)}
		for i := range r.Told {
			r.Told[i].Age += p.age
		}
		gone := !p.Live(p.age) || p.Role == rolePrimary && s.health.has(replica.AlarmNoPrimary)
		if !gone {
			r.Status, r.Active, r.Pending = p.Status, p.Active, p.Pending
		}
		// Without the bucket, waiting for a turn would show nothing.
		if !gone && !s.cutOff() && s.health.Role != rolePrimary && (p.Role == rolePrimary || p.Node < s.self.Node) {
			o.Before = append(o.Before, r)
		} else {
			o.After = append(o.After, r)
		}
	}
	return o
}

// hasYetToTell reports whether this host has an alarm and a receiver, and no host has told of that alarm.
func (s situation) hasYetToTell(alarm string) bool {
	matches := func(r notify.Record) bool { return r.Firing && r.Fault.Kind == alarm }
	hasTold := func(p peer) bool { return slices.ContainsFunc(p.Told, matches) }
	hasReceiver := slices.ContainsFunc(s.self.Receivers, func(to notify.Receiver) bool { return to.Channel != notify.ByPing })
	return s.health.has(alarm) && hasReceiver && !hasTold(peer{Notifier: s.self}) && !slices.ContainsFunc(s.peers, hasTold)
}

func (s situation) cutOff() bool {
	return s.noBucket > contactLimit || s.health.Role == rolePrimary && s.health.has(replica.AlarmBucket)
}

func (s situation) faults() (all []notify.Fault) {
	h := &s.health
	for _, a := range h.Alarms {
		switch own := a.Name == replica.AlarmStandby || a.Name == replica.AlarmNoRole; {
		case a.Name == replica.AlarmNotify, rules[a.Name].Action == "": // or of a later release, whose host tells it
		case a.Name == replica.AlarmStandby && s.cutOff() && s.askedOnce && !s.asked:
			all = append(all, newFault(replica.AlarmNoPrimary, h.primary, byBucket, "the primary has gone silent while the bucket is unreachable: no standby can take over, and the commits since the outage began may be only on its disk"))
		case a.Name == replica.AlarmStandby && (s.leavesOutageToPrimary() || s.resuming && !s.cutOff()):
		case s.mayBeOutage() && (a.Name == replica.AlarmStandby || a.Name == replica.AlarmLag):
		case h.has(replica.AlarmApplication) && a.Name == replica.AlarmNoPrimary: // between two runs
		case a.Name == replica.AlarmBucket && h.relayed && s.primaryTells():
		case a.Name == replica.AlarmNoPrimary && s.resuming: // the heartbeat may be from before the outage
		case own:
			all = append(all, hostFault(a.Name, s.self.Host, s.self.Node, a.Message))
		case h.Role != rolePrimary && s.cutOff(): // what it read about the primary is old
		case h.has(replica.AlarmBucket) && (a.Name == replica.AlarmLag || a.Name == replica.AlarmFailover): // these follow from it
		case a.Name == replica.AlarmLag && s.resuming:
			all = append(all, newFault(replica.AlarmBucket, cmp.Or(h.primary, s.self.Host), byPrimary, a.Message))
		default:
			source := map[string]string{replica.AlarmNoPrimary: byBucket, replica.AlarmFailover: byReports}[a.Name]
			all = append(all, newFault(a.Name, cmp.Or(h.primary, s.self.Host), cmp.Or(source, byPrimary), a.Message))
		}
	}
	if h.Role == roleStarting && len(all) == 0 && s.inRole > startLimit {
		all = append(all, hostFault(replica.AlarmNoRole, s.self.Host, s.self.Node, fmt.Sprintf("%s has been starting for %s: see its log", s.self.Host, s.inRole.Round(time.Second))))
	}
	if s.seesStandbys() && !h.standbys.alarming {
		for _, host := range h.standbys.sightings {
			if why := s.trouble(host); why != "" && !s.replaced(host) {
				all = append(all, hostFault(kindStandbyDown, host.Host, host.Node, host.Host+" cannot take over: "+why))
			}
		}
	}
	for i, f := range all {
		if s.followsFromDeploy(f) {
			all[i].Severity, all[i].Planned = notify.Info, plannedDeploy
			all[i].Action = "None, if this is a deploy or a reboot. It counts as a fault if it takes more than 10 minutes."
		}
	}
	return append(all, s.undelivered()...)
}

// followsFromDeploy reports whether a fault is only about standbys that were stopped cleanly, or that catch up after a handover.
func (s situation) followsFromDeploy(f notify.Fault) bool {
	if s.health.has(replica.AlarmNoPrimary) { // an outage during planned work is an incident
		return false
	}
	if f.Kind == replica.AlarmStandby && f.Source == s.self.Node {
		return s.health.restoring && s.inRole < deployLimit && !s.cutOff()
	}
	if f.Kind != replica.AlarmFailover && f.Kind != kindStandbyDown {
		return false
	}
	concerned := slices.DeleteFunc(slices.Clone(s.health.standbys.sightings), func(host replica.Sighting) bool {
		return f.Kind == kindStandbyDown && host.Node != f.Source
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
		return p.Role == rolePrimary && reaches && (s.asked || p.Live(p.age-s.noBucket))
	})
}

func (s situation) seesStandbys() bool {
	return s.health.standbys.known && s.inRole > roleGrace && !s.cutOff()
}

// trouble says why a host could not replace the primary, by itself or after `promote`.
func (s situation) trouble(host replica.Sighting) string {
	switch {
	case host.Automatic || !host.Fresh || host.Role == replica.RoleStopped:
		return s.health.standbys.reasons[host.Node]
	case host.Role != roleStandby || host.Epoch != s.health.Epoch || replica.Seconds(host.Lag) > s.maxLag:
		return "it is not caught up"
	}
	return ""
}

// replaced reports whether a silent host lives on under another node, as a pod without a volume does.
func (s situation) replaced(host replica.Sighting) bool {
	last := host.Time
	if i := slices.IndexFunc(s.peers, func(p peer) bool { return p.Node == host.Node }); i >= 0 {
		last = later(last, s.peers[i].Time)
	} else if host.Role == rolePrimary { // a primary reports only once
		return false
	}
	return !host.Fresh && slices.ContainsFunc(append([]peer{{Notifier: s.self}}, s.peers...), func(p peer) bool {
		return p.Live(p.age) && p.Host == host.Host && p.Node != host.Node && p.Started.After(last)
	})
}

func (s situation) undelivered() (all []notify.Fault) {
	for _, p := range append([]peer{{Notifier: s.self}}, s.peers...) {
		for channel, text := range p.Undelivered() {
			f := newFault(replica.AlarmNotify, p.Host, p.Node, text)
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
	blind := s.cutOff() || !h.ready
	if blind {
		sources = append(sources, byBucket)
	}
	if blind || h.has(replica.AlarmNoPrimary) || s.inRole < roleGrace {
		sources = append(sources, byPrimary)
	}
	if !s.seesStandbys() || h.standbys.alarming {
		sources = append(sources, byReports)
	}
	if h.Role != rolePrimary && (blind || s.resuming && h.has(replica.AlarmStandby)) {
		sources = append(sources, s.self.Node)
	}
	for _, p := range s.peers {
		if !p.Live(p.age) || p.Role == roleStarting || s.cutOff() {
			sources = append(sources, p.Node)
		}
	}
	for _, host := range h.standbys.sightings {
		if s.trouble(host) != "" {
			sources = append(sources, host.Node)
		}
	}
	return sources
}

// unhealthy says why the uptime service must not be called. Only the primary has the proof.
func (s situation) unhealthy() string {
	h := &s.health
	if h.Role != rolePrimary {
		return "only the primary calls it"
	}
	planned := s.followsFromDeploy(notify.Fault{Kind: replica.AlarmFailover})
	for _, a := range h.Alarms {
		excused := a.Name == replica.AlarmFailover && planned
		if a.Name != replica.AlarmWAL && a.Name != replica.AlarmNotify && !excused {
			return a.Name + ": " + a.Message
		}
	}
	hosts := h.standbys.sightings
	switch {
	case !h.writable:
		return "the primary accepts no writes"
	case !h.ready:
		return "the first snapshot is not verified yet"
	case s.writable < notify.Interval: // an application that crashes at each start is not healthy
		return "the primary has only just started"
	case !h.standbys.known:
		return "the standbys' reports have not been read yet"
	case planned:
	case slices.ContainsFunc(hosts, func(host replica.Sighting) bool { return host.Automatic }):
		return h.standbys.reason
	case len(hosts) > 0 && !slices.ContainsFunc(hosts, func(host replica.Sighting) bool { return s.trouble(host) == "" }):
		return "no standby could be promoted (" + hosts[0].Host + ": " + s.trouble(hosts[0]) + ")"
	}
	return ""
}
