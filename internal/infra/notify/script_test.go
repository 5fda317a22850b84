package notify_test

import (
	"context"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/alarm"
	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/infra/notify"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/node/faults"
)

var rewrite = flag.Bool("rewrite", false, "write what the scripts say now into testdata/*.txt; review it as a diff")

var (
	names = []string{"a", "b", "c"}
	began = time.Date(2026, 12, 1, 12, 0, 0, 0, time.UTC)
)

// scene is a cluster as its members report it, on the script's clock.
type scene struct {
	now      time.Time
	state    cluster.ClusterState
	members  map[string]*member
	closed   bool
	changes  []api.Failover
	plans    faults.PlanLog
	listener notify.Listener
	withheld bool

	archiveFailure string
	archiveUnknown bool // no member has heard of it from a primary
}

type member struct {
	down, stopped, draining, handingOver bool
	problem                              string
	alarms                               alarm.Active
}

func newScene() *scene {
	s := &scene{now: began, members: map[string]*member{}, listener: notify.NewListener(), state: cluster.ClusterState{Epoch: 2, Named: 2, K: 1}}
	for _, name := range names {
		s.members[name] = &member{alarms: alarm.Active{}}
		s.state.Nodes = append(s.state.Nodes, cluster.Node{ID: cluster.NodeID(name), Voter: 1})
	}
	s.state.Primary, s.state.S = directory("a"), []cluster.Member{directory("b"), directory("c")}
	return s
}

func directory(name string) cluster.Member {
	return cluster.Member{Node: cluster.NodeID(name), Incarnation: 1}
}

// do carries out a line: a command, and mostly a member.
func (s *scene) do(t *testing.T, line string) string {
	words := append(strings.Fields(line), "", "")
	switch command, m := words[0], s.members[words[1]]; command {
	case "run":
		d, _ := time.ParseDuration(words[1])
		return s.run(d)
	case "alarm":
		m.alarms[alarm.Kind(words[2])] = strings.TrimSpace(strings.Join(words[3:], " "))
	case "problem":
		m.problem = words[2]
	case "clear":
		delete(m.alarms, alarm.Kind(words[2]))
	case "down", "up":
		m.down, m.draining = command == "down", false
	case "stop-postgres", "start-postgres":
		m.stopped = command == "stop-postgres"
	case "drain":
		m.draining = true
	case "hand-over":
		m.handingOver = true
	case "close", "open":
		s.closed = command == "close"
	case "cluster-stop", "cluster-start":
		s.closed, s.state.Version = command == "cluster-stop", s.state.Version+1
		for i, name := range names {
			s.state.Nodes[i].Fenced, s.members[name].stopped = s.closed, s.closed
		}
	case "restart-agents":
		s.plans = faults.PlanLog{}
	case "archive-fails":
		s.archiveFailure = "access denied"
		s.members[string(s.state.Primary.Node)].alarms["archive-failing"] = "cannot archive WAL: access denied"
	case "forget-archive":
		s.archiveUnknown = true
	case "pause":
		s.state.Paused = true
	case "upgrade":
		s.state.Upgrade.Phase = cluster.UpgradePhase(words[1])
	case "sync":
		s.state.S, s.state.Degraded.Wall = nil, time.Duration(s.now.UnixNano())
		for _, name := range words[1 : len(words)-2] {
			s.state.S = append(s.state.S, directory(name))
		}
	case "promote":
		from := s.members[string(s.state.Primary.Node)]
		s.state.Epoch, s.state.Named = s.state.Epoch+1, s.state.Epoch+1
		s.changes = append(s.changes, api.Failover{Epoch: s.state.Epoch, From: s.state.Primary.Node, To: cluster.NodeID(words[1]),
			Began: s.now, Opened: s.now.Add(time.Second), Planned: from.handingOver})
		s.state.Primary, from.handingOver = directory(words[1]), false
	default:
		t.Fatalf("there is no command %q", command)
	}
	return ""
}

