package startcheck_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/instance"
	"github.com/holdfast-db/holdfast/internal/node/instance/instancetest"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgconf"
	"github.com/holdfast-db/holdfast/internal/node/instance/startcheck"
	"github.com/holdfast-db/holdfast/internal/sys/hostmemory"
)

// TestStartProbe tries settings that parse, beside a running server that must not notice.
func TestStartProbe(t *testing.T) {
	t.Parallel()
	p := instancetest.NewPeers(t, "a")
	p.Begin("a")
	i := p.All["a"]
	started := p.Query("a", "SELECT pg_postmaster_start_time()::text")
	notALibrary := filepath.Join(i.Cfg.DataDir, "PG_VERSION")
	for _, c := range [][3]string{
		{"work_mem", "8MB", ""},
		{"shared_preload_libraries", "pg_stat_statements,auto_explain", ""},
		{"max_wal_size", "32", ""},
		{"max_wal_size", "16", `"max_wal_size" must be at least twice`},
		{"min_wal_size", "2", `"min_wal_size" must be at least twice`},
		{"shared_buffers", "7TB", "shared memory"},
		{"shared_preload_libraries", "absent", "not installed"},
		{"shared_preload_libraries", notALibrary, "could not load library"},
		{"ssl_crl_file", "absent.crl", filepath.Join(i.Cfg.DataDir, "absent.crl")},
		{"ssl_max_protocol_version", "TLSv1", "protocol version"},
		{"unix_socket_group", "absent-group", "absent-group"},
		{"lc_monetary", "xx_XX.UTF-8", "lc_monetary"},
	} {
		got := textOf(startcheck.NewProbe(i.Env, pgconf.NextStart(i.Env, pgconf.Own{Settings: map[string]string{c[0]: c[1]}}), i.Postmaster.RunningPID()).Run(t.Context()))
		if !strings.Contains(got, c[2]) || (got == "") != (c[2] == "") {
			t.Errorf("%s = %s: got %q, want %q", c[0], c[1], got, c[2])
		}
	}
	if !hostmemory.Read(os.DirFS("/"), 0, 0).HugePool {
		if got := textOf(startcheck.NewProbe(i.Env, pgconf.NextStart(i.Env, pgconf.Own{Settings: map[string]string{"huge_pages": "on"}}), i.Postmaster.RunningPID()).Run(t.Context())); !strings.Contains(got, "huge pages") {
			t.Errorf("huge_pages = on: got %q", got)
		}
	}
	problems, err := i.TrySettings(t.Context(), cluster.Settings{Revision: 1, Values: map[string]string{"max_wal_size": "16"}})
	if err != nil || len(problems) != 1 {
		t.Errorf("config set max_wal_size=16: %v, %v", problems, err)
	}
	p.Exec("a", "ALTER SYSTEM SET max_wal_size = 16")
	if got := textOf(i.CheckRestart(t.Context())); !strings.Contains(got, "at least twice") {
		t.Errorf("after ALTER SYSTEM: got %q", got)
	}
	if left, _ := filepath.Glob(filepath.Join(i.Cfg.RunDir, "start-probe-*")); len(left) > 1 { // the checker's may be in use
		t.Errorf("left behind: %v", left)
	}
	if now := p.Query("a", "SELECT pg_postmaster_start_time()::text"); now != started {
		t.Error("the real server was restarted")
	}
}

// TestCheckBeforeTheFirstStart checks a host on which no agent has written the server's certificate.
func TestCheckBeforeTheFirstStart(t *testing.T) {
	t.Parallel()
	cfg := instancetest.NewPeers(t, "a").All["a"].Cfg
	cfg.RunDir = filepath.Join(cfg.RunDir, "absent")
	cfg.Own = pgconf.Own{Settings: map[string]string{"work_mem": "8MB"}, HBA: []string{"hostssl all all 10.0.0.0/8 scram-sha-256"}}
	if err := instance.CheckFiles(t.Context(), cfg); err != nil {
		t.Errorf("a rule for TLS: %v", err)
	}
	cfg.Settings["ssl_ciphers"] = "absent"
	if got := textOf(instance.CheckFiles(t.Context(), cfg)); !strings.Contains(got, "cipher") {
		t.Errorf("an unknown cipher: got %q", got)
	}
}

func textOf(err error) string {
	if err == nil {
		return ""
	}
	return err.Error()
}

// An agent that stops or yields cancels its probe, which must still remove its System V segment.
func TestCancelledProbeLeavesNoSharedMemory(t *testing.T) {
	t.Parallel()
	p := instancetest.NewPeers(t, "a")
	p.Begin("a")
	i := p.All["a"]
	probe := startcheck.NewProbe(i.Env, pgconf.NextStart(i.Env, i.Cfg.Own), i.Postmaster.RunningPID())
	var id int
	p.Until(func() error {
		ctx, cancel := context.WithCancel(t.Context())
		var running sync.WaitGroup
		running.Go(func() { _ = probe.Run(ctx); cancel() })
		defer running.Wait()
		defer cancel()
		for ; ctx.Err() == nil; time.Sleep(time.Millisecond) {
			files, _ := filepath.Glob(filepath.Join(i.Cfg.RunDir, "start-probe-*", "postmaster.pid"))
			for _, file := range files {
				if id = segmentIn(file); id > 0 {
					return nil
				}
			}
		}
		return errors.New("the probe ended before its segment was seen")
	})
	if _, err := unix.SysvShmCtl(id, unix.IPC_RMID, nil); err == nil {
		t.Errorf("segment %d was left behind", id)
	}
}

// segmentIn returns the ID of the System V segment in a postmaster.pid, or 0.
func segmentIn(file string) (id int) {
	const segmentLine = 6
	text, _ := os.ReadFile(file)
	if lines := strings.Split(string(text), "\n"); len(lines) > segmentLine+1 {
		var key int
		_, _ = fmt.Sscan(lines[segmentLine], &key, &id)
	}
	return id
}
