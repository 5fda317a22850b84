package faults

import (
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/alarm"
	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/infra/notify"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/proxy/protocol"
)

func oneNode() api.Status {
	return api.Status{Known: true, Open: true, Epoch: 1, Primary: "a", Asked: "a", Degraded: &api.Degraded{},
		Members: []api.Member{{Node: "a", Role: api.RolePrimary, Answers: true, LSN: "0/1", Alarms: alarm.Active{"degraded": "text"}}}}
}

func TestOneNodeHearsOfNoOtherMembers(t *testing.T) {
	needOthers := []alarm.Kind{alarm.PrimaryChanged, alarm.StandbyDown, "degraded", "failover-not-ready", "zone-degraded", "link-blocked", "replay-stalled",
		"replay-broken", "wait-cancelled", "duplicate-name", "slot-unsynced"}
	others := regexp.MustCompile(`(?i)members|others|other (agent|member)|every member|standby|failover|copy fewer|former primary`)
	for _, kind := range append(alarm.OfMembers(nil), alarm.Derived.Kinds...) {
		if f := fit(oneNode(), newFault(kind, "a", "a", "")); !slices.Contains(needOthers, kind) && others.MatchString(f.Meaning+f.Action) {
			t.Errorf("%s: %s %s", kind, f.Meaning, f.Action)
		}
	}
}

func TestWhatOneNodeTells(t *testing.T) {
	now := time.Now()
	closed := func(s *api.Status) { s.Open, s.Phase = false, cluster.PhaseOff }
	damaged := func(age, lasted time.Duration) func(*api.Status) {
		h := api.PageHistory{Found: 1, Latest: api.PageFinding{Found: now.Add(-age)}, Doubt: api.DamagePeriod{Until: now.Add(lasted - age)}}
		return func(s *api.Status) { s.Members[0].Pages = &api.PageStatus{PageHistory: h} }
	}
	for name, c := range map[string]struct {
		change  func(*api.Status)
		uptime  time.Duration
		wasOpen bool
		want    alarm.Kind
	}{
		"healthy":              {func(*api.Status) {}, time.Hour, true, ""},
		"electing itself":      {func(s *api.Status) { s.Known, s.Open = false, false }, 9 * time.Second, false, ""},
		"never elected":        {func(s *api.Status) { s.Known, s.Open, s.NoQuorum = false, false, true }, 30 * time.Second, false, alarm.NoWrites},
		"starting":             {closed, 15 * time.Second, false, ""},
		"starting for long":    {closed, 2 * time.Minute, false, alarm.NoWrites},
		"down after its start": {closed, 30 * time.Second, true, alarm.NoWrites},
		"fenced":               {func(s *api.Status) { closed(s); s.Members[0].Fenced = true }, 15 * time.Second, false, alarm.NoWrites},
		"a repaired archive":   {func(s *api.Status) { s.Archive.LastLoss = &api.ArchiveLoss{At: now} }, time.Minute, true, alarm.ArchiveDamaged},
		"brief damage":         {damaged(time.Minute, 5*time.Second), time.Hour, true, alarm.DamageGone},
		"damage that was told": {damaged(10*time.Minute, 5*time.Minute), time.Hour, true, ""},
		"old damage":           {damaged(2*eventAge, 5*time.Second), time.Hour, true, ""},
		"no damage ever":       {func(s *api.Status) { s.Members[0].Pages = &api.PageStatus{} }, time.Hour, true, ""},
		"an old loss":          {func(s *api.Status) { s.Archive.LastLoss = &api.ArchiveLoss{At: now.Add(-2 * eventAge)} }, time.Hour, true, ""},
	} {
		s, got := oneNode(), alarm.Kind("")
		c.change(&s)
		for _, f := range Observe(s, []*api.Local{{Uptime: c.uptime}}, Past{WasOpen: c.wasOpen}, now).Faults {
			got += f.Kind
		}
		if got != c.want {
			t.Errorf("%s: got %q, want %q", name, got, c.want)
		}
	}
}

func TestArchiveAdviceFollowsTheCause(t *testing.T) {
	s := oneNode()
	s.Members[0].Alarms[alarm.ArchiveFailing] = "text"
	for _, open := range []bool{true, false} {
		s.Open = open
		if !slices.ContainsFunc(Of(s), func(f notify.Fault) bool {
			return f.Kind == alarm.ArchiveFailing && strings.Contains(f.Action, "primary working first") != open
		}) {
			t.Errorf("open %t: %+v", open, Of(s))
		}
	}
}

