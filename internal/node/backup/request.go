package backup

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/holdfast-db/holdfast/internal/archive"
	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/postgres/xlog"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// Path is where agents accept a Request, from peers and on the admin socket.
const Path = "/backup"

const (
	OpStatus api.BackupOp = "status"
	OpLook   api.BackupOp = "look" // is the cluster's archive at the URL?

	// For the primary.
	OpCreate    api.BackupOp = "create" // ask for a backup or, with a ticket, for its outcome
	OpSwitch    api.BackupOp = "switch-wal"
	OpFlush     api.BackupOp = "flush"
	OpRefresh   api.BackupOp = "refresh"    // list the archive again
	OpDrain     api.BackupOp = "drain"      // archive the last commit of a stopped primary
	OpStartAnew api.BackupOp = "start-anew" // allow a new archive in place of a lost one
	opDamaged   api.BackupOp = "damaged"    // a member has read a corrupt object

	// Jobs. The response comes when the job ends.
	OpBackup api.BackupOp = "backup"
	OpVerify api.BackupOp = "verify"
	opSeed   api.BackupOp = "seed"
)

// Request is a message to a member's service.
type Request struct {
	Op     api.BackupOp `json:"op"`
	Ticket string       `json:"ticket,omitempty"`
	// Incremental applies to OpCreate and OpBackup. Earlier versions ignore it and take a full backup.
	Incremental bool `json:"incremental,omitempty"`
	Repaired    bool `json:"repaired,omitempty"` // for OpBackup; see basebackup.Options

	URL        string   `json:"url,omitempty"`            // the primary's archive
	Stored     xlog.LSN `json:"stored_lsn,omitempty"`     // how far it reaches
	Checkpoint int64    `json:"checkpoint_lsn,omitempty"` // to replay before a backup
	Backup     string   `json:"backup,omitempty"`         // to verify

	Damage *archive.DamageError `json:"damage,omitempty"`
}

// Response answers a Request.
type Response struct {
	Error        string                `json:"error,omitempty"`
	Status       api.ArchiveStatus     `json:"status,omitzero"`
	Ticket       string                `json:"ticket,omitempty"`
	Found        bool                  `json:"found,omitempty"` // answers OpLook
	Job          *api.BackupJob        `json:"job,omitempty"`   // what a ticket waits for
	Node         cluster.NodeID        `json:"node,omitempty"`  // ran the job
	Backup       *archive.Backup       `json:"backup,omitempty"`
	Verification *archive.Verification `json:"verification,omitempty"`
}

// ErrNotConfigured means that archive.url is not set.
var ErrNotConfigured = errors.New("no archive is configured: set archive.url in node.yaml on every member, then run `holdfast config reload`")

// Serve answers a request.
func (s *Service) Serve(ctx context.Context, req Request) (out Response) {
	var err error
	switch c, t := s.current(); {
	case req.Op == OpStatus:
		out.Status = s.Status()
	case req.Op == OpDrain:
		if err = s.drain(ctx); err == nil {
			s.awaitStandbys(ctx)
		}
	case c.URL == "":
		err = ErrNotConfigured
	case req.Op == OpLook:
		out.Found, err = s.look(ctx, c, req.URL)
	case req.Op == OpBackup || req.Op == OpVerify:
		out, err = s.work(ctx, c, req)
	case t == nil || t.stopped && req.Op != OpFlush:
		err = fmt.Errorf("%s is not accepting writes: see `holdfast status`", s.Self)
	case req.Op == OpCreate:
		out = t.requests.poll(req.Ticket, req.Incremental)
	case req.Op == OpStartAnew:
		err = t.allowNewArchive(ctx)
	case req.Op == opDamaged && req.Damage != nil:
		t.noteDamage(req.Damage)
	case req.Op == OpSwitch:
		err = s.switchWAL(ctx)
	case req.Op == OpRefresh:
		t.stale.Store(true)
		wait.Signal(t.auditNow)
		wait.Signal(t.requests.wake)
	case req.Op == OpFlush:
		s.AwaitFirstUpload(ctx)
		ctx, cancel := context.WithTimeout(ctx, flushTimeout)
		defer cancel()
		err = t.flush(ctx)
	default:
		err = fmt.Errorf("unknown request %q: upgrade holdfast on %s", req.Op, s.Self)
	}
	if err != nil {
		return Response{Error: err.Error()}
	}
	return out
}

