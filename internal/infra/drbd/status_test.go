package drbd

import (
	"reflect"
	"strings"
	"testing"
)

// One state in the three forms that DRBD 9 prints. These samples follow
// drbdsetup's source; they were not recorded from a server.
var forms = []string{`r0 role:Primary
  disk:UpToDate quorum:yes
  b role:Secondary
    replication:SyncSource peer-disk:Inconsistent done:39.00
  c role:Secondary
    peer-disk:Diskless peer-client:yes
`, "r0 node-id:0\r\n    role:\x1b[1mPrimary\x1b[0m suspended:no" + `
    write-ordering:flush
  volume:0 minor:1000 disk:UpToDate backing_dev:/dev/vg/r0
      quorum:yes
      size:1048576 blocked:no
  b node-id:1 connection:Connected role:Secondary congested:no
    volume:0 replication:SyncSource peer-disk:Inconsistent done:39.00
        resync-suspended:no
  c node-id:2 connection:Connected
      role:Secondary
    volume:0 replication:Established peer-disk:Diskless peer-client:yes
`, `[{"name":"r0","role":"Primary","suspended":false,"devices":[{"volume":0,"disk-state":"UpToDate","quorum":true}],"connections":[
{"name":"b","connection-state":"Connected","peer-role":"Secondary","peer_devices":[{"replication-state":"SyncSource","peer-disk-state":"Inconsistent","percent-in-sync":97.5,"percent-resync-done":39}]},
{"name":"c","connection-state":"Connected","peer-role":"Secondary","peer_devices":[{"replication-state":"Established","peer-disk-state":"Diskless","peer-client":true,"percent-in-sync":100}]}]}]`}

func TestParseStatus(t *testing.T) {
	want := []Resource{{Name: "r0", Role: Primary, Devices: []Device{{Disk: UpToDate, Quorum: new(true)}}, Peers: []Peer{
		{"b", Connected, "Secondary", []PeerDevice{{Replication: "SyncSource", Disk: "Inconsistent", Done: 39}}},
		{"c", Connected, "Secondary", []PeerDevice{{Replication: Established, Disk: Diskless, Client: true}}},
	}}}
	for _, form := range forms {
		if got, err := ParseStatus([]byte(form)); err != nil || !reflect.DeepEqual(got, want) {
			t.Errorf("%s\ngot %+v, %v", form, got, err)
		}
	}
}

func TestParseStatusRejectsOtherOutput(t *testing.T) {
	for _, text := range []string{
		"+------+\n| pvc-1 | node-a | 7000 | InUse | Ok | UpToDate |\n",
		`[{"resources":[{"name":"pvc-1"}]}]`,
		"version: 8.4.11 (api:1/proto:86-101)\n 0: cs:Connected ro:Primary/Secondary ds:UpToDate/UpToDate C r-----\n",
	} {
		if got, err := ParseStatus([]byte(text)); err == nil {
			t.Errorf("%q was read as %+v", text, got)
		}
	}
}

func FuzzParseStatus(f *testing.F) {
	for _, form := range forms {
		f.Add([]byte(form))
	}
	f.Fuzz(func(t *testing.T, data []byte) {
		if resources, err := ParseStatus(data); err != nil && resources != nil {
			t.Errorf("resources %v beside the error %v", resources, err)
		}
	})
}

func TestParseStatusLimit(t *testing.T) {
	for _, text := range []string{"[" + strings.Repeat("{},", 1_000_001) + "{}]", strings.Repeat("r role:Primary\n", 1_000_001)} {
		if _, err := ParseStatus([]byte(text)); err == nil || !strings.Contains(err.Error(), "limit of 1000000") {
			t.Errorf("%.20s: %v", text, err)
		}
	}
}