func TestArchiveWithoutAPrimaryIsUnknown(t *testing.T) {
	s := oneNode()
	s.Open, s.Archive.URL, s.Archive.Backups, s.Members[0].Alarms[alarm.ArchiveFailing] = false, "file:///archive", 1, "no primary is archiving WAL"
	if got := s.Restore(); got.Answer != api.Unknown {
		t.Errorf("an archive that was sound: %+v", got)
	}
	s.Archive.Unrestorable = "damaged"
	if s.Restore().Answer != api.No {
		t.Errorf("a damaged archive: %+v", s.Restore())
	}
}

func TestUnreadArchiveIsToldOnlyAfterTheStart(t *testing.T) {
	s := oneNode()
	s.Epoch, s.Members[0].Alarms["archive-unrestorable"] = 2, "no base backup is known yet"
	for uptime, want := range map[time.Duration]int{30 * time.Second: 0, 2 * time.Minute: 1} {
		if o := Observe(s, []*api.Local{{Uptime: uptime}}, Past{}, time.Now()); len(o.Faults) != want || len(o.Silent) == want {
			t.Errorf("after %s: %+v", uptime, o)
		}
	}
}

func TestUnlistedArchiveIsNeitherBrokenNorRepaired(t *testing.T) {
	s := oneNode()
	s.Epoch, s.Archive.URL, s.Archive.Unrestorable = 2, "file:///archive", api.BackupsNotListed
	o := Observe(s, []*api.Local{{Uptime: time.Hour}}, Past{}, time.Now())
	if s.Restore().Answer != api.Unknown || o.Unhealthy == "" || !slices.Contains(o.Silent, newFault(alarm.ArchiveUnrestorable, "a", "a", "").Key) {
		t.Errorf("a restore is %+v, and the notifier sees %+v", s.Restore(), o)
	}
	s.Archive.Error = "access denied"
	if s.Restore() != (api.Verdict{Answer: api.No, Why: "access denied"}) {
		t.Errorf("a failing archive: %+v", s.Restore())
	}
}

func TestFailoverNamesTheKilledProcess(t *testing.T) {
	now := time.Now()
	for age, want := range map[time.Duration]bool{time.Second: true, time.Hour: false} {
		s := api.Status{Members: []api.Member{{Node: "a", MemberReport: api.MemberReport{Crash: &api.Crash{At: now.Add(-age), Text: "its server process was killed"}}}}}
		if f := primaryChange(s, api.Phases{From: "a", To: "b", At: now}); strings.Contains(f.Text, "was killed") != want {
			t.Errorf("%s after the crash: %s", age, f.Text)
		}
	}
}

func TestEarlyWarningDoesNotExplainAnUnreadyFailover(t *testing.T) {
	early := api.Member{MemberReport: api.MemberReport{Certificates: []api.Certificate{{Expires: time.Now().Add(time.Hour)}}}}
	due := api.Member{MemberReport: api.MemberReport{Certificates: []api.Certificate{{Expires: time.Now().Add(-time.Hour)}}}, Problem: "text"}
	for _, kind := range []alarm.Kind{"config-invalid", "data-directory", "cert-expiry"} {
		for want, m := range map[bool]api.Member{false: early, true: due} {
			m.Node, m.Role, m.Alarms = "b", api.RoleStandby, alarm.Active{kind: "text"}
			explains := explainer(api.Status{Primary: "a", Members: []api.Member{m}})
			if got := explains(newFault(kind, "b", "", "text"), newFault("failover-not-ready", "a", "", "text")); got != want {
				t.Errorf("%s: got %v, want %v", kind, got, want)
			}
		}
	}
}

func TestUnroutedPrimaryExplainsItsProxies(t *testing.T) {
	for _, kind := range []alarm.Kind{"read-only", "logins-fail"} {
		s := oneNode()
		s.Members[0].Alarms[kind] = "text"
		var p protocol.Proxy
		p.Name, p.Host, p.Connected, p.Problem = "p", "app", true, "no primary"
		s.Proxies = []protocol.Proxy{p}
		if got := Incidents(s); len(got) != 1 || got[0].Kind != kind || len(got[0].Symptoms) != 1 {
			t.Errorf("%s is told as %+v", kind, got)
		}
	}
}

func TestForcedFailoverSaysThatCommitsAreLost(t *testing.T) {
	f := primaryChange(oneNode(), api.Phases{From: "a", To: "b", Forced: true})
	if !strings.Contains(f.Text, "was forced") || strings.Contains(f.Meaning, "was kept") { // only the text shows under another fault
		t.Error(f.Text, f.Meaning)
	}
	s := oneNode()
	s.Failovers = []api.Phases{{Forced: true}}
	if text := whereCommitsAre(s); !strings.HasPrefix(text, "The forced failover") {
		t.Error(text)
	}
}
