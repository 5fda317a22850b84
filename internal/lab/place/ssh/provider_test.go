package ssh

import (
	"strings"
	"testing"

	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/infra/remote"
	"github.com/holdfast-db/holdfast/internal/lab/place"
)

func TestStudySection(t *testing.T) {
	// Each value is part of the error, or of the reason why faults are refused.
	for section, want := range map[string]string{
		`{}`:                                 "needs a list of servers",
		`{hosts: [{host: -v}]}`:              "not an ssh destination",
		`{hosts: [{host: a}], postgres: 12}`: "from 13",
		`{hosts: [{host: a}], client: {host: a}}`:                              "listed twice",
		`{hosts: [{host: a, address: db1}]}`:                                   "not an IP address",
		`{hosts: [{host: a, power_on: x}]}`:                                    "set both",
		`{hosts: [{host: a, disks: {d: ~/lab}}]}`:                              "not an absolute path",
		`{hosts: [{host: a, disposable: true}]}`:                               "add a `client`",
		`{hosts: [{host: a, disposable: true}, {host: b}], client: {host: c}}`: "`disposable: true` on b",
		`{hosts: [{host: a, disposable: true}], client: {host: c}}`:            "faults allowed",
	} {
		study, err := config.ParseStudy("s.yaml", []byte("study: s\nplace: ssh\nsetups: [{setup: pg-single}]\nexperiments: [{experiment: commit}]\nssh: "+section))
		if err != nil {
			t.Fatal(err)
		}
		got := "faults allowed"
		if p, err := newProvider(place.Options{Study: study}); err != nil {
			got = err.Error()
		} else if c := p.Capabilities(); !c.Has(place.CanFault) {
			got = c.Hints[place.CanFault]
		}
		if !strings.Contains(got, want) {
			t.Errorf("%s: got %q, want %q", section, got, want)
		}
	}
}

func TestPreflightCountsDRBD(t *testing.T) {
	f := &Fleet{Servers: []*Server{{Binary: "holdfast"}}}
	v := survey{
		Facts: remote.Facts{Listening: []int{7438}}, workDir: remote.Dir{State: remote.DirMissing},
		disks: map[string]remote.Dir{"d": {FreeBytes: 1 << 30}},
	}
	got := strings.Join(f.problems(0, v, place.Needs{
		HostSpace: 500 << 20, Uses: []place.Capability{place.CanMirror}, Deployments: [][]place.HostSpec{{{Disk: "d", Volume: place.Replicated}}},
	}), "\n")
	if !strings.Contains(got, "port 7438") || !strings.Contains(got, "needs 1574 MiB") {
		t.Error(got)
	}
}
