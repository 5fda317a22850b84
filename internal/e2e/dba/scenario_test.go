package dba

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/holdfast-db/holdfast/internal/alarm"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/testutil/clustertest"
)

// scenario is a healthy cluster under a write load.
type scenario struct {
	*clustertest.Cluster
	t     *testing.T
	load  *clustertest.Load
	major int
	epoch uint64
}

// startScenario takes Postgres settings as YAML lines.
func startScenario(t *testing.T, o clustertest.Options, settings ...string) *scenario {
	t.Helper()
	c := clustertest.New(t, o)
	for _, n := range c.Nodes {
		for _, setting := range settings {
			n.EditConfig(withSetting(setting))
		}
	}
	c.Bootstrap()
	s := &scenario{Cluster: c, t: t, load: c.StartLoad(), epoch: c.AwaitHealthy().Epoch}
	s.major, _ = strconv.Atoi(c.Primary().Exec("app", "SELECT current_setting('server_version_num')::int / 10000"))
	return s
}

// awaitTrue waits until a query in the application's database returns true.
func (s *scenario) awaitTrue(n *clustertest.Node, query string) {
	s.t.Helper()
	s.Eventually(query, func() error {
		rows, err := n.Query("app", query)
		if err == nil && !slices.Equal(rows, []string{"t"}) {
			err = fmt.Errorf("%s returns %v", n.Name, rows)
		}
		return err
	})
}

func (s *scenario) awaitReplay() {
	s.t.Helper()
	end := s.Primary().Exec("app", "SELECT pg_current_wal_flush_lsn()")
	for _, n := range s.Standbys() {
		s.awaitTrue(n, "SELECT pg_last_wal_replay_lsn() >= '"+end+"'")
	}
}

// awaitAlarm waits for an alarm that contains text, or for its absence if text is empty.
func (s *scenario) awaitAlarm(n *clustertest.Node, kind alarm.Kind, text string) {
	s.t.Helper()
	s.Await(fmt.Sprintf("alarm %s on %s to be %q", kind, n.Name, text), func(status api.Status) bool {
		return slices.ContainsFunc(status.Members, func(m api.Member) bool {
			return m.Node == n.Name && m.Answers && strings.Contains(m.Alarms[kind], text) && (text != "" || m.Alarms[kind] == "")
		})
	})
}

// requireUndisturbed checks that there has been no election and no disk alarm.
func (s *scenario) requireUndisturbed() {
	s.t.Helper()
	s.load.AwaitWrites()
	if epoch := s.AwaitHealthy().Epoch; epoch != s.epoch {
		s.t.Fatalf("the epoch went from %d to %d", s.epoch, epoch)
	}
	for _, n := range s.Nodes {
		if strings.Contains(s.read(n.LogFile()), "kind=disk ") {
			s.t.Fatalf("%s raised a disk alarm", n.Name)
		}
	}
}

func (s *scenario) read(path string) string {
	s.t.Helper()
	b, err := os.ReadFile(path)
	if err != nil {
		s.t.Fatal(err)
	}
	return string(b)
}

func (s *scenario) switchTo(n *clustertest.Node) {
	s.t.Helper()
	s.Eventually("a switchover to "+n.Name, func() error {
		if s.AwaitHealthy().Primary == n.Name {
			return nil
		}
		return fmt.Errorf("%s", n.Run("switchover", n.Name))
	})
}

// failOverAndRewind kills the primary when it has unreplicated WAL, checks that it rejoins
// without a clone, and verifies the load.
func (s *scenario) failOverAndRewind() {
	s.t.Helper()
	p := s.Primary()
	file := filepath.Join(p.StateDir(), "incarnation")
	before := s.read(file)
	senders, err := p.Query("app", "SELECT pid FROM pg_stat_replication")
	if err != nil {
		s.t.Fatal(err)
	}
	for _, text := range senders {
		if pid, _ := strconv.Atoi(text); pid > 0 {
			_ = syscall.Kill(pid, syscall.SIGSTOP)
		}
	}
	p.Exec("app", "SET synchronous_commit = local", "CREATE TABLE unreplicated ()")
	p.Kill()
	s.load.AwaitWrites()
	p.Start()
	s.AwaitHealthy()
	if s.read(file) != before {
		s.t.Error("the former primary was recloned instead of rewound")
	}
	s.load.Verify()
}

// withSetting returns an edit that adds a line to postgres.settings in node.yaml.
func withSetting(setting string) func(string) string {
	return func(text string) string {
		if !strings.Contains(text, "\n  settings:\n") {
			text = strings.Replace(text, "\npostgres:\n", "\npostgres:\n  settings:\n", 1)
		}
		return strings.Replace(text, "\n  settings:\n", "\n  settings:\n    "+setting+"\n", 1)
	}
}
