package backup

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/testutil/clustertest"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// majority is a cluster without an archive. Two members have an image from before the commit "b".
type majority struct {
	imaged
	image    clustertest.Image
	reverted []*clustertest.Node
	stayed   *clustertest.Node
}

func newMajority(t *testing.T, primaryStays bool, then func(imaged)) majority {
	testenv.SkipUnlessLong(t)
	t.Parallel()
	c := majority{imaged: imaged{fixture: newPatientCluster(t, clustertest.Options{})}}
	c.Bootstrap()
	c.Primary().Exec(clustertest.AppUser, "CREATE TABLE public.marks (mark text)")
	c.mark("a")
	nodes := append([]*clustertest.Node{c.Primary()}, c.Standbys()...)
	c.stayed, c.reverted = nodes[2], nodes[:2]
	if primaryStays {
		c.stayed, c.reverted = nodes[0], nodes[1:]
	}
	c.awaitMarks(nodes, "a")
	c.image = c.Snapshot(c.reverted...)
	then(c.imaged)
	c.mark("b")
	c.awaitMarks(nodes, "ab")
	confirmed := filepath.Join(c.Primary().StateDir(), "confirmed-lsn")
	for range 2 {
		before, _ := os.ReadFile(confirmed)
		c.mark("")
		c.Eventually("a newer confirmed position", func() error {
			if now, err := os.ReadFile(confirmed); err == nil && string(now) == string(before) {
				return os.ErrNotExist
			}
			return nil
		})
	}
	return c
}

func (c imaged) awaitMarks(nodes []*clustertest.Node, want string) {
	for _, n := range nodes {
		c.Eventually(want+" on "+n.Name, func() error {
			if rows, err := n.Query(clustertest.AppUser, marksSQL); err != nil || rows[0] != want {
				return fmt.Errorf("it has %q: %v", rows, err)
			}
			return nil
		})
	}
}

// readSetAside follows the manual's procedure.
func (c imaged) readSetAside(n *clustertest.Node) string {
	found, _ := filepath.Glob(n.DataDir() + ".set-aside-*")
	if len(found) == 0 {
		return ""
	}
	const script = `set -e; tmp=$(mktemp -d); trap '"$1/pg_ctl" -D $tmp -m immediate stop >/dev/null; rm -r $tmp' EXIT
printf "data_directory='$0'\nhba_file='$tmp/hba'\nlisten_addresses=''\nunix_socket_directories='$tmp'\n" > $tmp/postgresql.conf
echo 'local all all peer' > $tmp/hba && touch $tmp/pg_ident.conf
touch $0/standby.signal
"$1/pg_ctl" -D $tmp -l $tmp/log -o '-c hot_standby=off' start >/dev/null || cat $tmp/log
while [ -e $0/postmaster.pid ] && ! "$1/pg_isready" -q -h $tmp; do
  "$1/pg_ctl" -D $0 promote >>$tmp/log 2>&1 || sleep 1
done
"$1/psql" -h $tmp -Atc "$2" app || { cat $tmp/log; exit 1; }`
	args := []string{"sh", "-c", script, found[0], c.BinDir, marksSQL}
	if os.Geteuid() == 0 {
		args = append([]string{"runuser", "-u", "postgres", "--"}, args...)
	}
	cmd := exec.CommandContext(c.t.Context(), args[0], args[1:]...)
	cmd.Dir = "/"
	out, err := cmd.CombinedOutput()
	if err != nil {
		c.t.Fatalf("%v: %s", err, out)
	}
	return strings.TrimSpace(string(out))
}

