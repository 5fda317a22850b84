package undojob

import (
	"bufio"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"os/exec"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/node/backup"
	"github.com/holdfast-db/holdfast/internal/node/transport"
	"github.com/holdfast-db/holdfast/internal/sys/childproc"
	"github.com/holdfast-db/holdfast/internal/sys/priority"
	"github.com/holdfast-db/holdfast/internal/sys/tailbuf"
)

// WorkerCommand is the hidden command that calls Work.
const WorkerCommand = "node-undo"

// Service is the agent's side: it serves api.PathTunnel.
type Service struct {
	Ctx         context.Context // ends every tunnel
	Self        cluster.NodeID
	AdminSocket string
	Log         *slog.Logger
	// Dial opens a tunnel to another member.
	Dial func(ctx context.Context, node cluster.NodeID, service api.Service) (io.ReadWriteCloser, error)
	// HoldsData is false for a witness.
	HoldsData func(cluster.NodeID) bool

	// These are nil on a witness.
	Backups      *backup.Service
	DialPostgres func(context.Context) (net.Conn, error)

	working atomic.Bool // a worker has the scratch directory
	last    atomic.Pointer[api.Undone]
}

// Last returns the latest change that a worker of this agent has committed, or nil.
func (s *Service) Last() *api.Undone { return s.last.Load() }

// Working reports whether this member holds the copies of a command.
func (s *Service) Working() bool { return s.working.Load() }

// ServeAdmin connects a user of this host to any member.
func (s *Service) ServeAdmin(w http.ResponseWriter, r *http.Request) {
	node, service := cluster.NodeID(r.PathValue("node")), api.Service(r.PathValue("service"))
	if node == s.Self {
		s.serve(w, r, service)
		return
	}
	far, err := s.Dial(r.Context(), node, service)
	if errors.Is(err, errors.ErrUnsupported) {
		err = fmt.Errorf("holdfast on %s is too old for this command: upgrade it", node)
	}
	s.splice(w, r, far, err)
}

// ServePeer refuses a witness. The other members have all of the data already.
func (s *Service) ServePeer(w http.ResponseWriter, r *http.Request) {
	if from := transport.IdentityOf(r.TLS.PeerCertificates[0]).Name; !s.HoldsData(from) {
		http.Error(w, "a witness has no access to the data: run the command on another member", http.StatusForbidden)
		return
	}
	s.serve(w, r, api.Service(r.PathValue("service")))
}

func (s *Service) serve(w http.ResponseWriter, r *http.Request, service api.Service) {
	switch {
	case s.Backups == nil:
		http.Error(w, "a witness has no Postgres", http.StatusBadRequest)
	case service == api.ServicePostgres:
		far, err := s.DialPostgres(r.Context())
		s.splice(w, r, far, err)
	case service == api.ServiceUndo:
		if conn, err := transport.AcceptUpgrade(w, r); err == nil {
			s.runJob(conn)
		}
	default:
		http.NotFound(w, r)
	}
}

func (s *Service) splice(w http.ResponseWriter, r *http.Request, far io.ReadWriteCloser, dialErr error) {
	if dialErr != nil {
		http.Error(w, dialErr.Error(), http.StatusServiceUnavailable)
		return
	}
	near, err := transport.AcceptUpgrade(w, r)
	if err != nil {
		_ = far.Close()
		return
	}
	transport.Splice(s.Ctx, near, far)
}

var errBusy = &Error{Text: "another undo or restore of a database is running, or waiting for an answer: let it finish, or interrupt it", Refused: true}

// runJob sends the worker's last message once the copies are gone.
func (s *Service) runJob(conn net.Conn) {
	defer conn.Close() //nolint:errcheck // the command has the outcome, or is gone
	var last event
	var err error = errBusy
	commands := bufio.NewReader(conn)
	_, _ = commands.Peek(1) // the order, which must not meet a closed connection
	if s.working.CompareAndSwap(false, true) {
		err = s.Backups.WithUndoScratch(s.Ctx, func(ctx context.Context, site backup.Site) (err error) {
			last, err = s.runWorker(ctx, site, commands, conn)
			return err
		})
		s.working.Store(false)
	}
	if last.Notice != "" {
		s.Log.Info("took a change back", "outcome", last.Notice)
		s.last.Store(&api.Undone{At: time.Now(), Text: last.Notice})
	} else if err != nil {
		last = event{Error: errorOf(err)}
	}
	_ = json.NewEncoder(conn).Encode(last)
}

// runWorker passes the command's messages to a worker, and all of the worker's but the last one back.
// The worker keeps CPUs busy, so it is a child process at Postgres's priority.
func (s *Service) runWorker(ctx context.Context, site backup.Site, commands io.Reader, events io.Writer) (last event, err error) {
	cmd := exec.CommandContext(ctx, "/proc/self/exe", WorkerCommand)
	stderr := tailbuf.Buffer{Limit: 1 << 10}
	cmd.Args[0], cmd.Stderr, cmd.WaitDelay = "holdfast", &stderr, stopTimeout
	cmd.SysProcAttr = childproc.DieWithParent(&syscall.SysProcAttr{Setsid: true}, syscall.SIGKILL)
	stdin, inErr := cmd.StdinPipe()
	stdout, outErr := cmd.StdoutPipe()
	if err := errors.Join(inErr, outErr); err != nil {
		return last, fmt.Errorf("start the worker: %w", err)
	}
	cmd.Cancel = stdin.Close
	levels, _ := priority.Current()
	exit := childproc.Run(cmd, func(cmd *exec.Cmd) error {
		if err := priority.Start(cmd); err != nil {
			return err
		}
		go func() {
			_ = json.NewEncoder(stdin).Encode(host{Site: site, AdminSocket: s.AdminSocket, Nice: levels.Supervised.Nice})
			_, _ = io.Copy(stdin, commands) // a worker that has ended shows in its output
			_ = stdin.Close()
		}()
		last = relay(json.NewDecoder(stdout), json.NewEncoder(events)) // Wait would close stdout
		return nil
	})
	if last.isLast() {
		return last, nil
	}
	return last, cmp.Or(context.Cause(ctx), fmt.Errorf("the worker ended without a result: %w %s", exit, stderr.String()))
}

// relay returns the last event, or the zero value if the worker's output ends without one.
func relay(from *json.Decoder, to *json.Encoder) event {
	for {
		var e event
		if from.Decode(&e) != nil || e.isLast() {
			return e
		}
		_ = to.Encode(e) // without the command, the worker's input ends too
	}
}
