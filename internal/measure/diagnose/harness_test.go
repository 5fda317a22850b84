package diagnose

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"log/slog"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"golang.org/x/sys/unix"

	"github.com/holdfast-db/holdfast/internal/lab/disk"
	"github.com/holdfast-db/holdfast/internal/lab/disk/control"
	"github.com/holdfast-db/holdfast/internal/lab/disk/fuse"
	"github.com/holdfast-db/holdfast/internal/testutil/pgtest"
)

// diskEnv makes the test binary a simulated disk: it must be another process,
// because a page fault on its own mount would stop a Go program for good.
const diskEnv = "HOLDFAST_TEST_DIAGNOSE_DISK"

// forgetEnv makes the test binary drop a file from the kernel's cache again and
// again, until its input ends: in a process of its own, since what this one
// uses of a processor counts as the sampler's.
const forgetEnv = "HOLDFAST_TEST_DIAGNOSE_FORGET"

func forgetMain(file string) int {
	f, err := os.Open(file)
	if err != nil {
		println(err.Error())
		return 1
	}
	go func() {
		_, _ = io.Copy(io.Discard, os.Stdin)
		os.Exit(0)
	}()
	for {
		_ = unix.Fadvise(int(f.Fd()), 0, 0, unix.FADV_DONTNEED)
		time.Sleep(100 * time.Millisecond)
	}
}

type diskConfig struct{ Backing, Mountpoint, Socket string }

func TestMain(m *testing.M) {
	if c := os.Getenv(diskEnv); c != "" {
		os.Exit(diskMain(c))
	}
	if file := os.Getenv(forgetEnv); file != "" {
		os.Exit(forgetMain(file))
	}
	os.Exit(m.Run())
}

func diskMain(config string) int {
	var c diskConfig
	if err := json.Unmarshal([]byte(config), &c); err != nil {
		println(err.Error())
		return 1
	}
	kind, err := disk.ByName("null")
	if err != nil {
		println(err.Error())
		return 1
	}
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	lifeline := make(chan struct{})
	go func() {
		_, _ = io.Copy(io.Discard, os.Stdin)
		close(lifeline)
	}()
	fuse.Tune()
	err = fuse.Run(ctx, fuse.Config{
		Backing: c.Backing, Mountpoint: c.Mountpoint, Kind: kind, Policy: "lose-all", Seed: 1,
		Log: slog.New(slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: slog.LevelWarn})),
	}, c.Socket, lifeline, func() { _, _ = os.Stdout.WriteString("ready\n") })
	if err != nil {
		println(err.Error())
		return 2
	}
	return 0
}

// simdisk is a mounted simulated disk; at first it takes no time.
type simdisk struct {
	*control.Client
	t   testing.TB
	mnt string
}

func mountDisk(t testing.TB) *simdisk {
	t.Helper()
	if testing.Short() {
		t.Skip("-short: no mounts")
	}
	if os.Geteuid() != 0 {
		t.Skip("needs root: mounts a simulated disk for Postgres's user")
	}
	if _, err := os.Stat("/dev/fuse"); err != nil {
		t.Skip("needs /dev/fuse")
	}
	dir := tempDir(t)
	c := diskConfig{filepath.Join(dir, "backing"), filepath.Join(dir, "mnt"), filepath.Join(dir, "sock")}
	check(t, os.Mkdir(c.Mountpoint, 0o755))
	config, err := json.Marshal(c)
	check(t, err)
	cmd := exec.Command("/proc/self/exe")
	cmd.Env = append(os.Environ(), diskEnv+"="+string(config))
	var errs bytes.Buffer
	cmd.Stderr = &errs
	in, err := cmd.StdinPipe()
	check(t, err)
	out, err := cmd.StdoutPipe()
	check(t, err)
	check(t, cmd.Start())
	t.Cleanup(func() {
		_ = in.Close()
		_ = cmd.Process.Kill()
		_ = cmd.Wait()
		_ = unix.Unmount(c.Mountpoint, unix.MNT_FORCE|unix.MNT_DETACH)
	})
	if line, _ := bufio.NewReader(out).ReadString('\n'); line != "ready\n" {
		t.Fatalf("the disk said %q, not ready: %s", line, errs.String())
	}
	client, err := control.Dial(c.Socket)
	check(t, err)
	return &simdisk{Client: client, t: t, mnt: c.Mountpoint}
}

func (d *simdisk) set(values map[string]string) {
	d.t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	check(d.t, d.Set(ctx, values))
}

func (d *simdisk) sync() {
	d.t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), 2*patience)
	defer cancel()
	check(d.t, d.Sync(ctx))
}

// tempDir is short, since a socket's path has 107 bytes, and open to all.
func tempDir(t testing.TB) string {
	t.Helper()
	dir, err := os.MkdirTemp("", "hfd")
	check(t, err)
	check(t, os.Chmod(dir, 0o755))
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	return dir
}