// The third member is off while the reverted majority accepts writes. Either history may win.
func TestRevertedMajorityGoesOnAlone(t *testing.T) {
	testenv.SkipUnlessLong(t)
	nothing := func(imaged) {}
	for name, test := range map[string]struct {
		primaryStays  bool
		before, after func(imaged)
	}{
		"a standby returns behind": {false, nothing, func(c imaged) { c.fillSegments(1) }},
		"a standby returns ahead":  {false, func(c imaged) { c.fillSegments(2) }, nothing},
		"the primary returns":      {true, nothing, nothing},
		"the primary has much to redo": {true, func(c imaged) {
			c.Primary().Exec(clustertest.AppUser, "CHECKPOINT", "CREATE TABLE bulk AS SELECT generate_series(1, 1000000)")
		}, nothing},
		"after a switchover was lost": {false, imaged.switchOver, nothing},
	} {
		t.Run(name, func(t *testing.T) {
			c := newMajority(t, test.primaryStays, test.before)
			c.kill(c.Nodes...)
			c.revert(c.image, c.reverted...)
			c.boot(c.reverted...)
			c.mark("x")
			test.after(c.imaged)
			c.boot(c.stayed)
			c.awaitAlarm("data-set-aside", true)
			c.AwaitHealthy()
			kept := c.Primary().Exec(clustertest.AppUser, marksSQL)
			c.awaitMarks(c.Nodes, kept)
			other, found := map[string]string{"ab": "ax", "ax": "ab"}[kept], false
			for _, n := range c.Nodes {
				found = found || c.readSetAside(n) == other
			}
			if other == "" || !found {
				t.Errorf("the cluster has %q, and no directory that was set aside has the other history", kept)
			}
		})
	}
}

func TestRevertedMajorityMeetsTheThirdMember(t *testing.T) {
	testenv.SkipUnlessLong(t)
	for name, since := range map[string]func(imaged){"same epoch": func(imaged) {}, "after a switchover": imaged.switchOver} {
		t.Run(name, func(t *testing.T) {
			c := newMajority(t, false, since)
			c.revert(c.image, c.reverted...)
			c.boot(c.reverted...)
			c.Eventually("an alarm or a primary", func() error {
				s, err := c.stayed.Status()
				if err == nil && votersBehind(s) == len(c.reverted) { // both heard from the third member first
					c.recoverAndReplace()
				} else if err == nil && !s.Open && (!hasAlarm(s, "amnesiac") || !hasAlarm(s, "no-promotion")) {
					err = errors.New(c.stayed.MustRun("status"))
				} else if err == nil && !s.Open {
					c.stayed.MustRun("failover", "--allow-data-loss", "--yes", c.stayed.Name)
				}
				return err
			})
			c.AwaitHealthy()
			c.awaitMarks(append(c.Standbys(), c.Primary()), "ab")
		})
	}
}

// Each reverted member learns that its Raft log is old before it hears from the other.
func TestRevertedMajorityCannotVote(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := newMajority(t, false, imaged.switchOver)
	c.revert(c.image, c.reverted...)
	for _, n := range c.reverted {
		c.boot(n)
		c.Eventually("the alarm of "+n.Name, func() error {
			if !strings.Contains(c.log(n), "kind=voter-behind") {
				return os.ErrNotExist
			}
			return nil
		})
		n.SignalAgent(syscall.SIGSTOP)
	}
	for _, n := range c.reverted {
		n.SignalAgent(syscall.SIGCONT)
	}
	c.Eventually("both alarms", func() error {
		s, err := c.stayed.Status()
		if err == nil && votersBehind(s) < len(c.reverted) {
			err = errors.New(c.stayed.MustRun("status"))
		}
		return err
	})
	c.recoverAndReplace()
	c.AwaitHealthy()
	c.awaitMarks(append(c.Standbys(), c.Primary()), "ab")
}

func votersBehind(s api.Status) (n int) {
	for _, m := range s.Members {
		if m.Alarms["voter-behind"] != "" {
			n++
		}
	}
	return n
}

