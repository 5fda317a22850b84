package backup

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os/exec"
	"runtime/debug"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/holdfast-db/holdfast/internal/archive"
	"github.com/holdfast-db/holdfast/internal/archive/archiveapi"
	"github.com/holdfast-db/holdfast/internal/archive/basebackup"
	"github.com/holdfast-db/holdfast/internal/archive/restore"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/postgres/pgsession"
	"github.com/holdfast-db/holdfast/internal/postgres/wal"
	"github.com/holdfast-db/holdfast/internal/postgres/xlog"
	"github.com/holdfast-db/holdfast/internal/sys/childproc"
	"github.com/holdfast-db/holdfast/internal/sys/priority"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// A backup, a verification or a restore keeps several CPUs busy, so it runs in a child process at Postgres's
// priority. That is the agent's own program file, so their messages need no version.

// WorkerCommand is the hidden command that calls Work.
const WorkerCommand = "node-backup"

// order is the first line of a worker's input. Each later line is a switchResult.
type order struct {
	Archive        archive.Options
	Cluster        string
	Nice           int
	DataDir        string
	InPod          bool
	ScratchDir     string
	BinDir, OSUser string

	// One of these is set.
	Verify  string // a backup's ID
	Backup  *backupOrder
	Restore *RestoreOrder
}

type backupOrder struct {
	Socket, User, Database string
	Major                  int
	Owner, Member          string
	Incarnation            uint64
	Incremental, Repaired  bool
	Gzip                   bool
	Secret                 []byte
}

type switchResult struct{ Error string }

// report is a line of a worker's output. It has one field set.
type report struct {
	Progress  *archiveapi.Progress `json:",omitempty"`
	Zeroed    *zeroedPage          `json:",omitempty"`
	SwitchWAL bool                 `json:",omitempty"`
	Result    *result              `json:",omitempty"`
}

type zeroedPage struct {
	File  string
	Block int64
}

type result struct {
	Response
	Damaged bool // Postgres could not read its own files

	Kind     api.FailureKind
	Location archiveapi.Location
	Restored restore.Result
	Limits   wal.Limits // of Restored

	Sequences []xlog.SequenceLog
}

// workerStopTimeout lets a cancelled worker delete its uploads or stop its scratch server.
const workerStopTimeout = 25 * time.Second

// runWorker returns when the worker has exited.
func (s *Service) runWorker(ctx context.Context, o order, progress archive.ProgressFunc) (result, error) {
	levels, _ := priority.Current()
	o.Cluster, o.Nice, o.DataDir, o.InPod, o.BinDir, o.OSUser = s.Cluster, levels.Supervised.Nice, s.DataDir, s.InPod, s.BinDir, s.OSUser
	cmd := exec.CommandContext(ctx, "/proc/self/exe", WorkerCommand)
	var stderr strings.Builder
	cmd.Args[0], cmd.Stderr, cmd.WaitDelay = "holdfast", &stderr, workerStopTimeout
	// The worker has a session of its own, because the kernel may favour the agent's.
	cmd.SysProcAttr = childproc.DieWithParent(&syscall.SysProcAttr{Setsid: true}, syscall.SIGKILL)
	stdin, inErr := cmd.StdinPipe()
	stdout, outErr := cmd.StdoutPipe()
	if err := errors.Join(inErr, outErr); err != nil {
		return result{}, fmt.Errorf("start the backup worker: %w", err)
	}
	cmd.Cancel = stdin.Close
	watching, stop := context.WithCancel(ctx)
	defer stop()
	var outcome *result
	exit := childproc.Run(cmd, func(cmd *exec.Cmd) error {
		if err := priority.Start(cmd); err != nil {
			return err
		}
		if o.Verify != "" {
			go s.watchPrograms(watching, cmd.Process.Pid)
		}
		outcome = s.serveWorker(ctx, o, json.NewEncoder(stdin), json.NewDecoder(stdout), progress) // Wait would close stdout
		return nil
	})
	switch {
	case cmd.Process == nil:
		return result{}, fmt.Errorf("start the backup worker: %w", exit)
	case outcome == nil && ctx.Err() != nil:
		return result{}, context.Cause(ctx)
	case outcome == nil:
		first, _, _ := strings.Cut(stderr.String(), "\n")
		return result{}, fmt.Errorf("the backup worker ended without a result: %w %s", exit, first)
	case outcome.Error != "":
		return *outcome, errors.New(outcome.Error)
	}
	return *outcome, nil
}

// watchPrograms shows that pg_verifybackup, replay and pg_amcheck are at work.
func (s *Service) watchPrograms(ctx context.Context, worker int) {
	for wait.Sleep(ctx, 5*tickInterval) {
		moved := bytesMovedBelow(worker)
		s.updateJob(OpVerify, func(j *api.BackupJob) { j.ProgramsMB = moved >> 20 })
	}
}

