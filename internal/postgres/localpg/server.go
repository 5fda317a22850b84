package localpg

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/postgres/pgsession"
	"github.com/holdfast-db/holdfast/internal/sys/childproc"
	"github.com/holdfast-db/holdfast/internal/sys/priority"
	"github.com/holdfast-db/holdfast/internal/sys/scratchdir"
	"github.com/holdfast-db/holdfast/internal/sys/tailbuf"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// isolation keeps a temporary server from reaching anything outside its data
// directory and from changing data by itself. Without worker processes neither
// subscriptions nor schedulers such as pg_cron run.
var isolation = []string{
	"listen_addresses=", "port=5432", "ssl=off", "archive_mode=off", "synchronous_standby_names=",
	"max_worker_processes=0", "max_logical_replication_workers=0", "autovacuum=off", "restart_after_crash=off",
	"shared_buffers=128MB", "huge_pages=off", "default_transaction_read_only=off",
	"logging_collector=off", "log_destination=stderr", "log_min_messages=warning", "log_line_prefix=", "lc_messages=C",
}

func serverArgs(dataDir string, settings ...string) []string {
	args := []string{"-D", dataDir}
	for _, s := range slices.Concat(isolation, settings) {
		args = append(args, "-c", s)
	}
	return args
}

// SingleUser runs statements, one per line, as the bootstrap superuser on a
// stopped data directory, with extra settings ("name=value").
func (in Install) SingleUser(ctx context.Context, dataDir, sql string, settings ...string) (out string, err error) {
	settings = append(slices.Clone(settings), "wal_buffers=-1") // the directory may come from a larger host
	if in.major >= 14 {
		settings = append(settings, "min_dynamic_shared_memory=0")
	}
	args := append(serverArgs(dataDir, settings...), pgsession.Superuser(in.major).SingleUserArgs()...)
	for _, database := range []string{"template1", "postgres"} { // either may have been dropped
		cmd := in.Command(ctx, dataDir, "postgres", slices.Concat([]string{"--single"}, args, []string{database})...)
		cmd.Stdin = strings.NewReader(sql + "\n")
		if out, err = Output(cmd); err == nil {
			break
		}
	}
	return out, err
}

// Server is a temporary server. It trusts connections on its socket, which only
// its user and root can reach.
type Server struct {
	SocketDir string

	dataDir string
	cmd     *exec.Cmd
	done    chan struct{}
	log     tailbuf.Buffer
	err     error
}

// Start starts an isolated server with extra settings ("name=value"). The caller
// must call Stop or Kill.
func (in Install) Start(ctx context.Context, dataDir string, settings ...string) (*Server, error) {
	sockets, err := scratchdir.Make("/tmp", scratchdir.Prefix) // TMPDIR may be too long for a socket
	if err != nil {
		return nil, err
	}
	return in.start(ctx, sockets.Path, sockets.Remove, dataDir, settings)
}

// StartIn is Start with a new, private directory for the socket. That is removed when the server exits.
func (in Install) StartIn(ctx context.Context, sockets, dataDir string, settings ...string) (*Server, error) {
	return in.start(ctx, sockets, func() error { return os.RemoveAll(sockets) }, dataDir, settings)
}

func (in Install) start(ctx context.Context, sockets string, removeSockets func() error, dataDir string, settings []string) (*Server, error) {
	if in.major >= 17 { // this timer starts before a login's own settings apply
		settings = append([]string{"transaction_timeout=0"}, settings...)
	}
	hba := filepath.Join(sockets, "pg_hba.conf")
	s := &Server{SocketDir: sockets, dataDir: dataDir, log: tailbuf.Buffer{Limit: keptOutput}, done: make(chan struct{})}
	s.cmd = in.Command(ctx, dataDir, "postgres", serverArgs(dataDir, append([]string{"unix_socket_directories=" + sockets, "unix_socket_group=", "hba_file=" + hba}, settings...)...)...)
	s.cmd.Stdout, s.cmd.Stderr = &s.log, &s.log
	var exited <-chan error
	err := in.trustLocal(sockets)
	if err == nil {
		exited, err = childproc.Start(s.cmd, priority.Start)
	}
	if err != nil {
		return nil, errors.Join(err, removeSockets())
	}
	go func() {
		s.err = <-exited
		_ = removeSockets()
		close(s.done)
	}()
	return s, nil
}

// trustLocal writes pg_hba.conf into dir, and gives both to the user.
func (in Install) trustLocal(dir string) error {
	root, err := os.OpenRoot(dir)
	if err != nil {
		return err
	}
	defer root.Close() //nolint:errcheck // a directory
	if err := root.WriteFile("pg_hba.conf", []byte("local all all trust\n"), 0o600); err != nil {
		return err
	}
	if err := in.Chown(root, "pg_hba.conf"); err != nil {
		return err
	}
	return in.Chown(root, ".")
}

// Login returns the configuration of a session on s.
func (s *Server) Login(role, database string, settings pgsession.Settings) (*pgx.ConnConfig, error) {
	return pgsession.Local(filepath.Join(s.SocketDir, ".s.PGSQL.5432"), role, database, settings)
}

// AwaitReady waits until the server accepts connections. With hot_standby off,
// that is after the end of recovery.
func (s *Server) AwaitReady() error {
	const statusLine = 7
	for {
		text, _ := os.ReadFile(filepath.Join(s.dataDir, "postmaster.pid"))
		if lines := strings.Split(string(text), "\n"); len(lines) > statusLine && strings.TrimSpace(lines[statusLine]) == "ready" {
			return nil
		}
		select {
		case <-s.done:
			return s.failure()
		case <-time.After(10 * time.Millisecond):
		}
	}
}

func (s *Server) failure() error { return fmt.Errorf("PostgreSQL stopped:%s", Excerpt(s.log.String())) }

// Stop shuts the server down cleanly.
func (s *Server) Stop() error {
	_ = s.cmd.Process.Signal(syscall.SIGINT)
	return s.Wait()
}

// Wait waits until the server has exited, and fails unless it did so cleanly.
func (s *Server) Wait() error {
	<-s.done
	if s.err != nil {
		return s.failure()
	}
	return nil
}

// Exited reports whether Wait would return at once.
func (s *Server) Exited() bool {
	return wait.Received(s.done)
}

// Kill ends the server at once, if it still runs.
func (s *Server) Kill() {
	_ = s.cmd.Process.Signal(syscall.SIGQUIT)
	<-s.done
}

// Starved reports whether a stopped server had run out of disk space or memory.
// The OOM killer leaves nothing in the log if it takes the postmaster.
func (s *Server) Starved() bool {
	<-s.done
	status, _ := s.cmd.ProcessState.Sys().(syscall.WaitStatus)
	return status.Signal() == syscall.SIGKILL || starvation.MatchString(s.log.String())
}

var starvation = regexp.MustCompile(`No space left on device|quota exceeded|out of memory|terminated by signal 9`)
