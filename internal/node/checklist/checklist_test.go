package checklist

import (
	"slices"
	"strings"
	"testing"

	"github.com/holdfast-db/holdfast/internal/alarm"
	"github.com/holdfast-db/holdfast/internal/infra/notify"
	"github.com/holdfast-db/holdfast/internal/measure/audit"
	"github.com/holdfast-db/holdfast/internal/node/api"
)

func TestEachFaultIsNamed(t *testing.T) {
	sound := func() Facts {
		f := Facts{Status: api.Status{Cluster: "orders", Known: true, Mode: "required", Primary: "a"}}
		for _, name := range []string{"a", "b", "c"} {
			f.Status.Members = append(f.Status.Members, api.Member{Node: name, Role: api.RoleStandby, Zone: name, Voter: true, Answers: true})
		}
		f.Settings = api.SettingsList{Settings: map[string]string{"shared_buffers": "4GB"}, Members: []api.MemberReply{{Node: "a"}},
			HBA: []string{"hostssl all all 10.0.0.0/24 scram-sha-256", "host all all 127.0.0.1/32 trust", "host all all all reject"}}
		return f
	}
	for check, spoil := range map[string]func(*Facts){
		"mode":               func(f *Facts) { f.Status.Mode = "preferred" },
		"zones":              func(f *Facts) { f.Status.Members[1].Zone = "a" },
		"never-verified":     func(f *Facts) { f.Status.Archive.Backups = 1 },
		"synchronous-commit": func(f *Facts) { f.Status.Lowered = []string{"role app: off"} },
		"unlogged-table":     func(f *Facts) { f.Status.Unlogged = []string{"app.public.cache"} },
		"logical-slot":       func(f *Facts) { f.LostSlots = []string{"cdc"} },
		"member-down":        func(f *Facts) { f.Status.Members[2].Answers = false },
		"config-invalid":     func(f *Facts) { f.Status.Members[2].Alarms = alarm.Active{"config-invalid": "a typo"} },
		"no-ping":            func(f *Facts) { f.Status.Members[0].Notify.Receivers = []notify.Receiver{{Channel: notify.ByEmail}} },
		"disk-room":          func(f *Facts) { f.Status.Members[0].Disks = []api.Volume{{Name: "data", Size: 100, Free: 40}} },
		"memory":             func(f *Facts) { f.Settings.Settings = nil },
		"no-password":        func(f *Facts) { f.Settings.HBA = []string{"hostssl all all 10.0.0.0/24 trust"} },
		"no-tls":             func(f *Facts) { f.Settings.HBA = []string{"host all all samenet ldap ldapbindpasswd=hunter2"} },
	} {
		has := func(f Facts) bool {
			return slices.ContainsFunc(Check(f).Findings, func(found audit.Finding) bool { return found.Check == check })
		}
		spoiled := sound()
		spoil(&spoiled)
		if text := Check(spoiled).Text(); has(sound()) || !has(spoiled) || strings.Contains(text, "hunter2") {
			t.Errorf("%s:\n%s", check, text)
		}
	}
}

func TestUnknownIsNotReady(t *testing.T) {
	if r := Check(Facts{Status: api.Status{Cluster: "orders"}}); !r.AtRisk && !r.Undecided {
		t.Error(r.Text())
	}
}
