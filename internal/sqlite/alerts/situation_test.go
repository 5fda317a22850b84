package alerts

import (
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/alarm"
	"github.com/holdfast-db/holdfast/internal/infra/notify"
	"github.com/holdfast-db/holdfast/internal/sqlite/failover"
	"github.com/holdfast-db/holdfast/internal/sqlite/health"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
)

func settled(role string) situation {
	return situation{self: replica.Notifier{Host: "b", Node: "b"}, inRole: time.Hour, writable: time.Hour, maxLag: time.Minute,
		health: health.Health{Role: role, Epoch: 1, Ready: true, Writable: role == replica.RolePrimary, Standbys: health.StandbyView{Known: role == replica.RolePrimary}}}
}

func notifyingPeer(node, role string, age time.Duration) peer {
	p := peer{replica.Notifier{Host: node, Node: node, Role: role}, age}
	p.Receivers = []notify.Receiver{{Channel: notify.ByWebhook}}
	return p
}

func raised(name alarm.Kind) func(*situation) {
	return func(s *situation) { s.health.Raise(name, errors.New("cause")) }
}

func withStandby(automatic, fresh bool, lag float64) func(*situation) {
	return func(s *situation) {
		all := []replica.Sighting{{Fresh: fresh, Report: replica.Report{Host: "c", Node: "c", Role: replica.RoleStandby, Link: replica.LinkVersion, Automatic: automatic, Lag: lag, Position: replica.Position{Epoch: 1}}}}
		link := &replica.Link{Version: replica.LinkVersion, Lease: 5, Standby: replica.Standby{Node: "c", Current: true}}
		r := replica.Assess(&replica.Epoch{Number: 1}, replica.Heartbeat{State: replica.Running, Link: link, Automatic: true}, all)
		s.health.Standbys = health.StandbyView{Known: true, Sightings: all, Reasons: map[string]string{"c": r.Hosts[0].Reason}, Reason: r.Reason, Alarming: r.Alarm}
	}
}

func stoppedStandby(ago time.Duration) func(*situation) {
	return func(s *situation) {
		withStandby(true, false, 0)(s)
		raised(alarm.SQLiteFailoverNotReady)(s)
		host := &s.health.Standbys.Sightings[0]
		s.self.Time = time.Now()
		host.Role, host.Time = replica.RoleStopped, s.self.Time.Add(-ago)
	}
}

func TestPrimaryThatDiesInABucketOutageIsTold(t *testing.T) {
	s := settled(replica.RoleStandby)
	s.noBucket, s.askedOnce, s.peers = 30*time.Second, true, []peer{notifyingPeer("a", replica.RolePrimary, 30*time.Second)}
	raised(alarm.SQLiteStandbyStalled)(&s)
	if all := s.faults(); len(all) != 1 || all[0].Kind != alarm.SQLiteNoPrimary || all[0].Severity != alarm.Critical {
		t.Errorf("without requests for promises: %+v", all)
	}
	s.asked = true
	if len(s.faults()) > 0 {
		t.Errorf("while the primary asks: %+v", s.faults())
	}
}

func TestCrashLoopDoesNotEndNoPrimary(t *testing.T) {
	s := settled(replica.RoleStandby)
	raised(alarm.SQLiteApplication)(&s)
	raised(alarm.SQLiteNoPrimary)(&s)
	if all := s.faults(); len(all) != 1 || all[0].Kind != alarm.SQLiteApplication || !slices.Contains(s.silent(), byBucket) {
		t.Errorf("it tells %+v, and cannot ask %q", all, s.silent())
	}
}

func TestPingNeedsProof(t *testing.T) {
	for name, c := range map[string]struct {
		change func(*situation)
		ping   bool
	}{
		"one host":               {func(*situation) {}, true},
		"a ready standby":        {withStandby(true, true, 0), true},
		"a silent standby":       {withStandby(true, false, 0), false},
		"a follower":             {withStandby(false, true, 0), true},
		"a silent follower":      {withStandby(false, false, 0), false},
		"a lagging follower":     {withStandby(false, true, 100), false},
		"a reboot":               {stoppedStandby(time.Minute), true},
		"a reboot that overruns": {stoppedStandby(deployLimit), false},
		"unknown standbys":       {func(s *situation) { s.health.Standbys.Known = false }, false},
		"a standby itself":       {func(s *situation) { s.health.Role = replica.RoleStandby }, false},
		"no writes":              {func(s *situation) { s.health.Writable = false }, false},
		"no verified snapshot":   {func(s *situation) { s.health.Ready = false }, false},
		"a crash loop":           {func(s *situation) { s.writable = time.Second }, false},
	} {
		s := settled(replica.RolePrimary)
		c.change(&s)
		if (s.unhealthy() == "") != c.ping {
			t.Errorf("%s: %q", name, s.unhealthy())
		}
	}
}