// recoverAndReplace does what the alarm says, and adds two members.
func (c majority) recoverAndReplace() {
	c.wantText(c.stayed.MustRun("status"), "holdfast cluster recover")
	c.kill(c.reverted...)
	c.stayed.MustRun("cluster", "recover", "--yes")
	c.Primary()
	c.StartJoin(c.AddNode("d").Name)
	c.StartJoin(c.AddNode("e").Name)
	c.AwaitMembers(c.stayed.Name, "d", "e")
}

// Without an archive, only the primary's state directory remembers the commits.
func TestAllDataDirectoriesReverted(t *testing.T) {
	testenv.SkipUnlessLong(t)
	var image clustertest.Image
	c := newMajority(t, false, func(c imaged) { image = c.Snapshot() })
	primary := c.Primary()
	c.kill(c.Nodes...)
	for _, n := range c.Nodes {
		n.Revert(image, n.DataDir())
	}
	c.boot(c.Nodes...)
	c.awaitAlarm("data-went-back", true)
	c.switchOver()
	primary.Kill()
	c.boot(primary)
	c.awaitAlarm("data-went-back", true)
	c.must(os.Remove(filepath.Join(primary.StateDir(), "data-went-back")))
	c.awaitAlarm("data-went-back", false)
}

// The reverted primary fills the lost positions with new WAL, and is replaced before it admits clients.
func TestRevertedPrimaryIsReplacedWhileStarting(t *testing.T) {
	testenv.SkipUnlessLong(t)
	var image clustertest.Image
	c := newMajority(t, false, func(c imaged) { image = c.Snapshot() })
	primary, standbys := c.Primary(), c.Standbys()
	lostEnd := primary.Exec("postgres", "SELECT pg_current_wal_lsn()")
	c.kill(c.Nodes...)
	for _, n := range c.Nodes {
		n.Revert(image, n.DataDir())
	}
	c.freezeAgentsAtPostgresStart(primary, standbys)
	// This fails only if an election came first. The alarm is due in that case too.
	for deadline := time.Now().Add(10 * time.Second); time.Now().Before(deadline); time.Sleep(100 * time.Millisecond) {
		if _, err := primary.Query("postgres", "SELECT pg_logical_emit_message(true, 'test', repeat('x', 10000))"); err == nil {
			break
		}
	}
	for _, n := range standbys {
		n.SignalAgent(syscall.SIGCONT)
	}
	c.Eventually("another primary", func() error {
		if s, err := standbys[0].Status(); err != nil || !s.Open || s.Primary == primary.Name {
			return fmt.Errorf("the primary is %q: %v", s.Primary, err)
		}
		return nil
	})
	history, _ := os.ReadFile(filepath.Join(standbys[0].DataDir(), "pg_wal", "00000002.history"))
	t.Logf("the lost WAL ended at %s; the new history is %s", lostEnd, history)
	primary.SignalAgent(syscall.SIGCONT)
	c.awaitAlarm("data-went-back", true)
}

// freezeAgentsAtPostgresStart starts the agents, and suspends each as soon as it has started its Postgres.
func (c majority) freezeAgentsAtPostgresStart(primary *clustertest.Node, standbys []*clustertest.Node) {
	pidFile := func(n *clustertest.Node) string {
		text, _ := os.ReadFile(filepath.Join(n.DataDir(), "postmaster.pid"))
		return string(text)
	}
	stale := map[*clustertest.Node]string{}
	for _, n := range c.Nodes {
		stale[n] = pidFile(n)
	}
	c.boot(primary)
	for _, n := range standbys {
		n.Start()
	}
	for deadline := time.Now().Add(20 * time.Second); len(stale) > 0 && time.Now().Before(deadline); time.Sleep(time.Millisecond) {
		for n, old := range stale {
			if now := pidFile(n); now != "" && now != old {
				n.SignalAgent(syscall.SIGSTOP)
				delete(stale, n)
			}
		}
	}
	if _, missed := stale[primary]; missed {
		primary.SignalAgent(syscall.SIGSTOP)
	}
}
