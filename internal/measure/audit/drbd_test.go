package audit

import (
	"os"
	"strings"
	"testing"

	"github.com/holdfast-db/holdfast/internal/infra/drbd"
)

// checkEach expects the same findings for every resource in status.
func checkEach(t *testing.T, status, want string) {
	t.Helper()
	resources, err := drbd.ParseStatus([]byte(status))
	if err != nil || len(resources) == 0 {
		t.Fatalf("%v in\n%s", err, status)
	}
	for _, r := range resources {
		report := DRBD([]drbd.Resource{r})
		var got []string
		for _, f := range report.Findings {
			got = append(got, strings.TrimPrefix(f.Check, "drbd-"))
		}
		if safe := want == "" || want == "primary"; strings.Join(got, " ") != want || report.AtRisk == safe {
			t.Errorf("want %q for\n%s\n%s", want, status, report.Text())
		}
	}
}

func TestRecordedDRBD84(t *testing.T) {
	for name, want := range map[string]string{
		"healthy-1": "primary", "healthy-2": "",
		"resync-1": "resync primary", "resync-2": "disk resync",
		"diskless-1": "disk primary", "diskless-2": "disk",
		"split-brain-2":        "only-copy",
		"peer-down-1":          "disconnected primary",
		"resync-source-lost-2": "disk disconnected",
	} {
		status, err := os.ReadFile("testdata/" + name + ".txt")
		if err != nil {
			t.Fatal(err)
		}
		checkEach(t, string(status), want)
	}
}

func TestDRBD9(t *testing.T) {
	const (
		local      = "r0 role:Secondary\n  disk:UpToDate\n"
		peer       = "  b role:Primary\n    peer-disk:UpToDate\n"
		tieBreaker = "  c role:Secondary\n    peer-disk:Diskless peer-client:yes out-of-sync:8\n"
	)
	for _, c := range []struct{ status, want string }{
		{local + peer + tieBreaker, ""},
		{"r0 role:Secondary\n  disk:Diskless client:yes\n" + peer, ""},
		{local + tieBreaker, "only-copy"},
		{local + peer + "  c connection:Connecting\n", "disconnected"},
		{local + "  b connection:StandAlone\n", "standalone"},
		{local + peer + "        out-of-sync:4\n", "out-of-sync"},
		{local + "  b role:Primary\n    replication:Ahead peer-disk:UpToDate\n", "resync"},
		{local + "  volume:1 disk:UpToDate\n" + peer, "only-copy"},
		{"r0 role:Secondary suspended:quorum\n  disk:UpToDate quorum:no\n", "suspended no-quorum"},
	} {
		checkEach(t, c.status, c.want)
	}
}

func TestDRBDWording(t *testing.T) {
	for want, device := range map[string]drbd.PeerDevice{
		"99 % done":   {Replication: "SyncSource", Done: 99.7},
		"tie-breaker": {Replication: drbd.Established, Disk: drbd.Diskless},
	} {
		found := peerFindings(drbd.Peer{Connection: drbd.Connected, Devices: []drbd.PeerDevice{device}})
		if len(found) != 1 || !strings.Contains(found[0].Problem+found[0].Fix, want) {
			t.Errorf("want %q in %+v", want, found)
		}
	}
}
