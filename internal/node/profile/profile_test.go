package profile

import (
	"os"
	"regexp"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/node/transport"
)

func TestDefaultProfile(t *testing.T) {
	const s, ms = time.Second, time.Millisecond
	want := cluster.Timing{Heartbeat: 100 * ms, Suspect: 500 * ms, Stall: 3 * s, Veto: 2 * s, Grace: s, SelfFence: 2 * s, Remove: 2 * s,
		Steady: s, Degrade: 10 * s, Retry: 500 * ms, Handover: 5 * s, BackupStop: 3 * s, Spare: 24 * time.Hour}
	if got := Of(&config.Node{}).Timing(0, config.Timing{Degrade: "10s", Remove: "2s"}); got != want {
		t.Errorf("timing = %+v, want %+v", got, want)
	}
}

func TestPatientTimersOutlastPause(t *testing.T) {
	unit, err := os.ReadFile("../../../packaging/holdfast-node@.service")
	if err != nil {
		t.Fatal(err)
	}
	watchdog, err := time.ParseDuration(string(regexp.MustCompile(`WatchdogSec=(\d+)`).FindSubmatch(unit)[1]) + "s")
	if err != nil {
		t.Fatal(err)
	}
	p := Of(&config.Node{Profile: config.ProfilePatient})
	raft, core := p.RaftTimers(), p.Timing(0, config.Timing{})
	for name, d := range map[string]time.Duration{
		"Raft heartbeat": raft.Heartbeat, "Raft lease": raft.Lease, "suspect": core.Suspect, "probe": p.Patience,
		"self-fence": core.SelfFence - core.Suspect/4, "handover": core.Handover, "shutdown": core.BackupStop,
		"guard": p.GuardTimeout(), "watchdog": watchdog / 2,
	} {
		if need := toleratedPause + transport.DialTimeout + core.Heartbeat; d <= need {
			t.Errorf("%s is %v, want more than %v", name, d, need)
		}
	}
	if want := Of(&config.Node{}).base.Pulse(); raft.Pulse() != want || core.Heartbeat != want {
		t.Errorf("heartbeats every %v and %v; members with the default profile expect %v", raft.Pulse(), core.Heartbeat, want)
	}
}
