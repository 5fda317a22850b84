// Package pgtest runs a throw-away Postgres for tests, as an unprivileged user and in a directory
// of its own. By default it listens only on a Unix socket.
package pgtest

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"os/user"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
	"golang.org/x/sys/unix"

	"github.com/holdfast-db/holdfast/internal/postgres"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// patience limits the wait for a start or a stop.
const patience = time.Minute

// Server is a Postgres that is killed when the test ends. After New, a test may change the
// exported fields until it creates the data directory.
type Server struct {
	T          testing.TB // receives failures; a subtest that shares the server may set it
	Bin        string     // directory of its programs
	Socket     string     // directory of its socket; connect as User to database postgres
	Data       string     // by default, below Socket
	Port       int
	User       string
	Password   string              // only if the test sets up password authentication
	Env        []string            // added to the environment of its programs
	Credential *syscall.Credential // of its OS user; nil unless the test runs as root
	// Isolated runs the server in PID and IPC namespaces, which needs root. The kernel then ends
	// all of its processes, and closes their files, before Kill returns.
	Isolated bool

	cmd  *exec.Cmd
	done chan struct{}
	log  logBuffer
}

// Start starts a new server of BinDir with settings ("fsync=off").
func Start(t testing.TB, settings ...string) *Server {
	t.Helper()
	s := New(t, BinDir(t))
	for _, set := range settings {
		if port, ok := strings.CutPrefix(set, "port="); ok {
			s.Port, _ = strconv.Atoi(port) // the server refuses an invalid one
		}
	}
	s.InitFromTemplate()
	s.Start(append([]string{"shared_buffers=32MB"}, settings...)...)
	return s
}

// New prepares a server with the programs in bin. It has no data directory yet. New skips the test
// if there is no unprivileged user.
func New(t testing.TB, bin string) *Server {
	t.Helper()
	s := &Server{T: t, Bin: bin, Port: 5432, User: "holdfast", Credential: unprivileged(t)}
	dir, err := os.MkdirTemp(testenv.ServerRoot(t), "pgt") // short: a socket's path has 107 bytes
	s.check(err)
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	s.chown(dir)
	s.Socket, s.Data = dir, filepath.Join(dir, "data")
	return s
}

func (s *Server) check(err error) {
	s.T.Helper()
	if err != nil {
		s.T.Fatal(err)
	}
}

func (s *Server) chown(path string) {
	s.T.Helper()
	if s.Credential != nil {
		s.check(os.Chown(path, int(s.Credential.Uid), int(s.Credential.Gid)))
	}
}

// Start starts or restarts the server and waits until it accepts connections. The settings are
// command-line options, so they override the configuration files and ALTER SYSTEM.
func (s *Server) Start(settings ...string) {
	s.T.Helper()
	args := []string{"-D", s.Data, "-p", strconv.Itoa(s.Port), "-c", "listen_addresses=", "-c", "unix_socket_directories=" + s.Socket,
		"-c", "dynamic_shared_memory_type=mmap"} // in Data, not in /dev/shm, where a killed server leaves it
	for _, set := range settings {
		args = append(args, "-c", set)
	}
	cmd, done := s.Command(context.Background(), "postgres", args...), make(chan struct{})
	cmd.Stdout, cmd.Stderr = &s.log, &s.log // a pipe, so Wait also waits for the children
	if s.Isolated {
		cmd.SysProcAttr.Cloneflags = syscall.CLONE_NEWPID | syscall.CLONE_NEWIPC
	}
	s.check(cmd.Start())
	if s.cmd == nil {
		s.T.Cleanup(s.Kill)
	}
	s.cmd, s.done = cmd, done
	go func() { _ = cmd.Wait(); close(done) }()
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	for {
		c, err := pgconn.Connect(ctx, s.DSN())
		if err == nil {
			_ = c.Close(ctx)
			return
		}
		select {
		case <-done:
			s.T.Fatalf("postgres ended at its start:\n%s", s.Log())
		case <-ctx.Done():
			s.T.Fatalf("postgres is not ready after %v: %v\n%s", patience, err, s.Log())
		case <-time.After(5 * time.Millisecond):
		}
	}
}

// Command prepares a program of this Postgres, or one with an absolute path, to run as its user.
func (s *Server) Command(ctx context.Context, name string, args ...string) *exec.Cmd {
	if !filepath.IsAbs(name) {
		name = filepath.Join(s.Bin, name)
	}
	cmd := exec.CommandContext(ctx, name, args...)
	cmd.Dir = s.Socket
	cmd.Env = append([]string{"LC_ALL=C", "PATH=" + s.Bin + ":/usr/bin:/bin", "TMPDIR=" + s.Socket}, s.Env...)
	cmd.SysProcAttr = &syscall.SysProcAttr{Credential: s.Credential, Pdeathsig: syscall.SIGKILL}
	cmd.WaitDelay = 5 * time.Second
	return cmd
}

// Run runs a Command and returns its output. It fails the test if the program fails.
func (s *Server) Run(name string, args ...string) string {
	s.T.Helper()
	out, err := s.Command(context.Background(), name, args...).CombinedOutput()
	if err != nil {
		s.T.Fatalf("%s: %v\n%s", name, err, out)
	}
	return string(out)
}

// DSN connects to the server through its socket.
func (s *Server) DSN() string {
	dsn := fmt.Sprintf("host=%s port=%d user=%s dbname=postgres sslmode=disable", s.Socket, s.Port, s.User)
	if s.Password != "" {
		dsn += " password='" + s.Password + "'"
	}
	return dsn
}