// serveWorker returns nil if the worker's output ends without a result.
func (s *Service) serveWorker(ctx context.Context, o order, to *json.Encoder, from *json.Decoder, progress archive.ProgressFunc) *result {
	_ = to.Encode(o) // a worker that has ended shows in its output
	for {
		var r report
		switch err := from.Decode(&r); {
		case err != nil || r.Result != nil:
			return r.Result
		case r.Progress != nil:
			progress(*r.Progress)
		case r.Zeroed != nil && s.Zeroed != nil:
			s.Zeroed(r.Zeroed.File, r.Zeroed.Block)
		case r.SwitchWAL:
			var answer switchResult
			if _, err := s.call(ctx, s.State().ClusterState.Primary.Node, Request{Op: OpSwitch}); err != nil {
				answer.Error = err.Error()
			}
			_ = to.Encode(answer)
		}
	}
}

// worker is the child's side.
type worker struct {
	order
	switched chan switchResult

	mu         sync.Mutex
	out        *json.Encoder
	phase      string
	reportedAt time.Time
}

// Work carries out the order on its input, and gives up when that is closed.
func Work(ctx context.Context, input io.Reader, output io.Writer) error {
	in, w := json.NewDecoder(input), &worker{out: json.NewEncoder(output), switched: make(chan switchResult, 1)}
	if err := in.Decode(&w.order); err != nil {
		return fmt.Errorf("only the agent runs this command: %w", err)
	}
	debug.SetGCPercent(archive.GCPercent)
	priority.Renice(w.Nice) // a thread may have been starting when the agent did so
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	go func() {
		defer cancel()
		for answer := (switchResult{}); in.Decode(&answer) == nil; {
			w.switched <- answer
		}
	}()
	var r result
	a, err := archive.Open(ctx, w.Archive, w.Cluster)
	switch {
	case err != nil:
	case w.Backup != nil:
		r.Backup, err = w.backUp(ctx, a)
	case w.Restore != nil:
		err = w.restore(ctx, a, &r)
	default:
		r.Verification, err = w.verify(ctx, a)
	}
	if err != nil {
		r.Error, r.Kind, r.Damaged = err.Error(), KindOf(err), w.Backup != nil && suggestsDamage(err)
	}
	w.send(report{Result: &r})
	return nil
}

func (w *worker) send(r report) {
	w.mu.Lock()
	defer w.mu.Unlock()
	_ = w.out.Encode(r) // without the agent, the input ends too
}

// progress sends each new phase, and otherwise ten reports a second.
func (w *worker) progress(p archiveapi.Progress) {
	w.mu.Lock()
	due := p.Phase != w.phase || time.Since(w.reportedAt) > time.Second/10
	if due {
		w.phase, w.reportedAt = p.Phase, time.Now()
	}
	w.mu.Unlock()
	if due {
		w.send(report{Progress: &p})
	}
}

func (w *worker) switchWAL(ctx context.Context) error {
	select {
	case <-w.switched: // the answer to a request that timed out
	default:
	}
	w.send(report{SwitchWAL: true})
	select {
	case <-ctx.Done():
		return context.Cause(ctx)
	case answer := <-w.switched:
		if answer.Error != "" {
			return errors.New(answer.Error)
		}
		return nil
	}
}

func (w *worker) backUp(ctx context.Context, a *archive.Archive) (*archive.Backup, error) {
	server, err := pgsession.Local(w.Backup.Socket, w.Backup.User, w.Backup.Database, pgsession.Superuser(w.Backup.Major))
	if err != nil {
		return nil, fmt.Errorf("prepare the backup's connection: %w", err)
	}
	asPostgres, err := readerAs(w.OSUser)
	if err != nil {
		return nil, fmt.Errorf("prepare to read the data directory: %w", err)
	}
	host := &Service{Options: Options{DataDir: w.DataDir, InPod: w.InPod}}
	b, err := basebackup.Create(ctx, a, basebackup.Options{
		Server: basebackup.Server{Login: server, As: asPostgres}, SwitchWAL: w.switchWAL,
		Owner: w.Backup.Owner, Member: w.Backup.Member, Incarnation: w.Backup.Incarnation, Gzip: w.Backup.Gzip, Jobs: jobCPUs(), Progress: w.progress,
		Incremental: w.Backup.Incremental, Repaired: w.Backup.Repaired, Secret: w.Backup.Secret, ScratchDir: w.ScratchDir,
		Zeroed: func(file string, block int64) { w.send(report{Zeroed: &zeroedPage{file, block}}) },
		CheckScratch: func(bytes int64) error {
			if err := host.checkScratchSpace(w.ScratchDir, bytes); host.scratchIsShared(w.ScratchDir) && errors.Is(err, restore.ErrNoSpace) {
				return fmt.Errorf("archive.verify_dir has no room for %d MB of page hashes", bytes>>20+1)
			}
			return nil
		},
	})
	return &b, err
}

func (w *worker) verify(ctx context.Context, a *archive.Archive) (*archive.Verification, error) {
	v, err := restore.Verify(ctx, a, restore.VerifyOptions{Options: restore.Options{
		Dir: w.ScratchDir, Backup: w.Verify, BinDir: w.BinDir, OSUser: w.OSUser, Jobs: jobCPUs(), Progress: w.progress, Settings: besideServer,
	}})
	return &v, err
}

// besideServer keeps a restored server from taking the real one's memory.
var besideServer = map[string]string{"shared_buffers": "128MB", "huge_pages": "off"}