func (s *Service) call(ctx context.Context, node cluster.NodeID, req Request) (Response, error) {
	out, err := s.Send(ctx, node, req)
	if err == nil && out.Error != "" {
		err = errors.New(out.Error)
	}
	return out, err
}

func (s *Service) statusOf(ctx context.Context, node cluster.NodeID) (api.ArchiveStatus, error) {
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	out, err := s.call(ctx, node, Request{Op: OpStatus})
	return out.Status, err
}

// keptOutcomes bounds the finished requests that a primary remembers.
const keptOutcomes = 256

// requestQueue holds users' requests for a backup. Each gets one that starts after it was made.
type requestQueue struct {
	wake chan struct{}

	mu          sync.Mutex
	pending     []string
	incremental []string // those of pending that need no full backup
	outcomes    []Response
	job         *api.BackupJob
}

// poll returns a ticket's state. An empty ticket makes a new request.
func (q *requestQueue) poll(ticket string, incremental bool) Response {
	q.mu.Lock()
	defer q.mu.Unlock()
	if ticket == "" {
		ticket = rand.Text()
		q.pending = append(q.pending, ticket)
		if incremental {
			q.incremental = append(q.incremental, ticket)
		}
		wait.Signal(q.wake)
	}
	if slices.Contains(q.pending, ticket) {
		return Response{Ticket: ticket, Job: q.job}
	}
	if i := slices.IndexFunc(q.outcomes, func(r Response) bool { return r.Ticket == ticket }); i >= 0 {
		return q.outcomes[i]
	}
	return Response{Error: errTermEnded.Error() + ": run the command again"}
}

func (q *requestQueue) waiting() []string {
	q.mu.Lock()
	defer q.mu.Unlock()
	return slices.Clone(q.pending)
}

// allIncremental reports whether an incremental backup serves all of these tickets.
func (q *requestQueue) allIncremental(tickets []string) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	return !slices.ContainsFunc(tickets, func(t string) bool { return !slices.Contains(q.incremental, t) })
}

func (q *requestQueue) finish(tickets []string, outcome Response) {
	q.mu.Lock()
	defer q.mu.Unlock()
	finished := func(t string) bool { return slices.Contains(tickets, t) }
	q.pending, q.incremental = slices.DeleteFunc(q.pending, finished), slices.DeleteFunc(q.incremental, finished)
	q.outcomes = q.outcomes[max(0, len(q.outcomes)-keptOutcomes):]
	for _, outcome.Ticket = range tickets {
		q.outcomes = append(q.outcomes, outcome)
	}
}

func (q *requestQueue) setJob(job *api.BackupJob) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.job = job
}

// Create asks the primary for a backup through send, and waits for it. Cancelling ctx does not
// cancel the backup.
func Create(ctx context.Context, send func(Request) (Response, error), progress archive.ProgressFunc) (Response, error) {
	for req := (Request{Op: OpCreate}); ; {
		out, err := send(req)
		switch {
		case err != nil || out.Backup != nil:
			return out, err
		case out.Error != "":
			return out, errors.New("the backup failed: " + out.Error)
		case out.Job != nil:
			progress.Report(fmt.Sprintf("%s on %s, %s", out.Job.Op, out.Job.Node, out.Job.Phase), out.Job.Done, out.Job.Total)
		default:
			progress.Report("waiting for the primary", 0, 0)
		}
		req.Ticket = out.Ticket
		if !wait.Sleep(ctx, 100*time.Millisecond) {
			return out, ctx.Err()
		}
	}
}