// Exec runs statements in order, in one new session.
func (s *Server) Exec(statements ...string) {
	s.T.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	c, err := pgconn.Connect(ctx, s.DSN())
	s.check(err)
	defer func() { _ = c.Close(context.Background()) }()
	for _, sql := range statements {
		if err := c.Exec(context.Background(), sql).Close(); err != nil {
			s.T.Fatalf("%s: %v", sql, err)
		}
	}
}

// Log returns what the server has logged since its first start.
func (s *Server) Log() string { return s.log.String() }

type logBuffer struct {
	mu   sync.Mutex
	text []byte
}

func (b *logBuffer) Write(p []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.text = append(b.text, p...)
	return len(p), nil
}

func (b *logBuffer) String() string {
	b.mu.Lock()
	defer b.mu.Unlock()
	return string(b.text)
}

// Done is closed when the server has ended after its latest start.
func (s *Server) Done() <-chan struct{} { return s.done }

// PIDs returns the postmaster and then its children. They are found through their parent, because
// each is in a session of its own.
func (s *Server) PIDs() []int {
	return slices.Insert(children(s.cmd.Process.Pid), 0, s.cmd.Process.Pid)
}

// Signal sends sig to all of the server's processes, unless it has ended.
func (s *Server) Signal(sig syscall.Signal) {
	if s.ended() {
		return
	}
	for _, pid := range s.PIDs() {
		_ = syscall.Kill(pid, sig)
	}
}

func (s *Server) ended() bool {
	select {
	case <-s.done:
		return true
	default:
		return s.cmd == nil
	}
}

// Stop shuts the server down cleanly.
func (s *Server) Stop() {
	s.T.Helper()
	s.check(s.cmd.Process.Signal(syscall.SIGINT))
	select {
	case <-s.done:
	case <-time.After(patience):
		s.T.Fatalf("postgres has not stopped after %v:\n%s", patience, s.Log())
	}
}

// Kill ends all of the server's processes at once, as a crash would.
func (s *Server) Kill() {
	if s.ended() {
		return
	}
	if s.Isolated { // its shared memory ends with its namespace, and the id means another segment here
		_ = s.cmd.Process.Kill()
		<-s.done
		return
	}
	segment := s.segment()
	_ = s.cmd.Process.Signal(syscall.SIGSTOP)       // so that it starts no more children
	for _, pid := range slices.Backward(s.PIDs()) { // the postmaster last, so that no child sees it die
		_ = syscall.Kill(pid, syscall.SIGKILL)
	}
	<-s.done
	if segment > 0 {
		_, _ = unix.SysvShmCtl(segment, unix.IPC_RMID, nil)
	}
}

// segment is the id of the server's System V shared memory, which a killed
// server leaves: the second number in the line of postmaster.pid that has two.
func (s *Server) segment() int {
	data, err := os.ReadFile(filepath.Join(s.Data, "postmaster.pid"))
	if err != nil {
		return 0
	}
	for line := range strings.Lines(string(data)) {
		if f := strings.Fields(line); len(f) == 2 {
			id, err := strconv.Atoi(f[1])
			if err == nil {
				return id
			}
		}
	}
	return 0
}

func children(parent int) []int {
	var pids []int
	stats, _ := filepath.Glob("/proc/[0-9]*/stat")
	for _, path := range stats {
		data, err := os.ReadFile(path)
		if err != nil {
			continue
		}
		// pid (name) state ppid …; the name may hold anything.
		_, rest, _ := strings.Cut(string(data), ") ")
		f := strings.Fields(rest)
		if len(f) > 1 && f[1] == strconv.Itoa(parent) {
			pid, err := strconv.Atoi(filepath.Base(filepath.Dir(path)))
			if err == nil {
				pids = append(pids, pid)
			}
		}
	}
	return pids
}

// BinDir returns the directory in HOLDFAST_PG_BINDIR, or that of the newest installed server. It
// skips the test if the variable is not set and no server is installed.
func BinDir(t testing.TB) string {
	t.Helper()
	chosen := os.Getenv("HOLDFAST_PG_BINDIR")
	dir, err := postgres.FindBinDir(chosen)
	if err != nil && chosen == "" {
		t.Skip("needs Postgres with pgbench in /usr/lib/postgresql (apt-get install postgresql)")
	}
	if err == nil {
		dir, err = filepath.Abs(dir)
	}
	if err != nil {
		t.Fatal(err)
	}
	return dir
}

// unprivileged is nil when the test itself runs unprivileged.
func unprivileged(t testing.TB) *syscall.Credential {
	t.Helper()
	if os.Geteuid() != 0 {
		return nil
	}
	for _, name := range []string{"postgres", "nobody"} {
		u, err := user.Lookup(name)
		if err != nil {
			continue
		}
		uid, err1 := strconv.ParseUint(u.Uid, 10, 32)
		gid, err2 := strconv.ParseUint(u.Gid, 10, 32)
		if errors.Join(err1, err2) == nil {
			return &syscall.Credential{Uid: uint32(uid), Gid: uint32(gid)}
		}
	}
	t.Skip("needs a user postgres or nobody: Postgres does not run as root")
	return nil
}

// Pipe runs cmd with stdout and stderr apart and returns both with the exit
// status (-1 for a signal).
func Pipe(cmd *exec.Cmd) (stdout, stderr string, status int, err error) {
	var out, errs bytes.Buffer
	cmd.Stdout, cmd.Stderr = io.Writer(&out), io.Writer(&errs)
	err = cmd.Run()
	if _, ok := errors.AsType[*exec.ExitError](err); ok {
		err = nil
	}
	return out.String(), errs.String(), cmd.ProcessState.ExitCode(), err
}
