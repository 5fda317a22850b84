package dba

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/testutil/clustertest"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// startQuickToDegrade starts a cluster that degrades after 2 s, so that small loads outlast it.
func startQuickToDegrade(t *testing.T, o clustertest.Options) *clustertest.Cluster {
	c := clustertest.New(t, o)
	for _, n := range c.Nodes {
		n.EditConfig(func(s string) string { return s + "\ntiming:\n  degrade: 2s\n" })
	}
	c.Bootstrap()
	return c
}

// undisturbed runs work and fails if the primary or the synchronous standbys change meanwhile.
func undisturbed(t *testing.T, c *clustertest.Cluster, what string, work func()) {
	t.Helper()
	before, primary, began := c.AwaitHealthy(), c.Primary(), time.Now()
	ctx, cancel := context.WithCancel(t.Context())
	var watcher sync.WaitGroup
	defer watcher.Wait()
	defer cancel()
	watcher.Go(func() {
		for last := false; !last; time.Sleep(200 * time.Millisecond) {
			last = ctx.Err() != nil
			if s, err := primary.Status(); err == nil && (s.Epoch != before.Epoch || !s.Open || !slices.Equal(s.S, before.S)) {
				t.Errorf("%s, after %v: epoch %d, open %v, synchronous %v; want epoch %d and %v", what, time.Since(began), s.Epoch, s.Open, s.S, before.Epoch, before.S)
				return
			}
		}
	})
	work()
	t.Logf("%s took %v", what, time.Since(began).Round(time.Millisecond))
}

func pidOfBackend(n *clustertest.Node, backendType string) string {
	return n.Exec("postgres", "SELECT pid FROM pg_stat_activity WHERE backend_type = '"+backendType+"'")
}

func pidOfPostmaster(n *clustertest.Node) string {
	return n.Exec("postgres", `SELECT split_part(pg_read_file('postmaster.pid'), E'\n', 1)`)
}

// delaySyscall slows a system call in the processes and their future children until undo is called.
func delaySyscall(t *testing.T, c *clustertest.Cluster, call string, delay time.Duration, pids ...string) (undo func()) {
	t.Helper()
	if _, err := exec.LookPath("strace"); err != nil || os.Geteuid() != 0 {
		t.Skip("slows the disk with strace, which must be installed and run as root")
	}
	cmd := exec.CommandContext(t.Context(), "strace", "-f", "-o", os.DevNull, "-e", "trace="+call,
		"-e", fmt.Sprintf("inject=%s:delay_enter=%d", call, delay.Microseconds()), "-p", strings.Join(pids, ","))
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	exited := make(chan error, 1)
	go func() { exited <- cmd.Wait() }()
	undo = sync.OnceFunc(func() { _ = cmd.Process.Kill(); <-exited }) //nolint:errcheck // it was killed
	t.Cleanup(undo)
	c.Eventually("strace to attach", func() error {
		if len(exited) > 0 {
			t.Skip("strace cannot attach here")
		}
		status, err := os.ReadFile("/proc/" + pids[len(pids)-1] + "/status")
		if strings.Contains(string(status), "TracerPid:\t0\n") {
			return os.ErrNotExist
		}
		return err
	})
	return undo
}

func slowStandbyDisks(t *testing.T, c *clustertest.Cluster) (undo func()) {
	var pids []string
	for _, n := range c.Standbys() {
		pids = append(pids, pidOfPostmaster(n), pidOfBackend(n, "walreceiver"))
	}
	return delaySyscall(t, c, "fdatasync", 600*time.Millisecond, pids...)
}

// createBig writes about 110 MB of WAL.
const createBig = "CREATE TABLE public.big AS SELECT g AS id, repeat(md5(g::text), 12) AS pad FROM generate_series(1, 250000) g"

