// Package litestream runs the Litestream library for all of a primary's databases in one child process, and decides when it is stuck.
//
// It needs a process of its own: it opens and closes the databases' files, which would drop the
// POSIX locks of the primary's connections.
package litestream

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/rpc"
	"os"
	"os/exec"
	"sync"
	"time"

	"github.com/holdfast-db/holdfast/internal/infra/bucket"
	"github.com/holdfast-db/holdfast/internal/sqlite/child"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
	"github.com/holdfast-db/holdfast/internal/sqlite/routine"
)

// Command is the hidden subcommand of `holdfast sqlite` that calls Serve.
const Command = "litestream"

// closeLimit is how long the process may take to close one database before it is killed with all the others.
const closeLimit = 5 * time.Second

var (
	// ErrNoAnswer means that Litestream does not have the database open, or that its process has ended.
	ErrNoAnswer = errors.New("no answer from Litestream")
	// ErrRefused means that the bucket has refused Litestream's request.
	ErrRefused = errors.New("the bucket refuses uploads")
)

// Runner opens databases in Litestream. The simulator has one of its own.
type Runner interface {
	// Open starts the process if need be, and does not wait for it.
	Open(Spec) (Instance, error)
	// Stop ends every instance. Until grace is over, it lets each finish its local file.
	Stop(grace time.Duration)
}

// Instance is Litestream at work on one database. It compacts by itself, and uploads when Sync asks for that.
type Instance interface {
	// Sync copies every commit to a local file. With upload, it also waits until all such
	// files are in the bucket, and returns the last one's TXID. Only Close interrupts it.
	Sync(upload bool) (txid uint64, err error)
	// Close returns when Litestream no longer reads the database or sends a request for it. Like a kill, it copies no further commit.
	Close()
	// Done is closed when the process has ended.
	Done() <-chan struct{}
	PID() int
}

// Spec names a database, and where its files go.
type Spec struct {
	Path     string
	StateDir string
	Epoch    uint64
	Stream   uint64 // within that epoch; 0 for a single file or a catalog

	// Check fails if the files at Path may no longer be one database. It runs in this process, and must not wait for Litestream.
	// The bucket gets an increment or a snapshot only if Check has passed after its last page was read.
	Check func() error
}

// Number is that of the stream if there is one, and otherwise that of the epoch.
func (s Spec) Number() uint64 { return cmp.Or(s.Stream, s.Epoch) }

// Settings hold for all databases. They reach the child through its standard input, which keeps the keys out of its arguments.
type Settings struct {
	Access    bucket.Options
	Keys      replica.Keys
	Retention time.Duration
}

// SnapshotPeriod is the time between Litestream's snapshots. It grows with the retention, which keeps
// their number small, but only to a week, because a restore applies every hourly file since the last one.
func SnapshotPeriod(retention time.Duration) time.Duration {
	const day = 24 * time.Hour
	return max(time.Minute, min(retention, day), min(retention/4, 7*day))
}

// The messages between the two processes, which are the same program file.
type (
	OpenRequest struct {
		ID       uint64
		Spec     Spec
		Settings []byte // as JSON, in which a pointer to false stays one
	}
	SyncRequest struct {
		ID     uint64
		Upload bool
	}
	SyncReply struct {
		TXID    uint64
		Error   string
		Refused bool
	}
)

// Child is the Runner that ships. It writes no file, so it starts on a full disk. It is safe for concurrent use.
type Child struct {
	Settings Settings
	Environ  []string
	Output   io.Writer
	Log      *slog.Logger
	Lock     *os.File // of the state directory

	checks sync.Map // the Spec.Check of each open instance, by its ID

	mu      sync.Mutex
	process *child.Process // nil before the first Open
	client  *rpc.Client    // of that process
	lastID  uint64
}

func (c *Child) Open(spec Spec) (Instance, error) {
	settings, err := json.Marshal(c.Settings)
	if err != nil {
		return nil, err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.process == nil || c.process.Exited() {
		c.checks.Clear()
		if err := c.start(); err != nil {
			return nil, fmt.Errorf("start Litestream: %w", err)
		}
	}
	c.lastID++
	i := &instance{id: c.lastID, process: c.process, client: c.client, checks: &c.checks}
	c.checks.Store(i.id, spec.Check)
	i.opened = routine.Start(func() error { return i.client.Call("Server.Open", OpenRequest{i.id, spec, settings}, new(bool)) })
	return i, nil
}

// start replaces the process. The caller holds c.mu.
func (c *Child) start() error {
	cmd := exec.CommandContext(context.Background(), "/proc/self/exe", "sqlite", Command)
	cmd.Args[0], cmd.Env, cmd.Stderr = "holdfast", c.Environ, c.Output
	requests, err := cmd.StdinPipe()
	if err != nil {
		return err
	}
	replies, err := cmd.StdoutPipe()
	if err != nil {
		return err
	}
	process, err := child.StartHelper(cmd, requests, c.Lock)
	if err != nil {
		return err
	}
	c.process, c.client = process, rpc.NewClient(pipes{replies, requests})
	go c.serveChecks(c.client)
	go func() {
		<-process.Done()
		if !process.WasStopped() {
			c.Log.Error("Litestream exited", "error", process.Err)
		}
	}()
	return nil
}

func (c *Child) Stop(grace time.Duration) {
	c.mu.Lock()
	process := c.process
	c.mu.Unlock()
	process.Stop(context.Background(), grace)
}

type pipes struct {
	io.Reader
	io.WriteCloser
}

type instance struct {
	id      uint64
	process *child.Process
	client  *rpc.Client
	checks  *sync.Map    // of its Child
	opened  func() error // waits for the answer to its first request, which no other may overtake
}

func (i *instance) Done() <-chan struct{} { return i.process.Done() }
func (i *instance) PID() int              { return i.process.PID }

func (i *instance) Sync(upload bool) (uint64, error) {
	var reply SyncReply
	err := i.opened()
	if _, isAnswer := errors.AsType[rpc.ServerError](err); isAnswer {
		return 0, fmt.Errorf("litestream: %w", err)
	}
	if err == nil {
		err = i.client.Call("Server.Sync", SyncRequest{i.id, upload}, &reply)
	}
	switch {
	case err != nil:
		return 0, fmt.Errorf("%w: %w", ErrNoAnswer, err)
	case reply.Refused:
		return 0, fmt.Errorf("%w: %s", ErrRefused, reply.Error)
	case reply.Error != "":
		return 0, fmt.Errorf("litestream: %s", reply.Error)
	}
	return reply.TXID, nil
}

func (i *instance) Close() {
	overdue := time.AfterFunc(closeLimit, i.process.Kill)
	defer overdue.Stop()
	defer i.checks.Delete(i.id)
	_ = i.opened() // Sync reports a failure
	if i.client.Call("Server.Close", i.id, new(bool)) != nil {
		i.process.Kill()
	}
}