func check(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// server is a Postgres of the test's own.
type server struct {
	*pgtest.Server
	settings   []string
	loadMayEnd bool // a load that ends by itself is told, and is no failure
}

// newServer initialises a data directory below dir, "" for one of its own, and starts a server on it.
func newServer(t testing.TB, bin, dir string, settings ...string) *server {
	t.Helper()
	s := prepareServer(t, bin, dir, settings...)
	s.InitFromTemplate("-E", "UTF8", "--locale=C")
	s.start()
	return s
}

func prepareServer(t testing.TB, bin, dir string, settings ...string) *server {
	t.Helper()
	s := &server{Server: pgtest.New(t, bin), settings: settings}
	s.User, s.Env = "postgres", []string{"PGHOST=" + s.Socket, "PGUSER=postgres", "PGDATABASE=postgres"}
	if dir != "" {
		s.Data = filepath.Join(dir, "pg")
	}
	return s
}

// start passes the settings in a file, so that ALTER SYSTEM overrides them.
func (s *server) start() {
	s.T.Helper()
	conf := "lc_messages = 'C'\nshared_buffers = 16MB\n"
	for _, set := range s.settings {
		name, value, _ := strings.Cut(set, "=")
		conf += fmt.Sprintf("%s = '%s'\n", name, value)
	}
	file := filepath.Join(s.Socket, "postgresql.conf")
	check(s.T, os.WriteFile(file, []byte(conf), 0o644))
	s.Start("config_file=" + file)
}

// patience is how long anything may take that has to happen.
const patience = time.Minute

// until waits for a condition.
func (s *server) until(what string, ok func() bool) {
	s.T.Helper()
	for end := time.Now().Add(patience); !ok(); time.Sleep(50 * time.Millisecond) {
		if time.Now().After(end) {
			s.T.Fatalf("after %v still not: %s\n%s", patience, what, s.Log())
		}
	}
}

func (s *server) tryConnect() (*pgx.Conn, error) {
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	return pgx.Connect(ctx, s.DSN())
}

// connectVia is a session by another way.
func (s *server) connectVia(dsn string) *pgx.Conn {
	s.T.Helper()
	cfg, err := pgx.ParseConfig(dsn)
	check(s.T, err)
	cfg.DefaultQueryExecMode = pgx.QueryExecModeSimpleProtocol
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	c, err := pgx.ConnectConfig(ctx, cfg)
	check(s.T, err)
	return c
}

// connect is a session that ends with the test.
func (s *server) connect() *pgx.Conn {
	s.T.Helper()
	c, err := s.tryConnect()
	check(s.T, err)
	s.T.Cleanup(func() {
		ctx, cancel := context.WithTimeout(context.Background(), time.Second)
		defer cancel()
		_ = c.Close(ctx)
	})
	return c
}

// load runs pgbench until the function that it returns, or the test, ends.
func (s *server) load(args ...string) (end func()) {
	s.T.Helper()
	cmd := s.Command(context.Background(), "pgbench", append([]string{"-n", "-T", "600"}, args...)...)
	var out bytes.Buffer
	cmd.Stdout, cmd.Stderr = &out, &out
	check(s.T, cmd.Start())
	done := make(chan struct{})
	go func() {
		_ = cmd.Wait()
		close(done)
	}()
	stopped := false
	end = func() {
		if stopped {
			return
		}
		stopped = true
		select {
		case <-done:
			if s.loadMayEnd {
				s.T.Logf("pgbench %v ended by itself:\n%s", args, out.String())
				return
			}
			s.T.Errorf("pgbench %v ended by itself:\n%s", args, out.String())
			return
		default:
		}
		_ = cmd.Process.Kill()
		<-done
	}
	s.T.Cleanup(end)
	return end
}

// script writes a pgbench script.
func (s *server) script(text string) string {
	s.T.Helper()
	f, err := os.CreateTemp(s.Socket, "script")
	check(s.T, err)
	_, err = f.WriteString(text)
	check(s.T, err)
	check(s.T, f.Chmod(0o644))
	check(s.T, f.Close())
	return f.Name()
}

// pgbenchTables makes pgbench's tables.
func (s *server) pgbenchTables(scale int) {
	s.T.Helper()
	s.Run("pgbench", "-i", "-q", "-s", strconv.Itoa(scale))
}

// diagnose runs for a while, with more samples than it would cost a user; the
// test fails when it does not come about.
func (s *server) diagnose(length time.Duration) Diagnosis {
	s.T.Helper()
	return sampled(s.T, Options{DSN: s.DSN(), For: length, Interval: 20 * time.Millisecond, Seed: 1, Getenv: os.Getenv, share: 0.05}, fewestSamples)
}

// sampled runs a diagnosis, and once more for twice as long while it has too few
// samples: a busy machine takes fewer.
func sampled(t testing.TB, o Options, samples int) Diagnosis {
	t.Helper()
	for ; ; o.For *= 2 {
		ctx, cancel := context.WithTimeout(context.Background(), o.For+patience)
		d, err := Run(ctx, o)
		cancel()
		check(t, err)
		if d.Sampling.Samples >= samples || o.For > patience {
			return d
		}
	}
}
