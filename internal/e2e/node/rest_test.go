package node

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/holdfast-db/holdfast/internal/testutil/clustertest"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// restLimits bound the work of an idle agent with an archive, per second. Timers drive all of it,
// so the rates do not depend on the speed of the machine.
type restLimits struct {
	reads, writes     float64 // system calls: each query and each message to a peer is one write
	readKB, writtenKB float64
	logins            float64 // on the node's Postgres, with the test's own
}

var (
	primaryAtRest = restLimits{reads: 220, writes: 95, readKB: 50, writtenKB: 34, logins: 3.5}
	standbyAtRest = restLimits{reads: 180, writes: 72, readKB: 200, writtenKB: 25, logins: 0.8}
)

// ownMemoryAtRest is the agent's share of 64 MB. The rest is for the pages of the program file,
// of which the kernel maps as many as it sees fit.
const ownMemoryAtRest = 20 << 20

// restWindow is how long the work is counted for.
const restWindow = 3 * time.Second

// TestAtRest counts the work of idle agents. For each agent, it waits for one window within the
// limits: a cluster takes some time to settle, a few checks run only once a minute, and an agent
// that notices a stall of the machine stays active for 10 s.
func TestAtRest(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := clustertest.Start(t, clustertest.Options{InitFlags: []string{"--archive", t.TempDir()}})
	rested := make([]string, len(c.Nodes)) // the counts of each agent's window
	c.Eventually("the agents to stay within their limits", func() error {
		primary := c.Primary()
		var before []work
		for _, n := range c.Nodes {
			w, err := workOf(t, n)
			if err != nil {
				return err
			}
			before = append(before, w)
		}
		time.Sleep(restWindow)
		var errs []error
		for i, n := range c.Nodes {
			limits := standbyAtRest
			if n == primary {
				limits = primaryAtRest
			}
			after, err := workOf(t, n)
			if err != nil {
				return err
			}
			counts, over := limits.check(before[i], after)
			if len(over) == 0 {
				rested[i] = n.Name + ": " + counts
			} else if rested[i] == "" {
				errs = append(errs, fmt.Errorf("%s: %s", n.Name, strings.Join(over, ", ")))
			}
		}
		return errors.Join(errs...)
	})
	t.Log("\n" + strings.Join(rested, "\n"))
}

// check describes the work between two samples, and lists what is over its limit.
func (l restLimits) check(a, b work) (counts string, over []string) {
	var all []string
	count := func(what string, n, limit float64) {
		all = append(all, fmt.Sprintf("%.1f %s", n, what))
		if n > limit {
			over = append(over, fmt.Sprintf("%.1f %s (limit %g)", n, what, limit))
		}
	}
	seconds := b.ended.Sub(a.began).Seconds()
	count("reads/s", (b.reads-a.reads)/seconds, l.reads)
	count("writes/s", (b.writes-a.writes)/seconds, l.writes)
	count("kB read/s", (b.bytesRead-a.bytesRead)/1024/seconds, l.readKB)
	count("kB written/s", (b.bytesWritten-a.bytesWritten)/1024/seconds, l.writtenKB)
	count("logins/s", (b.logins-a.logins)/seconds, l.logins)
	ended := slices.DeleteFunc(slices.Clone(a.threads), func(id string) bool { return slices.Contains(b.threads, id) })
	count("threads ended", float64(len(ended)), 0)
	count("page faults of programs that it ran", b.childFaults-a.childFaults, 0)
	if !testenv.Race() {
		count("MB of its own", b.ownMemory/(1<<20), ownMemoryAtRest>>20)
	}
	return strings.Join(all, ", "), over
}

// work holds the counters of an agent and its Postgres.
type work struct {
	began, ended            time.Time // of the sampling
	reads, writes           float64
	bytesRead, bytesWritten float64
	logins                  float64
	childFaults             float64 // grows whenever a child process ends
	ownMemory               float64
	threads                 []string
}

// loginsSQL finds none before PostgreSQL 14.
const loginsSQL = `SELECT coalesce(sum((to_jsonb(d) ->> 'sessions')::bigint), 0) FROM pg_stat_database d`

// workOf fails while Postgres is down, as after a stall of the machine. The cluster is not at rest then.
func workOf(t *testing.T, n *clustertest.Node) (work, error) {
	t.Helper()
	agents := agentsOf(n.ConfigFile())
	if len(agents) != 1 {
		t.Fatalf("found %d agents of %s", len(agents), n.Name)
	}
	number := func(file, pattern string) float64 {
		text, err := os.ReadFile(filepath.Join(agents[0], file))
		x, parseErr := strconv.ParseFloat(find(string(text), pattern), 64)
		if err = errors.Join(err, parseErr); err != nil {
			t.Fatalf("read %s of the agent of %s: %v", file, n.Name, err)
		}
		return x
	}
	w := work{began: time.Now()}
	w.reads, w.writes = number("io", `syscr: (\d+)`), number("io", `syscw: (\d+)`)
	w.bytesRead, w.bytesWritten = number("io", `rchar: (\d+)`), number("io", `wchar: (\d+)`)
	w.childFaults = number("stat", `\) (?:\S+ ){8}(\d+)`) // cminflt
	w.ownMemory = 1024 * number("status", `RssAnon:\s+(\d+) kB`)
	w.threads, _ = filepath.Glob(agents[0] + "/task/*")
	logins, err := n.Query("postgres", loginsSQL)
	if err == nil {
		w.logins, err = strconv.ParseFloat(logins[0], 64)
	}
	w.ended = time.Now()
	return w, err
}

// BenchmarkAtRest reports the CPU share and memory of the busiest agent in an idle cluster.
// Most of the CPU time is the cost of waking up, which differs between machines.
func BenchmarkAtRest(b *testing.B) {
	c := newTrio(b, "local-nvme")
	time.Sleep(15 * time.Second) // an agent is at rest after 10 s without a change
	agents, before, began := c.agents(), []time.Duration{}, time.Now()
	if len(agents) != 3 {
		b.Fatalf("found %d agents, want 3", len(agents))
	}
	for _, p := range agents {
		before = append(before, cpu(b, p))
	}
	for b.Loop() {
		time.Sleep(40 * time.Second)
	}
	var shares []float64
	for i, p := range agents {
		shares = append(shares, 100*float64(cpu(b, p)-before[i])/float64(time.Since(began)))
	}
	memory := c.memory()
	c.await("still open", func(s status) bool { return s.Open })
	b.ReportMetric(slices.Max(shares), "%CPU")
	b.Logf("%.2f %% of a CPU; %s MB", shares, strings.Join(memory, ", "))
}

// cpu returns the CPU time of the agent with this folder in /proc. The process's clock includes
// threads that have ended, which the files of its threads do not.
func cpu(t testing.TB, agent string) time.Duration {
	t.Helper()
	pid, err := strconv.Atoi(filepath.Base(agent))
	var used unix.Timespec
	if err == nil {
		err = unix.ClockGettime(int32(^pid<<3|2), &used) // the ID that clock_getcpuclockid(3) returns
	}
	if err != nil {
		t.Fatalf("read the CPU time of %s: %v", agent, err)
	}
	return time.Duration(used.Nano())
}
