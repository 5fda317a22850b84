package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/holdfast-db/holdfast/internal/lab/place"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// storm is a load that makes plain Postgres slow, and nothing more.
type storm struct {
	*trio
	onStandbys bool
	primary    int
	targets    []int // the hosts that it overloads

	ctx      context.Context
	sessions sync.WaitGroup
	ended    chan error // the first session that failed
}

const burnCPU = "DO $$BEGIN LOOP END LOOP; END$$"

// TestShortStorm also covers the hosts' lack of privileges: the lab's agents are not root.
func TestShortStorm(t *testing.T) {
	testenv.SkipUnlessLong(t)
	s := newStorm(t, false)
	s.busyQueries(85)
	s.endure(10*time.Second, func() {
		s.await("overloaded by the application's sessions", func(x status) bool {
			return strings.Contains(x.Members[s.primary].Overloaded, "compete for 1 CPU. Active sessions: 8") &&
				strings.Contains(x.Members[s.primary].Overloaded, "of role app in database postgres")
		})
	})
}

// TestStorms holds each storm for testenv.StormLength, and then cuts the primary's power.
func TestStorms(t *testing.T) {
	testenv.SkipUnlessLong(t)
	for _, kind := range []struct {
		name  string
		begin func(*storm)
	}{
		{"45 queries", func(s *storm) { s.busyQueries(45) }},
		{"100 queries", func(s *storm) { s.raiseMaxConnections(); s.busyQueries(100) }},
		{"logins", (*storm).logins},
		{"memory", (*storm).thrashMemory},
		{"disk", (*storm).saturateDisk},
		{"pod", (*storm).throttle},
	} {
		for _, where := range []string{"primary", "standbys"} {
			t.Run(kind.name+"/"+where, func(t *testing.T) {
				s := newStorm(t, where == "standbys")
				kind.begin(s)
				s.endure(testenv.StormLength(), func() {})
			})
		}
	}
}

// Without a writer, the standbys see no WAL that would show that the primary is alive.
func TestStormOfReads(t *testing.T) {
	testenv.SkipUnlessLong(t)
	s := newStorm(t, false)
	s.busyQueries(80)
	time.Sleep(10 * time.Second) // the guard needs that long to lower the sessions
	s.endure(time.Second, func() {})
}

// A storm can begin so suddenly that neither a late heartbeat nor WAL comes before the agent's first long silence.
func TestSilentAgentBesideALivePostgres(t *testing.T) {
	testenv.SkipUnlessLong(t)
	s := newStorm(t, false)
	s.repeat(s.primary, 1, "SELECT pg_sleep(1)")
	time.Sleep(10 * time.Second) // the set-up's WAL and delays are forgotten by then
	s.must(s.procs[s.primary].Signal(int(syscall.SIGSTOP)))
	time.Sleep(5 * time.Second) // a frozen host is replaced after 3 s
	s.must(s.procs[s.primary].Signal(int(syscall.SIGCONT)))
	s.endure(3*time.Second, func() {})
}

// A new agent needs time to start on an overloaded host. The standbys and the guard wait for it.
func TestAgentRestartInAStorm(t *testing.T) {
	testenv.SkipUnlessLong(t)
	s := newStorm(t, false)
	s.busyQueries(45)
	s.repeat(s.primary, 1, "INSERT INTO public.ledger SELECT min(id) - 1 FROM (TABLE public.ledger UNION SELECT 0) ids", "SELECT pg_sleep(0.1)")
	s.await("overloaded", func(x status) bool { return x.Members[s.primary].Overloaded != "" })
	s.must(s.procs[s.primary].Signal(int(syscall.SIGKILL)))
	time.Sleep(4 * time.Second) // twice what the guard allows on a calm host
	s.start(s.primary)
	s.endure(10*time.Second, func() {})
}

// New agents have never heard the primary, which is too starved to connect to them at once.
func TestRollingAgentRestartInAStorm(t *testing.T) {
	testenv.SkipUnlessLong(t)
	for name, agents := range map[string]int{"standbys": 2, "all": 3} {
		t.Run(name, func(t *testing.T) {
			s := newStorm(t, false)
			s.busyQueries(80)
			for i := range agents {
				host := (s.primary + 1 + i) % 3
				s.must(s.procs[host].Signal(int(syscall.SIGKILL)))
				time.Sleep(2 * time.Second)
				s.start(host)
			}
			time.Sleep(10 * time.Second) // the guard needs that long to lower the sessions
			s.endure(25*time.Second, func() {})
		})
	}
}