func (s *scene) run(d time.Duration) (said string) {
	for end := s.now.Add(d); s.now.Before(end); {
		s.now = s.now.Add(notify.Interval)
		status, answers := s.status()
		o := faults.Observe(status, answers, faults.Past{Since: began.Add(-time.Hour), WasOpen: true}, s.now)
		if text := s.listener.Observe(s.now, o); text != "" {
			text, _, _ = strings.Cut(text, "\n\nSent by")
			said += fmt.Sprintf("%s %s\n", s.now.Sub(began), strings.ReplaceAll(strings.ReplaceAll(text, "\n\n", "\n"), "\n", "\n    "))
		}
		if was := s.withheld; was != (o.Unhealthy != "") {
			s.withheld = !was
			said += fmt.Sprintf("%s ping: %s\n", s.now.Sub(began), map[bool]string{true: "resumes", false: "withheld"}[was])
		}
	}
	return said
}

// status is that of the first member that is up.
func (s *scene) status() (api.Status, []*api.Local) {
	asked := names[slices.IndexFunc(names, func(name string) bool { return !s.members[name].down })]
	heard := map[cluster.NodeID]cluster.Heartbeat{}
	var members []api.Member
	answers, errs := make([]*api.Local, len(names)), make([]error, len(names))
	for i, name := range names {
		m, id := s.members[name], cluster.NodeID(name)
		members = append(members, api.Member{Node: name, Role: api.RoleStandby, Address: name + ":7400"})
		if m.down {
			errs[i] = context.DeadlineExceeded
			continue
		}
		primary := id == s.state.Primary.Node
		heard[id] = cluster.Heartbeat{Version: s.state.Version, Member: directory(name), Leading: primary, Healthy: !m.stopped, Listening: !m.stopped, Draining: m.draining}
		l := &api.Local{Node: id, Known: true, ClusterState: s.state, Open: primary && !s.closed, Phase: cluster.PhaseOff, Alarms: m.alarms, Failovers: s.changes, Uptime: time.Hour,
			Postgres: cluster.Postgres{Exists: true, Incarnation: 1, Running: !m.stopped, Primary: primary, End: 1, Problem: m.problem}}
		if !primary && !m.stopped {
			l.Postgres.Upstream = s.state.Primary.Node
		}
		l.Archive.URL, l.Archive.Backups, l.Archive.CompleteUntil, l.Archive.LagSeconds = "file:///archive", 1, began, new(0.0)
		l.Archive.Failure = s.archiveFailure
		if s.archiveUnknown {
			l.Archive = api.ArchiveStatus{URL: l.Archive.URL}
		}
		answers[i] = l
	}
	primary := s.state.Primary.Node
	view := cluster.View{Known: true, ClusterState: s.state, HandingOver: s.members[string(primary)].handingOver}
	for ago := notify.Interval - time.Second; ago >= 0; ago -= time.Second { // an agent does this with each heartbeat
		s.plans.Update(primary, view, heard, s.now.Add(-ago))
	}
	answers[slices.Index(names, asked)].Plans = s.plans.Plans(s.now)
	status := api.Assemble("shop", asked, members, answers, errs)
	status.FailoverReady, status.FailoverReason = len(s.state.S) == 2 && len(heard) == 3, "a standby is missing"
	return status, answers
}

// TestScripts plays testdata/*.txt. The indented lines are what a receiver gets.
func TestScripts(t *testing.T) {
	files, _ := filepath.Glob("testdata/*.txt")
	if len(files) == 0 {
		t.Fatal("there are no scripts")
	}
	for _, file := range files {
		t.Run(filepath.Base(file), func(t *testing.T) {
			want, err := os.ReadFile(file)
			if err != nil {
				t.Fatal(err)
			}
			s, got := newScene(), ""
			for line := range strings.Lines(string(want)) {
				if strings.HasPrefix(line, " ") {
					continue
				}
				got += line
				if line == "\n" || line[0] == '#' {
					continue
				}
				for said := range strings.Lines(s.do(t, line)) {
					got += "  " + said
				}
			}
			if *rewrite {
				err = os.WriteFile(file, []byte(got), 0o644)
			} else if got != string(want) {
				err = fmt.Errorf("run it with -rewrite, and review the diff; it says now:\n%s", got)
			}
			if err != nil {
				t.Error(err)
			}
		})
	}
}
