package lifecycle

import (
	"net"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/testutil/clustertest"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// loseMajority kills the primary and one standby. The pause keeps the roles as they are meanwhile.
func loseMajority(c *clustertest.Cluster) (survivor *clustertest.Node, lost []*clustertest.Node) {
	c.Primary().MustRun("pause")
	c.AwaitHealthy()
	standbys := c.Standbys()
	lost = []*clustertest.Node{c.Primary(), standbys[1]}
	for _, n := range lost {
		n.Kill()
	}
	return standbys[0], lost
}

// killAt starts a recovery and kills the survivor once its state directory has a matching file.
// The lost node's port is silent meanwhile, as without power, so each check takes its timeout.
func killAt(t *testing.T, c *clustertest.Cluster, n, lost *clustertest.Node, pattern string) {
	t.Helper()
	silent, err := net.Listen("tcp", net.JoinHostPort(lost.Host, strconv.Itoa(c.AgentPort)))
	must(t, err)
	defer func() { _ = silent.Close() }()
	background(t, n, "cluster", "recover", "--yes")
	for deadline := time.Now().Add(clustertest.Timeout); ; time.Sleep(time.Millisecond) {
		if found, _ := filepath.Glob(filepath.Join(n.StateDir(), pattern)); len(found) > 0 {
			break
		}
		if time.Now().After(deadline) {
			t.Fatalf("the recovery did not write %s", pattern)
		}
	}
	n.Kill()
}

// interruptedRecovery lets the majority go on after a recovery was killed.
// Only two voters run meanwhile, so a stall of either would interrupt a command under the default timeouts.
func interruptedRecovery(t *testing.T, pattern string) {
	c := clustertest.Start(t, clustertest.Patient)
	survivor, lost := loseMajority(c)
	killAt(t, c, survivor, lost[0], pattern)
	for _, n := range lost {
		n.Start()
	}
	insert(c)
	c.Primary().MustRun("resume")
	survivor.Start()
	c.AwaitMembers("a", "b", "c")
	expectRows(t, c.Primary(), "100")
}

func TestOldRecoveryIsRolledBack(t *testing.T) {
	t.Parallel()
	interruptedRecovery(t, "recovery.json")
}

func TestRecoveryIsRolledBackAtEveryStep(t *testing.T) {
	testenv.SkipUnlessLong(t)
	for step, pattern := range map[string]string{
		"log moved": "register.before-recovery", "members revoked": "members.json", "promoted": "../pg/pg_wal/00000015.history",
	} {
		t.Run(step, func(t *testing.T) { interruptedRecovery(t, pattern) })
	}
}

func TestInterruptedRecoveryCanBeRepeated(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := clustertest.Start(t, clustertest.Options{})
	c.Primary().MustRun("cluster", "set", "--k", "2")
	insert(c)
	survivor, lost := loseMajority(c)
	killAt(t, c, survivor, lost[0], "../pg/pg_wal/00000015.history")
	survivor.Start()
	awaitLog(c, survivor, "rolling back")
	c.Eventually("the reason in status", func() error {
		if r := survivor.Run("status"); !strings.Contains(r.Stdout, "rolled back") {
			return os.ErrNotExist
		}
		return nil
	})
	survivor.MustRun("cluster", "recover", "--yes")
	expectRows(t, survivor, "100")
}

// The survivor leads Raft, and logs an election that cannot commit while the command surveys the members.
func TestRecoveryDuringTheSurvivorsElection(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := clustertest.Start(t, clustertest.Patient)
	insert(c)
	switchOver := func() {
		c.Primary().MustRun("switchover", c.Standbys()[0].Name)
		c.AwaitHealthy()
	}
	leadsRaft := func(n *clustertest.Node) bool {
		log, err := os.ReadFile(n.LogFile())
		must(t, err)
		return strings.Contains(string(log), "propose: switchover")
	}
	switchOver()
	if leadsRaft(c.Primary()) {
		switchOver()
	}
	standbys := c.Standbys()
	survivor, other := standbys[0], standbys[1]
	if leadsRaft(other) {
		survivor, other = other, survivor
	}
	c.Primary().Kill()
	time.Sleep(2 * time.Second) // half the failure timeout, so the other standby still seems alive when that ends
	other.Kill()
	survivor.MustRun("cluster", "recover", "--yes")
	expectRows(t, survivor, "100")
}

func TestNoRecoveryBesideALivePrimary(t *testing.T) {
	t.Parallel()
	c := clustertest.Start(t, clustertest.Patient)
	primary, standbys := c.Primary(), c.Standbys()
	survivor, other := standbys[0], standbys[1]
	primary.MustRun("pause")
	c.Await("the pause", func(s api.Status) bool { return s.Paused })
	primary.StopAgent()
	other.StopAgent()
	expectRefusal(t, survivor, "is streaming WAL from "+primary.Name, "cluster", "recover", "--yes")

	// Without a stream, the primary's port is the evidence.
	other.Kill()
	survivor.Kill()
	survivor.Start()
	c.Eventually("the agent", func() error { _, err := survivor.Status(); return err })
	expectRefusal(t, survivor, "Postgres on "+primary.Name+" answers", "cluster", "recover", "--yes")

	primary.Kill()
	survivor.MustRun("cluster", "recover", "--yes")
}

// Each of two survivors is recovered while the other is off. The later recovery wins.
func TestTwoRecoveriesMeet(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := clustertest.Start(t, clustertest.Options{})
	first, lost := loseMajority(c)
	first.MustRun("cluster", "recover", "--yes")
	first.Kill()
	second := lost[0]
	second.Start()
	c.Eventually("the agent", func() error { _, err := second.Status(); return err })
	second.MustRun("cluster", "recover", "--yes")
	insert(c)
	first.Start()
	if code := first.AwaitExit(); code != 4 {
		t.Errorf("the earlier survivor exited with code %d", code)
	}
	expectRows(t, second, "100")
}

// The superuser's socket is open before a recovery is final, and a rollback discards what it wrote.
func TestProvisionalRecoveryAcknowledgesNothing(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := clustertest.Start(t, clustertest.Options{})
	survivor, lost := loseMajority(c)
	silent, err := net.Listen("tcp", net.JoinHostPort(lost[0].Host, strconv.Itoa(c.AgentPort))) // see killAt
	must(t, err)
	defer func() { _ = silent.Close() }()
	background(t, survivor, "cluster", "recover", "--yes")
	var names []string
	for deadline := time.Now().Add(clustertest.Timeout); len(names) == 0 && time.Now().Before(deadline); time.Sleep(10 * time.Millisecond) {
		names, _ = survivor.Query("postgres", "SELECT current_setting('synchronous_standby_names') WHERE NOT pg_is_in_recovery()")
	}
	if _, err := os.Stat(filepath.Join(survivor.StateDir(), "recovery.json")); err != nil || len(names) == 0 || names[0] == "" {
		t.Errorf("the promoted survivor has synchronous_standby_names %q; its unfinished recovery: %v", names, err)
	}
	insert(c)
}

// The command cannot know whether a recovery became final before its agent died.
func TestRecoverWarnsWhenItsAgentDies(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := clustertest.Start(t, clustertest.Options{})
	survivor, lost := loseMajority(c)
	silent, err := net.Listen("tcp", net.JoinHostPort(lost[0].Host, strconv.Itoa(c.AgentPort))) // see killAt
	must(t, err)
	defer func() { _ = silent.Close() }()
	result := make(chan clustertest.Result, 1)
	go func() { result <- survivor.Run("cluster", "recover", "--yes") }()
	c.Eventually("the new Raft log", func() error {
		_, err := os.Stat(filepath.Join(survivor.StateDir(), "register.before-recovery"))
		return err
	})
	survivor.Kill()
	if r := <-result; r.Code != 2 || !strings.Contains(r.Stderr, "Keep the other members off") || !strings.Contains(r.Stderr, "stopped answering") {
		t.Error(r)
	}
}