// Load does not excuse a firewall. Nobody could follow that standby, so the other one must take over.
func TestFirewallInAStorm(t *testing.T) {
	testenv.SkipUnlessLong(t)
	for name, ports := range map[string][]string{"postgres": {toPostgres}, "both": {toPostgres, toAgent}} {
		t.Run(name, func(t *testing.T) {
			s := newStorm(t, true)
			s.raiseMaxConnections()
			d := &drill{trio: s.trio, w: s.write(), primary: s.primary, standby: s.targets[0], other: s.targets[1]}
			s.targets = s.targets[:1]
			s.busyQueries(85)
			s.await("overloaded", func(x status) bool { return x.Members[d.standby].Overloaded != "" })
			for _, port := range ports {
				d.firewall(d.standby, "input", port+onlyNew+drop)
			}
			d.named(d.other)
			s.await("without the standby", func(x status) bool { return len(x.S) == 1 })
			d.powerOff(d.primary)
			d.serves()
			if !d.acceptsWrite(d.other) {
				t.Error("the standby without a firewall has not taken over")
			}
		})
	}
}

func newStorm(t *testing.T, onStandbys bool) *storm {
	oneCPU := []string{"GOMAXPROCS=1"} // as if the agents had been confined before their start
	s := &storm{trio: newTrioWith(t, oneCPU, "local-nvme", "--archive", sharedArchive(t)), onStandbys: onStandbys, ended: make(chan error, 1)}
	s.slack = time.Minute
	s.findTargets()
	var stop context.CancelFunc
	s.ctx, stop = context.WithCancel(t.Context())
	t.Cleanup(func() { stop(); s.sessions.Wait() })
	return s
}

func (s *storm) findTargets() {
	s.primary = s.index(s.await("ready for a failover", func(x status) bool { return x.Open && len(x.S) == 2 && x.Ready }).Primary)
	s.targets = []int{s.primary}
	if s.onStandbys {
		s.targets = []int{(s.primary + 1) % 3, (s.primary + 2) % 3}
	}
}

func (s *storm) must(err error) {
	s.t.Helper()
	if err != nil {
		s.t.Fatal(err)
	}
}

func (s *storm) raiseMaxConnections() {
	s.order("config", "set", "max_connections=200")
	s.order("restart", "--rolling")
	s.findTargets()
}

// repeat opens n sessions on a host, and then has each run the statements over and over.
func (s *storm) repeat(host, n int, statements ...string) {
	var conns []*pgx.Conn
	for range n {
		conn, err := s.connect(s.ctx, s.client, host)
		s.must(err)
		conns = append(conns, conn)
	}
	for _, conn := range conns {
		s.sessions.Go(func() {
			defer conn.PgConn().Conn().Close() //nolint:errcheck // the host may be off
			for i := 0; ; i++ {
				if _, err := conn.Exec(s.ctx, statements[i%len(statements)]); err != nil {
					s.fail(host, err)
					return
				}
			}
		})
	}
}

func (s *storm) fail(host int, err error) {
	select {
	case s.ended <- fmt.Errorf("a session on %s failed: %w", s.hosts[host].Name(), err):
	default:
	}
}

// busyQueries runs n queries on the one CPU that the targets have.
func (s *storm) busyQueries(n int) {
	s.separateCPUs(s.targets)
	for _, host := range s.targets {
		s.repeat(host, n/len(s.targets), burnCPU)
	}
}

// logins has more clients than max_connections log in, work briefly and leave.
func (s *storm) logins() {
	s.separateCPUs(s.targets)
	for _, host := range s.targets {
		s.repeat(host, 1, "SELECT pg_sleep(1)")
	}
	s.sessions.Go(func() {
		time.Sleep(time.Second) // the writers need a connection too
		for _, host := range s.targets {
			for range 120 {
				s.sessions.Go(func() { s.logInAndOut(host) })
			}
		}
	})
}

func (s *storm) logInAndOut(host int) {
	const tooManyConnections = "53300"
	for s.ctx.Err() == nil {
		conn, err := s.connect(s.ctx, s.client, host)
		if err == nil {
			_, err = conn.Exec(s.ctx, "SELECT count(*) FROM information_schema.columns")
			_ = conn.Close(s.ctx)
		}
		if refusal, ok := errors.AsType[*pgconn.PgError](err); err != nil && (!ok || refusal.Code != tooManyConnections) {
			s.fail(host, err)
			return
		}
	}
}

