package dba

import (
	"os"
	"slices"
	"strconv"
	"syscall"
	"testing"

	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/testutil/clustertest"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// promoteBehindAgents kills the primary and runs pg_promote() on all standbys before their agents
// can react, as an administrator in a hurry might.
func (s *scenario) promoteBehindAgents() (former *clustertest.Node) {
	former, standbys := s.Primary(), s.Standbys()
	s.load.AwaitWrites()
	for _, n := range standbys {
		n.SignalAgent(syscall.SIGSTOP)
	}
	former.Kill()
	for _, n := range standbys {
		n.Exec("postgres", "SELECT pg_promote()")
		n.Exec("app", "SET synchronous_commit = local", "CREATE TABLE only_on_"+n.Name+" ()")
	}
	for _, n := range standbys {
		n.SignalAgent(syscall.SIGCONT)
	}
	return former
}

// requireOneHistory brings the former primary back and checks that no write is lost, and that
// every standby has the primary's tables and rows.
func (s *scenario) requireOneHistory(former *clustertest.Node) {
	s.t.Helper()
	s.load.AwaitWrites()
	former.Start()
	s.AwaitHealthy()
	s.load.Verify()
	const content = `(SELECT string_agg(tablename, ',' ORDER BY tablename) FROM pg_tables WHERE schemaname = 'public') || (SELECT sum(id) FROM public.ledger)`
	for _, n := range s.Standbys() {
		s.Eventually("the same content on "+n.Name, func() error {
			want := s.Primary().Exec("app", "SELECT "+content)
			_, err := n.Query("app", "SELECT 1 / ("+content+" = '"+want+"')::int")
			return err
		})
	}
}

func TestOnlyCandidatePromotedByHand(t *testing.T) {
	testenv.SkipUnlessLong(t)
	s := startScenario(t, clustertest.Options{Nodes: []string{"a", "b", "w,witness"}})
	s.requireOneHistory(s.promoteBehindAgents())
}

// Both standbys take timeline 2, often at the same LSN.
func TestAllStandbysPromotedByHand(t *testing.T) {
	testenv.SkipUnlessLong(t)
	s := startScenario(t, clustertest.Options{})
	s.requireOneHistory(s.promoteBehindAgents())
}

// The standby takes the number that the election has just given to another node. In the second
// case it is the elected node itself.
func TestPromotedByHandDuringFailover(t *testing.T) {
	testenv.SkipUnlessLong(t)
	for _, who := range []string{"other", "elected"} {
		t.Run(who, func(t *testing.T) {
			s := startScenario(t, clustertest.Options{})
			former, standbys := s.Primary(), s.Standbys()
			replay := map[string]int{} // stopping these holds up any promotion
			for _, n := range standbys {
				replay[n.Name], _ = strconv.Atoi(n.Exec("postgres", "SELECT pid FROM pg_stat_activity WHERE backend_type = 'startup'"))
			}
			signalReplay := func(n *clustertest.Node, sig syscall.Signal) {
				if pid := replay[n.Name]; pid <= 0 || syscall.Kill(pid, sig) != nil {
					t.Logf("the startup process of %s is gone", n.Name)
				}
			}
			for _, n := range standbys {
				signalReplay(n, syscall.SIGSTOP)
			}
			s.load.AwaitWrites()
			former.Kill()
			elected := s.Await("an election", func(st api.Status) bool { return !st.Electing && st.Primary != former.Name }).Primary
			n := standbys[slices.IndexFunc(standbys, func(n *clustertest.Node) bool { return (n.Name == elected) == (who == "elected") })]
			n.Exec("postgres", "SELECT pg_promote(false)")
			signalReplay(n, syscall.SIGCONT)
			s.Eventually("the promotion of "+n.Name, func() error { _, err := os.Stat(n.DataDir() + "/pg_wal/00000002.history"); return err })
			for _, n := range standbys {
				signalReplay(n, syscall.SIGCONT)
			}
			s.requireOneHistory(former)
		})
	}
}