func TestEveryAlarmIsTold(t *testing.T) {
	for _, name := range slices.DeleteFunc(slices.Clone(alarm.SQLite.Kinds), func(name alarm.Kind) bool { return name == alarm.SQLiteNotifyFailing }) {
		s := settled(replica.RolePrimary)
		raised(name)(&s)
		o := s.observation()
		if len(o.Faults) != 1 || o.Faults[0].Kind != name || o.Faults[0].Meaning == "" || (o.Unhealthy == "") != (name == alarm.SQLiteWAL) {
			t.Errorf("%s: %+v", name, o)
		}
	}
}

func TestStandbyLeavesAnOutageToThePrimaryForAWhile(t *testing.T) {
	for name, c := range map[string]struct {
		noBucket, age time.Duration
		asked, told   bool
	}{
		"the bucket answers":             {0, 0, false, true},
		"an outage":                      {30 * time.Second, 40 * time.Second, false, false},
		"a long one":                     {time.Hour, time.Hour, false, true},
		"in which the primary is heard":  {time.Hour, time.Hour, true, false},
		"the primary was gone before it": {30 * time.Second, time.Hour, false, true},
	} {
		s := settled(replica.RoleStandby)
		raised(alarm.SQLiteStandbyStalled)(&s)
		s.noBucket, s.asked, s.peers = c.noBucket, c.asked, []peer{notifyingPeer("a", replica.RolePrimary, c.age)}
		if faults := s.faults(); (len(faults) > 0) != c.told {
			t.Errorf("%s: %+v", name, faults)
		}
	}
}

func TestDeadHostsHaveNoTurnAndEndNoFault(t *testing.T) {
	s := settled(replica.RoleStandby)
	s.peers = []peer{notifyingPeer("z", replica.RolePrimary, 0), notifyingPeer("a", replica.RoleStandby, time.Hour), notifyingPeer("c", replica.RoleStandby, 0)}
	if o := s.observation(); len(o.Before) != 1 || !slices.Equal(o.Silent, []string{byReports, "a"}) {
		t.Errorf("with a primary: %+v", o)
	}
	cut := s
	cut.noBucket = time.Minute
	if len(cut.observation().Before) != 0 {
		t.Error("a host without the bucket waits for its turn")
	}
	raised(alarm.SQLiteNoPrimary)(&s)
	if o := s.observation(); len(o.Before) != 0 || !slices.Contains(o.Silent, byPrimary) {
		t.Errorf("without one: %+v", o)
	}
}

func TestReplacedPodIsNoLostStandby(t *testing.T) {
	s := settled(replica.RolePrimary)
	withStandby(false, false, 0)(&s)
	if faults := s.faults(); len(faults) != 1 || faults[0].Kind != alarm.SQLiteStandbyDown {
		t.Errorf("lost: %+v", faults)
	}
	s.peers = []peer{{Notifier: replica.Notifier{Host: "c", Node: "new", Role: replica.RoleStandby, Started: time.Now()}}}
	if faults := s.faults(); len(faults) != 0 {
		t.Errorf("replaced: %+v", faults)
	}
	s.peers = append(s.peers, peer{replica.Notifier{Host: "c", Node: "c", Time: time.Now().Add(time.Minute)}, time.Hour})
	if faults := s.faults(); len(faults) != 1 {
		t.Errorf("lost after another of that name had started: %+v", faults)
	}
}

// A host that has never reached the bucket is another node after each start.
func TestBlindHostEndsNoFaultOfAnUnknownNode(t *testing.T) {
	s := settled(replica.RoleStarting)
	s.health.Ready = false
	if s.observation().Only != s.self.Node {
		t.Errorf("it observes %+v", s.observation())
	}
}

func TestCrashLoopIsAWarningAndNoFlood(t *testing.T) {
	at := time.Unix(6000, 0)
	first := primaryChange(failover.Promotion{Epoch: 2, Lossless: true, Fenced: true, Crashed: at}, "b")
	next := primaryChange(failover.Promotion{Epoch: 3, Lossless: true, Fenced: true, Crashed: at.Add(time.Minute)}, "a")
	lossy := primaryChange(failover.Promotion{Epoch: 4, Fenced: true, Crashed: at.Add(time.Minute)}, "b")
	if first.Severity != alarm.Warning || next.Key != first.Key || lossy.Key == first.Key || lossy.Severity != alarm.Critical {
		t.Errorf("told as %+v, %+v and %+v", first, next, lossy)
	}
}