// createBig makes a table of 120 bytes a row, and waits until the standbys have replayed it.
func (s *storm) createBig(rows int) {
	s.lead(fmt.Sprintf("CREATE TABLE public.big AS SELECT g AS id, repeat('x', 80) AS pad FROM generate_series(1, %d) g", rows),
		"VACUUM (FREEZE, ANALYZE) public.big", "CHECKPOINT", "SET synchronous_commit = remote_apply", "GRANT ALL ON public.big TO "+s.user, "GRANT pg_checkpoint TO "+s.user)
	for host := range s.hosts {
		for deadline := time.Now().Add(patience); ; time.Sleep(100 * time.Millisecond) {
			out, err := s.local(s.ctx, host, "SELECT pg_has_role('"+s.user+"', 'pg_checkpoint', 'member')")
			if out == "t" {
				break
			}
			if time.Now().After(deadline) {
				s.t.Fatalf("%s has not replayed the table: %v", s.hosts[host].Name(), err)
			}
		}
	}
}

// thrashMemory scans a table that does not fit into the memory that is left, from a slow disk.
func (s *storm) thrashMemory() {
	s.createBig(1_500_000)
	s.separateCPUs(s.targets)
	for _, host := range s.targets {
		// A standby has yet to flush the table. At the lower rate, its write-back would block every
		// write for 5 s without warning, which on a disk without counters is a hang.
		_, err := s.local(s.ctx, host, "CHECKPOINT")
		s.must(err)
		s.must(s.hosts[host].(place.DiskController).SetDisk(s.ctx, map[string]string{"mbps": "30"}))
		s.must(s.hosts[host].(place.MemoryLimiter).LimitMemory(s.ctx, 280<<20))
		s.repeat(host, 20, "SET synchronize_seqscans = off; SET max_parallel_workers_per_gather = 0; SELECT count(*) FROM public.big")
	}
}

// saturateDisk loads and checkpoints faster than the targets' disks can write.
func (s *storm) saturateDisk() {
	s.createBig(1)
	s.separateCPUs(s.targets)
	for _, host := range s.targets {
		s.must(s.hosts[host].(place.DiskController).SetDisk(s.ctx, map[string]string{"mbps": "10"}))
	}
	s.repeat(s.primary, 2, "INSERT INTO public.big SELECT g, repeat('x', 80) FROM generate_series(1, 200000) g", "CHECKPOINT")
}

// throttle runs busy queries under a limit of a quarter of a CPU.
func (s *storm) throttle() {
	for _, host := range s.targets {
		s.repeat(host, 45, burnCPU)
	}
	for _, host := range s.targets {
		testenv.LimitCPU(s.t, 250, s.processes(host)...)
	}
}

// endure requires that the cluster stays as it is for that long, and then survives a power cut.
// inspect runs between the two.
func (s *storm) endure(length time.Duration, inspect func()) {
	calm := s.primary
	if slices.Contains(s.targets, calm) {
		calm = (calm + 1) % 3
	}
	s.repeat(s.primary, 1, "SELECT pg_sleep(1)")
	w, began := s.write(), time.Now()
	before, err := s.statusOf(calm)
	s.must(err)
	for time.Since(began) < length {
		select {
		case err := <-s.ended:
			s.t.Fatalf("after %v, %v", time.Since(began), err)
		case <-time.After(500 * time.Millisecond):
		}
		now, err := s.statusOf(calm)
		s.must(err)
		if now.Epoch != before.Epoch || len(now.S) != 2 || s.index(now.Primary) != s.primary {
			s.t.Fatalf("after %v, the cluster has changed: %+v", time.Since(began), now)
		}
		for _, m := range now.Members {
			if text := m.Alarms["link-blocked"]; text != "" {
				s.t.Fatalf("after %v, %s blames the network: %s", time.Since(began), m.Node, text)
			}
		}
	}
	_, err = w.firstAfter(time.Now())
	s.must(err)
	gap := w.Acks().LongestGap(began)
	inspect()

	cut, _, err := s.hosts[s.primary].(place.PowerCycler).Off(s.ctx)
	s.must(err)
	first, err := w.firstAfter(time.Now())
	s.must(err)
	s.tellLogs()
	w.requireNoLoss()
	s.t.Logf("the longest gap between commits was %v, and a power cut cost %v", gap.Round(time.Millisecond), first.At.Sub(cut).Round(time.Millisecond))
}

// sharedArchive returns a directory that all hosts can write to.
func sharedArchive(t testing.TB) string {
	dir, err := os.MkdirTemp("/var/tmp", "holdfast-archive-") // the hosts share /var/tmp
	if err = cmp.Or(err, os.Chmod(dir, 0o777)); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	return dir
}
