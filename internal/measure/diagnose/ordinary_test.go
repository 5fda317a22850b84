package diagnose

import (
	"context"
	"fmt"
	"math"
	"os/exec"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/testutil/pgtest"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// TestTruthOrdinary is the truth table for everyday situations, on the host's own disk.
func TestTruthOrdinary(t *testing.T) {
	t.Parallel()
	ordinary(t, pgtest.BinDir(t))
}

func TestTruthOrdinaryMajors(t *testing.T) {
	testenv.SkipUnlessLong(t)
	for _, major := range []int{13, 14, 16, 17, 18, 19} {
		t.Run(fmt.Sprint(major), func(t *testing.T) {
			t.Parallel()
			ordinary(t, testenv.PostgresMajor(t, major))
		})
	}
}

func ordinary(t *testing.T, bin string) {
	s := newServer(t, bin, "", "fsync=off", "autovacuum=off", "wal_level=logical", "shared_preload_libraries=pg_stat_statements")
	s.Exec("CREATE EXTENSION pg_stat_statements", "CREATE TABLE t AS SELECT 1 AS n", "CREATE ROLE mona LOGIN IN ROLE pg_monitor")
	for _, c := range []struct {
		name string
		run  func(*testing.T, *server)
	}{
		{"empty", truthEmpty}, {"light load", truthLightLoad}, {"blocker", truthBlocker}, {"spill", truthSpill}, {"parallel spill", truthParallelSpill}, {"denied", truthDenied},
	} {
		t.Run(c.name, func(t *testing.T) {
			s.T = t
			s.awaitSessions(0, "pg_terminate_backend(pid) IS NOT NULL")
			c.run(t, s)
		})
	}
}

// awaitSessions waits until n other client sessions meet an SQL condition.
func (s *server) awaitSessions(n int, condition string) {
	c := s.connect()
	s.until(condition, func() bool {
		var got int
		check(s.T, c.QueryRow(context.Background(), "SELECT count(*) FILTER (WHERE "+condition+
			") FROM pg_stat_activity WHERE backend_type = 'client backend' AND pid <> pg_backend_pid()").Scan(&got))
		return got == n
	})
	check(s.T, c.Close(context.Background()))
}

func truthEmpty(t *testing.T, s *server) {
	d := s.diagnose(time.Second)
	if d.Verdict.Cause != CauseIdle || d.Rates.TPS == nil || *d.Rates.TPS != 0 || d.Ms != nil || len(d.Statements) > 0 {
		t.Errorf("%s, %v tps, %+v, %q", d.Verdict.Cause, deref(d.Rates.TPS), d.Statements, d.Missing)
	}
}

func truthLightLoad(t *testing.T, s *server) {
	s.load("-f", s.script("SELECT pg_sleep(0.5)"))
	s.awaitSessions(1, "wait_event = 'PgSleep'")
	d := s.diagnose(2500 * time.Millisecond)
	t.Logf("%v ms, %v tps", deref(d.Ms), deref(d.Rates.TPS))
	if math.Abs(deref(d.Ms)-502) > 40 || math.Abs(deref(d.Rates.TPS)-1.99) > 0.15 || len(d.Statements) != 1 {
		t.Errorf("want 502 ms, 1.99 tps and one statement: %+v, %q", d.Statements, d.Missing)
	}
}

func truthBlocker(t *testing.T, s *server) {
	holder := s.connect()
	_, err := holder.Exec(t.Context(), "BEGIN; UPDATE t SET n = 2")
	check(t, err)
	s.load("-c", "3", "-f", s.script("UPDATE t SET n = 3"))
	s.awaitSessions(3, "wait_event_type = 'Lock'")
	d, pid := s.diagnose(1200*time.Millisecond), holder.PgConn().PID()
	if len(d.Blockers) != 1 || len(d.Blockers[0].Waiters) != 3 || d.Blockers[0].AgeS < 1 || d.Ms != nil || d.CounterMs != nil ||
		d.Verdict.Storage != No || !strings.Contains(d.Verdict.Sentences[0], fmt.Sprintf("pid %d (idle in transaction", pid)) {
		t.Errorf("%+v, %+v, %v ms, %q", d.Blockers, d.Verdict, deref(d.Ms), d.Missing)
	}
}

func truthSpill(t *testing.T, s *server) {
	const sort = "SET work_mem = '64kB';\nSELECT pg_sleep(%v) FROM (SELECT i FROM generate_series(1, 50000) i, t ORDER BY -i OFFSET 0) x LIMIT 1;"
	for _, seconds := range []float64{0.1, 60} { // sorts that finish, and one that outlasts the run
		end := s.load("-f", s.script(fmt.Sprintf(sort, seconds)))
		s.awaitSessions(1, "wait_event = 'PgSleep'")
		// A backend reports temp_bytes between transactions, and at most once a second.
		d := s.diagnose(2500 * time.Millisecond)
		if !slices.ContainsFunc(d.Traps, func(tr Trap) bool { return tr.Name == "temporary files" }) {
			t.Errorf("%v s: %+v", seconds, d.Traps)
		}
		end()
		s.awaitSessions(0, "pg_terminate_backend(pid) IS NOT NULL")
	}
}

// The files of a parallel hash join are in a directory of their own.
func truthParallelSpill(t *testing.T, s *server) {
	s.Exec("CREATE TABLE wide AS SELECT n, md5(n::text) AS body FROM generate_series(1, 300000) n", "ANALYZE wide")
	end := s.load("-f", s.script("SET work_mem = '1MB'; SET parallel_setup_cost = 0; SET parallel_tuple_cost = 0; SET enable_mergejoin = off;\n"+
		"SELECT count(pg_sleep(60 + length(a.body || b.body))::text) FROM wide a JOIN wide b USING (n);"))
	defer end()
	watcher := s.connect()
	s.until("the join sleeps", func() bool {
		var sleeps bool
		err := watcher.QueryRow(t.Context(), "SELECT EXISTS (SELECT FROM pg_stat_activity WHERE wait_event = 'PgSleep')").Scan(&sleeps)
		return err == nil && sleeps
	})
	d := s.diagnose(1200 * time.Millisecond)
	if !strings.Contains(fmt.Sprint(d.Traps), "in use now") {
		t.Errorf("%+v", d.Traps)
	}
}

func truthDenied(t *testing.T, s *server) {
	s.Exec("SELECT pg_create_logical_replication_slot('sub', 'pgoutput')")
	s.load("-R", "100", "-f", s.script("UPDATE t SET n = 4"))
	without := func(what string, length time.Duration, samples int) Diagnosis {
		s.Exec("REVOKE ALL ON " + what + " FROM PUBLIC")
		d := sampled(t, Options{DSN: s.DSN() + " user=mona", For: length, Interval: 20 * time.Millisecond, share: 0.2}, samples)
		if d.Interrupted != nil || d.Sampling.Samples < samples || !strings.Contains(strings.Join(d.Missing, " "), "permission denied") {
			t.Errorf("without %s: %+v, %q", what, d.Interrupted, d.Missing)
		}
		return d
	}
	d := without("FUNCTION pg_current_wal_lsn, pg_postmaster_start_time, inet_server_addr", 1500*time.Millisecond, fewestSamples)
	if deref(d.Rates.TPS) < 10 || d.Rates.WALBytesPerS != nil || d.Symptoms[4].Answer != CantTell {
		t.Errorf("%v tps, %+v", deref(d.Rates.TPS), d.Symptoms)
	}
	if d = without("pg_stat_database, pg_locks, pg_settings", 400*time.Millisecond, fewestSamples); d.Rates.TPS != nil || d.Rates.Sessions == nil {
		t.Errorf("%+v", d.Rates)
	}
	if d = without("FUNCTION pg_stat_get_activity", 400*time.Millisecond, 0); d.Verdict.Cause != CauseUnknown {
		t.Errorf("%+v", d.Verdict)
	}
}

func TestTruthCPUPressure(t *testing.T) {
	testenv.SkipUnlessLong(t)
	s := newServer(t, pgtest.BinDir(t), "", "track_wal_io_timing=on")
	s.Exec("CREATE TABLE t (n int)")
	s.load("-c", "4", "-f", s.script("INSERT INTO t VALUES (1)"))
	for range 4 * runtime.NumCPU() {
		hog := exec.Command("timeout", "4", "sh", "-c", "while :; do :; done")
		check(t, hog.Start())
		t.Cleanup(func() { _ = hog.Wait() })
	}
	d := s.diagnose(3 * time.Second)
	logDiagnosis(t, d)
	if wal := d.Host.WAL; max(deref(wal.FlushMs), deref(wal.WriteMs)) >= 2*slowFlushMs {
		t.Skipf("needs a fast disk: flush %v ms, write %v ms", deref(wal.FlushMs), deref(wal.WriteMs))
	}
	if d.Verdict.Cause != CauseCPU || d.Verdict.Storage == Yes || len(d.WhatIf) > 0 || d.Symptoms[0].Answer == Yes {
		t.Errorf("%+v, %+v", d.Verdict, d.WhatIf)
	}
}

// TestCPUPressure: Postgres sees 2.86 ms per flush or read at 96 % CPU pressure.
func TestCPUPressure(t *testing.T) {
	for _, c := range []struct {
		event              string
		deviceMs, wakeupMs float64
		cause, storage     string
	}{
		{"WALSync", 0.15, 1, CauseCPU, No}, {"WALSync", 2.7, 1, CauseFlush, Yes},
		{"WALSync", 0, 1, CauseCPU, CantTell}, {"WALSync", 0, 0.05, CauseFlush, Yes},
		{"DataFileRead", 0.1, 1, CauseCPU, No}, {"DataFileRead", 2.7, 1, CauseReads, Yes},
	} {
		s := newScene(350, 350, always(client(1, "active", "IO", c.event))).counter("pg_stat_wal", "wal_sync", 7000).onHost(2)
		h := s.e.Host
		h.Begin = HostCounters{Busy: new(0.0), All: new(0.0), PSICPU: new(0.0)}
		h.End.Busy, h.End.All, h.End.PSICPU = new(40.0), new(40.0), new(19.2)
		h.Begin.RunQueue, h.End.RunQueue = map[int]RunQueue{}, map[int]RunQueue{1: {WaitNs: int64(c.wakeupMs * 1e9), Runs: 1000}}
		if c.deviceMs > 0 {
			h.Data.Path, h.Begin.Data = "/d", &DeviceCounters{}
			h.End.Data = &DeviceCounters{At: h.End.At, Reads: 7000, ReadMs: 7000 * c.deviceMs, Writes: 7000, WriteMs: 7000 * c.deviceMs}
			h.WAL, h.Begin.WAL, h.End.WAL = h.Data, h.Begin.Data, h.End.Data
		}
		v := Assess(s.e).Verdict
		if v.Cause != c.cause || v.Storage != c.storage || !strings.Contains(strings.Join(v.Sentences, " "), "CPU pressure is 96 %") {
			t.Errorf("%+v: %+v", c, v)
		}
	}
}

func TestBurstDoesNotOverrideCounters(t *testing.T) {
	s := newScene(30, 0, always(client(1, "active", "", "")))
	s.e.Progress = map[int]Progress{7: {From: 100, To: 120, First: Sighting{1, 105, 105}, Last: Sighting{501, 106, 106}}}
	if tps := deref(Assess(s.e).Rates.TPS); tps != 30 {
		t.Errorf("%v tps, want 30", tps)
	}
}

func TestStalledCountersGiveNoRate(t *testing.T) {
	s := newScene(0, 0, always(client(1, "active", "", ""), Group{Backend: clientBackend, State: idleFor, Idle: IdleBrief, N: 1}))
	s.e.Ticks[0].Xacts -= 900 // only the first second was reported
	if d := Assess(s.e); d.Rates.TPS != nil || d.Ms != nil || len(d.Missing) != 1 {
		t.Errorf("%v tps, %v ms, %q", deref(d.Rates.TPS), deref(d.Ms), d.Missing)
	}
}