func TestOnlyARecentCleanStopIsPlanned(t *testing.T) {
	for name, c := range map[string]struct {
		role string
		ago  time.Duration
		want alarm.Severity
	}{
		"a deploy":             {replica.RoleStopped, time.Minute, alarm.Info},
		"one that never ended": {replica.RoleStopped, deployLimit, alarm.Warning},
		"a dead standby":       {replica.RoleStandby, time.Minute, alarm.Warning},
	} {
		s := settled(replica.RolePrimary)
		withStandby(true, false, 0)(&s)
		raised(alarm.SQLiteFailoverNotReady)(&s)
		s.health.Standbys.Sightings[0].Role, s.health.Standbys.Sightings[0].Time = c.role, s.self.Time.Add(-c.ago)
		if got := s.faults(); len(got) != 1 || got[0].Severity != c.want {
			t.Errorf("%s: %+v", name, got)
		}
	}
}

func TestLagAfterAnOutageIsPartOfIt(t *testing.T) {
	s := settled(replica.RolePrimary)
	raised(alarm.SQLiteLag)(&s)
	for resuming, want := range map[bool]alarm.Kind{true: alarm.SQLiteBucket, false: alarm.SQLiteLag} {
		s.resuming = resuming
		if got := s.faults(); len(got) != 1 || got[0].Key != string(want) {
			t.Errorf("resuming %t: %+v", resuming, got)
		}
	}
}

// The bucket answers a moment before the standby is up to date again.
func TestStallAfterAnOutageNeitherBeginsNorEnds(t *testing.T) {
	s := settled(replica.RoleStandby)
	raised(alarm.SQLiteStandbyStalled)(&s)
	s.resuming = true
	if len(s.faults()) != 0 || !slices.Contains(s.silent(), s.self.Node) {
		t.Errorf("it observes %+v", s.observation())
	}
}

// A lag becomes an alarm a few seconds before a silent bucket counts as down.
func TestLagAtTheStartOfAnOutageIsNotTold(t *testing.T) {
	for role, kind := range map[string]alarm.Kind{replica.RoleStandby: alarm.SQLiteStandbyStalled, replica.RolePrimary: alarm.SQLiteLag} {
		for noBucket, told := range map[time.Duration]int{time.Second: 1, 7 * time.Second: 0} {
			s := settled(role)
			raised(kind)(&s)
			s.maxLag, s.health.Lag, s.noBucket = 5*time.Second, 7, noBucket
			if faults := s.faults(); len(faults) != told {
				t.Errorf("a %s that heard the bucket %s ago observes %+v", role, noBucket, faults)
			}
		}
	}
}

func TestAnOpenConsoleIsNoLossOfTheApplicationsCommits(t *testing.T) {
	for reached, want := range map[uint64]alarm.Severity{7: alarm.Warning, 6: alarm.Critical} {
		p := failover.Promotion{Fenced: true, Parent: replica.Position{TXID: reached}, Last: replica.Heartbeat{TXID: 7, OtherWriter: true}}
		if f := primaryChange(p, "b"); f.Severity != want {
			t.Errorf("with transaction %d of 7: %+v", reached, f)
		}
	}
}

func TestDownloadOfAStandbyIsPlannedForAWhile(t *testing.T) {
	for _, c := range []struct {
		restoring bool
		inRole    time.Duration
		want      alarm.Severity
	}{{true, time.Minute, alarm.Info}, {false, time.Minute, alarm.Warning}, {true, time.Hour, alarm.Warning}} {
		s := situation{self: replica.Notifier{Host: "b", Node: "b"}, inRole: c.inRole}
		s.health = health.Health{Role: replica.RoleStandby, Restoring: c.restoring, Alarms: []replica.Alarm{{Name: alarm.SQLiteStandbyStalled}}}
		if faults := s.faults(); len(faults) != 1 || faults[0].Severity != c.want {
			t.Errorf("%+v: %+v", c, faults)
		}
	}
}

func TestOutageDuringADownloadIsAnIncident(t *testing.T) {
	s := situation{self: replica.Notifier{Host: "b", Node: "b"}, inRole: time.Minute}
	s.health = health.Health{Role: replica.RoleStandby, Restoring: true, Alarms: []replica.Alarm{{Name: alarm.SQLiteStandbyStalled}, {Name: alarm.SQLiteNoPrimary}}}
	faults := s.faults()
	planned := slices.ContainsFunc(faults, func(f notify.Fault) bool { return f.Planned != "" })
	if len(faults) != 2 || faults[1].Severity != alarm.Critical || planned {
		t.Errorf("%+v", faults)
	}
}

func TestOnlyASealProvesThatNothingWasLost(t *testing.T) {
	for _, sealed := range []bool{false, true} {
		for _, filesKept := range []bool{false, true} {
			f := primaryChange(failover.Promotion{Lossless: true, Sealed: sealed, FilesKept: filesKept, Fenced: true}, "b")
			if strings.Contains(f.Meaning, "Nothing was lost") != (sealed && filesKept) || f.Severity != alarm.Info {
				t.Errorf("sealed %t, files kept %t: %+v", sealed, filesKept, f)
			}
		}
	}
}
