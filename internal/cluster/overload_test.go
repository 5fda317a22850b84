package cluster

import (
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/alarm"
)

func TestLateProbe(t *testing.T) {
	const s, every, never = time.Second, time.Second / 3, 5 * time.Minute
	storm, blocked := Load{CPUs: 1, Runnable: 45}, Load{CPUs: 2, Blocked: 3}
	for _, c := range []struct {
		name       string
		suspect    time.Duration
		late       ProbeLate
		fails      time.Duration // since the probe began, to the nearest second
		overloaded bool
	}{
		{"hung disk", s / 2, ProbeLate{Accepting: true, Load: blocked}, s, false},
		{"hung disk, patient", 5 * s, ProbeLate{Accepting: true, Load: blocked}, 6 * s, false},
		{"hung disk without counters", s / 2, ProbeLate{Accepting: true, Unmetered: true, Load: blocked}, 4 * s, false},
		{"hung disk in a storm", s / 2, ProbeLate{Accepting: true, Load: storm}, 4 * s, true},
		{"commit hangs on an idle host", s / 2, ProbeLate{Accepting: true, DiskWorks: true}, s, false},
		{"slow disk", s / 2, ProbeLate{WALAdvanced: true, Load: blocked}, never, true},
		{"saturated disk", s / 2, ProbeLate{Accepting: true, DiskWorks: true, Load: blocked}, 64 * s, true},
		{"frozen postmaster", s / 2, ProbeLate{LoggingIn: true, WALAdvanced: true, DiskWorks: true}, 3 * s, false},
		{"frozen postmaster in a storm", s / 2, ProbeLate{LoggingIn: true, WALAdvanced: true, Load: storm}, 4 * s, true},
		{"slow logins", s / 2, ProbeLate{LoggingIn: true, Accepting: true, WALAdvanced: true}, 31 * s, false},
		{"storm", s / 2, ProbeLate{Accepting: true, DiskWorks: true, Load: storm}, 64 * s, true},
		{"other programs take the CPUs", s / 2, ProbeLate{Accepting: true, DiskWorks: true, Load: Load{CPUs: 2, Runnable: 1, RunQueue: 30}}, 64 * s, true},
	} {
		m := &machine{State: New(Config{Self: "a", Timing: Timing{Suspect: c.suspect, Stall: 3 * s, Grace: s}})}
		for round := range 2 {
			began := m.now
			for m.probeOK && m.now-began < never {
				m.now += every
				m.probeLate(c.late)
			}
			if took := (m.now - began).Round(s); took != c.fails || m.overloaded() != c.overloaded {
				t.Errorf("%s, round %d: fails after %v, overloaded %v; want %v, %v", c.name, round, took, m.overloaded(), c.fails, c.overloaded)
			}
			m.probeEnded(Probed{OK: true})
			m.now += time.Minute
		}
	}
}

// A disk without counters gets time for a long flush only if it was slow before.
func TestStallOfADiskWithoutCounters(t *testing.T) {
	const s, every = time.Second, time.Second / 3
	stall := ProbeLate{Accepting: true, Unmetered: true, Load: Load{CPUs: 2, Blocked: 2}}
	for _, c := range []struct {
		name    string
		earlier ProbeLate
		ago     time.Duration
		fails   time.Duration
	}{
		{"slow commits before", ProbeLate{WALAdvanced: true}, 15 * s, 31 * s},
		{"slow commits long ago", ProbeLate{WALAdvanced: true}, 31 * s, 4 * s},
		{"a slow login before", ProbeLate{WALAdvanced: true, LoggingIn: true, Accepting: true}, s, 4 * s},
		{"busy CPUs before", ProbeLate{WALAdvanced: true, Load: Load{CPUs: 1, Runnable: 45}}, s, 4 * s},
	} {
		m := &machine{State: New(Config{Self: "a", Timing: Timing{Suspect: s / 2, Stall: 3 * s, Grace: s}})}
		m.now = time.Hour
		m.probeLate(c.earlier)
		m.probeEnded(Probed{OK: true})
		m.now += c.ago
		began := m.now
		for m.probeOK && m.now-began < time.Hour {
			m.now += every
			m.probeLate(stall)
		}
		if took := (m.now - began).Round(s); took != c.fails {
			t.Errorf("%s: fails after %v, want %v", c.name, took, c.fails)
		}
	}
}

func TestSilentStreamIsEnded(t *testing.T) {
	const s, every, never = time.Second, time.Second / 10, time.Minute
	b := Member{Node: "b", Incarnation: 1}
	for _, c := range []struct {
		name   string
		agent  *Heartbeat
		resent LSN // at each poll, below what the standby had before
		busy   bool
		ended  time.Duration
	}{
		{"host is gone", nil, 0, false, s},
		{"this host is too busy to hear it", nil, 0, true, 30 * s},
		{"Postgres is frozen", &Heartbeat{Member: b}, 0, false, 5 * s},
		{"long flush", &Heartbeat{Member: b, Healthy: true, Overloaded: true}, 0, false, 33 * s},
		{"WAL is sent again over a slow link", &Heartbeat{Member: b, Healthy: true}, 1, false, never},
	} {
		m := &machine{State: New(Config{Self: "a", Peers: []NodeID{"b"}, Timing: Timing{Suspect: s / 2, Stall: 3 * s, Grace: s}})}
		m.pg = Postgres{Running: true, Primary: true, End: 9000, Senders: []Sender{{Member: b, Named: true, Streaming: true, Flush: 10, Received: 5000}}}
		m.linksSeen()
		for m.pg.Senders[0].Received = 10; len(m.out) == 0 && m.now < never; m.linksSeen() {
			m.now += every
			if c.agent != nil {
				m.heartbeat("b", *c.agent)
			}
			if c.busy {
				m.noteOverload(Load{CPUs: 1, Runnable: 45})
			}
			m.pg.Senders[0].Received += c.resent
		}
		if took := m.now.Round(s); took != c.ended || took < never && m.out[0] != (EndSenders{Member: b}) {
			t.Errorf("%s: %v after %v, want the end of the stream after %v", c.name, m.out, took, c.ended)
		}
	}
}

// A standby that makes progress keeps its place, but commits wait for its backlog.
func TestBacklogStallsCommits(t *testing.T) {
	const s = time.Second
	b := Member{Node: "b", Incarnation: 1}
	for behind, want := range map[LSN]bool{5: false, 30: true} { // in seconds of WAL
		m := &machine{State: New(Config{Self: "a", Peers: []NodeID{"b"}, Timing: Timing{Suspect: s / 2, Stall: 3 * s, Grace: s}})}
		m.cluster.S, m.cluster.K, m.lead.phase = []Member{b}, 1, leadOpen
		for second := LSN(1); second <= 20; second++ {
			m.now += s
			m.pg = Postgres{Running: true, Primary: true, End: 100 + second, Senders: []Sender{{Member: b, Named: true, Streaming: true, Flush: 1, Received: 100 + second - behind}}}
			m.linksSeen()
			m.tellStall()
		}
		if stalled := m.alarms.has(alarm.Stalled); stalled != want || !m.link(b).ok {
			t.Errorf("%d s behind: stalled is %v, and the stream is %+v", behind, stalled, m.link(b))
		}
	}
}
