package node

import (
	"fmt"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/node/backup"
	"github.com/holdfast-db/holdfast/internal/sys/priority"
	"github.com/holdfast-db/holdfast/internal/testutil/clustertest"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// postgresOf returns the postmaster and its children.
func postgresOf(n *clustertest.Node) (pids []int) {
	all, _ := n.Query("postgres", `SELECT split_part(pg_read_file('postmaster.pid'), E'\n', 1) UNION ALL
		SELECT pid::text FROM pg_stat_activity WHERE backend_type IN ('checkpointer', 'background writer', 'walwriter')`)
	for _, text := range all {
		pid, _ := strconv.Atoi(text)
		pids = append(pids, pid)
	}
	return pids
}

// checkNice requires one nice value for every thread of the agent, and another for Postgres.
func checkNice(n *clustertest.Node, agent, postgres int) error {
	agents, server := agentsOf(n.ConfigFile()), postgresOf(n)
	if len(agents) != 1 || len(server) != 4 {
		return fmt.Errorf("found the agents %v and the server %v", agents, server)
	}
	threads, _ := filepath.Glob(agents[0] + "/task/*")
	for _, thread := range threads {
		if tid, _ := strconv.Atoi(filepath.Base(thread)); priority.Of(tid).Nice != agent {
			return fmt.Errorf("a thread of the agent has the nice value %d, want %d", priority.Of(tid).Nice, agent)
		}
	}
	if i := slices.IndexFunc(server, func(pid int) bool { return priority.Of(pid).Nice != postgres }); i >= 0 {
		return fmt.Errorf("process %d of Postgres has the nice value %d, want %d", i, priority.Of(server[i]).Nice, postgres)
	}
	return nil
}

// niceOfBackup takes a backup, and returns the last nice value that it saw on the agent's worker.
func niceOfBackup(t *testing.T, n *clustertest.Node) (nice int) {
	agent, nice := filepath.Base(agentsOf(n.ConfigFile())[0]), math.MinInt
	done := make(chan clustertest.Result, 1)
	go func() { done <- n.Run("backup", "create") }()
	for ; len(done) == 0; time.Sleep(20 * time.Millisecond) {
		lists, _ := filepath.Glob("/proc/" + agent + "/task/*/children")
		for _, list := range lists {
			children, _ := os.ReadFile(list)
			for child := range strings.FieldsSeq(string(children)) {
				pid, _ := strconv.Atoi(child)
				level := priority.Of(pid)
				if args, _ := os.ReadFile("/proc/" + child + "/cmdline"); strings.Contains(string(args), backup.WorkerCommand) {
					nice = level.Nice
				}
			}
		}
	}
	if r := <-done; r.Code != 0 {
		t.Fatal(r)
	}
	return nice
}

// Root raises the agent. Without CAP_SYS_NICE, the next agent lowers the Postgres that it finds.
func TestAgentHasPrecedence(t *testing.T) {
	testenv.SkipUnlessLong(t)
	if os.Geteuid() != 0 || priority.Of(os.Getpid()).Nice > 4 {
		testenv.SkipMissing(t, "root", "run it as root, without nice")
	}
	setpriv, usual := testenv.Program(t, "setpriv"), priority.Of(os.Getpid()).Nice
	c := clustertest.Start(t, clustertest.Options{Nodes: []string{"a"}, InitFlags: []string{"--archive", t.TempDir()}})
	n := c.Nodes[0]
	c.Eventually("a raised agent", func() error { return checkNice(n, max(usual-15, -20), usual) })
	before := postgresOf(n)
	if nice := niceOfBackup(t, n); nice != usual {
		t.Errorf("a backup runs at the nice value %d, want %d", nice, usual)
	}

	n.StopAgent()
	n.Start(setpriv, "--bounding-set=-sys_nice")
	c.Eventually("a lowered Postgres", func() error { return checkNice(n, usual, usual+10) })
	if after := postgresOf(n); after[0] != before[0] {
		t.Errorf("Postgres was restarted: %v became %v", before, after)
	}
}