func TestBusyStandbysStayAndStuckOnesGo(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := startQuickToDegrade(t, clustertest.Options{})
	primary, standbys := c.Primary(), c.Standbys()
	undo := slowStandbyDisks(t, c)
	undisturbed(t, c, "CREATE TABLE AS", func() { primary.Exec("app", createBig) })
	undo()

	for _, n := range standbys {
		pid, _ := strconv.Atoi(pidOfBackend(n, "walreceiver"))
		if err := syscall.Kill(pid, syscall.SIGSTOP); err != nil {
			t.Fatal(err)
		}
	}
	began := time.Now()
	primary.Exec("app", "DROP TABLE public.big")
	t.Logf("a commit waited %v for stuck standbys", time.Since(began))
	c.Await("degrading", func(s api.Status) bool { return s.Degraded != nil })
}

func TestBulkWorkOnSlowStandbyDisks(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := startQuickToDegrade(t, clustertest.Options{})
	primary := c.Primary()
	file := filepath.Join(primary.DataDir(), "pgsql_tmp_big")
	primary.Exec("app", createBig, "COPY public.big TO '"+file+"'", "TRUNCATE public.big")
	slowStandbyDisks(t, c)
	for _, sql := range [][]string{
		{"COPY public.big FROM '" + file + "'"},
		{"VACUUM FULL public.big"},
		{`CREATE INDEX big_pad ON public.big (pad COLLATE "C")`, "DROP INDEX public.big_pad"},
		{"BEGIN", "UPDATE public.big SET id = -id", "SELECT pg_terminate_backend(pid) FROM pg_stat_replication", "COMMIT"}, // the standbys must catch up
	} {
		undisturbed(t, c, fmt.Sprintf("%.12s", sql[0]), func() { primary.Exec("app", sql...) })
	}
}

func TestBusyPrimaryIsNotReplaced(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := startQuickToDegrade(t, clustertest.Options{})
	primary := c.Primary()
	hammer := func(clients int, sql string) {
		ctx, cancel := context.WithTimeout(t.Context(), 8*time.Second)
		defer cancel()
		var all sync.WaitGroup
		for range clients {
			all.Go(func() {
				for ; ctx.Err() == nil; time.Sleep(100 * time.Millisecond) {
					if conn, err := pgconn.Connect(ctx, primary.AppDSN()); err == nil {
						_ = conn.Exec(t.Context(), sql).Close()
						_ = conn.Close(t.Context())
					}
				}
			})
		}
		all.Wait()
	}
	load := c.StartLoad()
	undisturbed(t, c, "connection storm", func() { hammer(130, "SELECT pg_sleep(2)") })

	undo := delaySyscall(t, c, "fsync", 100*time.Millisecond, pidOfBackend(primary, "checkpointer"))
	undisturbed(t, c, "long checkpoint", func() {
		primary.Exec("app", "DO $$BEGIN FOR i IN 1..40 LOOP EXECUTE format('CREATE TABLE public.t%s AS SELECT 1', i); END LOOP; END$$")
		if _, err := primary.Query("app", "SET statement_timeout = '8s'", "CHECKPOINT"); err != nil {
			t.Log(err)
		}
	})
	undo()

	postmaster := pidOfPostmaster(primary)
	undo = delaySyscall(t, c, "fdatasync", 600*time.Millisecond, postmaster)
	undisturbed(t, c, "commits that take over a second", func() { hammer(4, "SELECT pg_logical_emit_message(true, 'test', '')") })
	undo()

	// Open sessions keep writing WAL, which must not hide a frozen postmaster.
	pid, _ := strconv.Atoi(postmaster)
	epoch := c.AwaitHealthy().Epoch
	if err := syscall.Kill(pid, syscall.SIGSTOP); err != nil {
		t.Fatal(err)
	}
	began := time.Now()
	c.Await("a failover", func(s api.Status) bool { return s.Epoch > epoch && s.Open })
	t.Logf("a frozen postmaster was replaced after %v", time.Since(began))
	load.Verify()
}

