package pg

import (
	"bytes"
	"encoding/json"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/holdfast-db/holdfast/internal/lab/collector"
	"github.com/holdfast-db/holdfast/internal/lab/driver"
	"github.com/holdfast-db/holdfast/internal/testutil/testbin"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// targetRate is the load, in acknowledged writes per second, that one driver must sustain.
const targetRate = 10_000

// rates are the driver's two modes. A rate of 0 has no limit.
var rates = map[string]float64{"unlimited": 0, "scheduled": targetRate}

// underFullLoad runs the driver as a process, with 16 writers and a Postgres without fsync. It calls
// during after the first 10,000 writes, and then checks that no write was refused or unknown.
func underFullLoad(t testing.TB, rate float64, during func(c *collector.Collector, driverPID int)) {
	t.Helper()
	s := newServer(t, nil, "fsync=off", "full_page_writes=off", "autovacuum=off", "max_wal_size='4GB'")
	ledger(s)
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	c, err := collector.New(ln, token, filepath.Join(t.TempDir(), "h"), collector.Options{})
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = c.Stop(expired()) }()
	cfg := testConfig(s.target())
	cfg.Collector, cfg.Writers, cfg.Rate, cfg.PayloadBytes = ln.Addr().String(), 16, rate, 64
	cmd := startDriver(t, cfg)
	if err := c.WaitAcks(within(t, patience), targetRate); err != nil {
		t.Fatal(err)
	}
	during(c, cmd.Process.Pid)
	if err := c.Stop(within(t, patience)); err != nil {
		t.Fatal(err)
	}
	if err := cmd.Wait(); err != nil {
		t.Fatal(err)
	}
	if v := c.Live(); v.Refused+v.Unknown > 0 {
		t.Errorf("%+v", v)
	}
}

func TestFullLoadFailsNoWrite(t *testing.T) {
	testenv.SkipUnlessLong(t)
	for name, rate := range rates {
		t.Run(name, func(t *testing.T) { underFullLoad(t, rate, func(*collector.Collector, int) {}) })
	}
}

// startDriver starts the driver as a program of its own.
func startDriver(t testing.TB, cfg *driver.Config) *exec.Cmd {
	t.Helper()
	in, err := json.Marshal(cfg)
	if err != nil {
		t.Fatal(err)
	}
	cmd := exec.Command(testbin.Build(t), "lab-driver")
	cmd.Stdin, cmd.Stderr, cmd.Env = bytes.NewReader(in), os.Stderr, []string{}
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if cmd.ProcessState == nil {
			_ = cmd.Process.Kill()
			_ = cmd.Wait()
		}
	})
	return cmd
}