func TestSlowLogicalPeersKeepTheirConnections(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := clustertest.New(t, clustertest.Options{})
	c.Bootstrap()
	primary := c.Primary()
	primary.Exec("app", "ALTER SYSTEM SET wal_level = logical", "ALTER ROLE app REPLICATION")
	primary.MustRun("restart")
	c.AwaitHealthy()
	primary.Exec("app", "SET ROLE app", "CREATE TABLE public.t (id int PRIMARY KEY)", "CREATE PUBLICATION p FOR TABLE public.t",
		"SELECT pg_create_logical_replication_slot('sub', 'pgoutput')", "SELECT pg_create_logical_replication_slot('cdc', 'pgoutput')")
	primary.Exec("postgres", "CREATE TABLE public.t (id int PRIMARY KEY)",
		"CREATE SUBSCRIPTION sub CONNECTION '"+primary.AppDSN()+"' PUBLICATION p WITH (create_slot = false, copy_data = false)")
	consumer := exec.CommandContext(t.Context(), filepath.Join(c.BinDir, "pg_recvlogical"), "-d", primary.AppDSN(), "--slot", "cdc", "--start", "--no-loop",
		"-o", "proto_version=1", "-o", "publication_names=p", "-f", "-")
	if err := consumer.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = consumer.Wait() })
	const sendersSQL = "SELECT active_pid FROM pg_replication_slots WHERE slot_type = 'logical' AND active ORDER BY slot_name"
	var senders []string
	c.Eventually("both consumers", func() (err error) {
		if senders, err = primary.Query("app", sendersSQL); err == nil && len(senders) < 2 {
			err = fmt.Errorf("walsenders: %v", senders)
		}
		return err
	})

	publisher, _ := strconv.Atoi(senders[1]) // silent, as while it decodes a large transaction
	undisturbed(t, c, "a silent publisher and a silent consumer", func() {
		_, _ = syscall.Kill(publisher, syscall.SIGSTOP), consumer.Process.Signal(syscall.SIGSTOP)
		primary.Exec("app", "INSERT INTO public.t SELECT generate_series(1, 1000)", "SELECT pg_sleep(7)")
		_ = syscall.Kill(publisher, syscall.SIGCONT)
	})
	c.Eventually("the subscription", func() error {
		_, err := primary.Query("postgres", "SELECT 1 / count(*) FROM public.t")
		return err
	})
	if now, err := primary.Query("app", sendersSQL); !slices.Equal(now, senders) {
		t.Errorf("logical walsenders were %v and are %v (%v)", senders, now, err)
	}

	// The consumer is still silent, and its socket fills up.
	primary.Exec("postgres", "ALTER SUBSCRIPTION sub DISABLE")
	primary.Exec("app", "INSERT INTO public.t SELECT generate_series(1001, 200000)", "SELECT pg_sleep(3)")
	primary.MustRun("switchover", "--yes")
	c.Await("the switchover", func(s api.Status) bool { return s.Open && s.Primary != primary.Name })
}

func TestPatientProfileRidesOutPauses(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := clustertest.Start(t, clustertest.Patient)
	load, primary := c.StartLoad(), c.Primary()
	const streams = "SELECT string_agg(pid::text, ',' ORDER BY pid) FROM pg_stat_replication"
	before := primary.Exec("postgres", streams)
	pause := func(nodes ...*clustertest.Node) {
		undisturbed(t, c, fmt.Sprintf("pause of %d hosts from %s", len(nodes), nodes[0].Name), func() {
			for _, sig := range []syscall.Signal{syscall.SIGSTOP, syscall.SIGCONT} {
				for _, n := range nodes {
					n.Signal(sig)
				}
				time.Sleep(3 * time.Second)
			}
			load.AwaitWrites()
		})
	}
	for _, n := range c.Nodes {
		pause(n)
	}
	pause(c.Standbys()...)
	c.Await("the primary to lead Raft", func(s api.Status) bool {
		return slices.ContainsFunc(s.Members, func(m api.Member) bool { return m.Leads && m.Node == s.Primary })
	})
	pause(primary)
	if after := primary.Exec("postgres", streams); after != before {
		t.Errorf("walsenders were %s and are %s", before, after)
	}
	for _, n := range c.Nodes {
		if log, _ := os.ReadFile(n.LogFile()); strings.Contains(string(log), "kind=disk ") {
			t.Errorf("%s raised a disk alarm", n.Name)
		}
	}
	primary.Kill()
	load.Verify()
}
