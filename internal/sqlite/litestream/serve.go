package litestream

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"net/rpc"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/benbjohnson/litestream"
	"modernc.org/sqlite"

	"github.com/holdfast-db/holdfast/internal/infra/bucket"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
	"github.com/holdfast-db/holdfast/internal/sqlite/routine"
)

// parallelCompactions bounds the memory and the requests of compactions, which are all due at the same times.
const parallelCompactions = 4

// Server is the child process. Only net/rpc calls its methods.
type Server struct {
	compactions routine.Turns
	checks      chan checkRequest
	checking    atomic.Pointer[checkRequest] // the last result of NextCheck

	mu        sync.Mutex
	replica   *replica.Replica // nil before the first Open
	retention time.Duration
	databases map[uint64]*database // by ID
}

// Serve is the process that a Child starts. It returns when its input or ctx has ended, and no local file is being written.
func Serve(ctx context.Context, input io.Reader, output, log io.Writer) error {
	slog.SetDefault(slog.New(slog.NewTextHandler(log, &slog.HandlerOptions{Level: slog.LevelWarn})))
	s := newServer()
	calls := rpc.NewServer()
	if err := calls.Register(s); err != nil {
		return err
	}
	ctx, end := context.WithCancel(ctx)
	defer end()
	go calls.ServeConn(connection{input, output, end})
	<-ctx.Done()
	for _, d := range s.list() {
		d.staging.Lock() // for good
	}
	return nil
}

// connection reports its end at once. net/rpc would first wait for the calls, which may hang in the bucket.
type connection struct {
	input io.Reader
	io.Writer
	ended func()
}

func (c connection) Read(p []byte) (int, error) {
	n, err := c.input.Read(p)
	if err != nil {
		c.ended()
	}
	return n, err
}

func (c connection) Close() error {
	c.ended()
	return nil
}

func newServer() *Server {
	s := &Server{compactions: routine.NewTurns(parallelCompactions), checks: make(chan checkRequest), databases: map[uint64]*database{}}
	sqlite.RegisterConnectionHook(s.guardConnection)
	return s
}

// guardConnection refuses a connection whose database it cannot tell, because its commits could corrupt that.
func (s *Server) guardConnection(conn sqlite.ExecQuerierContext, dsn string) error {
	path, _, _ := strings.Cut(strings.TrimPrefix(dsn, "file:"), "?")
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, d := range s.databases {
		if d.db.Path() == path {
			d.resets.Attach(conn.(sqlite.HookRegisterer))
			return nil
		}
	}
	return fmt.Errorf("no guard against a reset of the WAL fits %q", dsn)
}

func (s *Server) list() []*database {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Collect(maps.Values(s.databases))
}

func (s *Server) Open(request OpenRequest, _ *bool) error {
	if err := s.configure(request.Settings); err != nil {
		return err
	}
	check := func(ctx context.Context) error { return s.check(ctx, request.ID) }
	d, err := openDatabase(request.Spec, s.replica, s.retention, check)
	if err != nil {
		return fmt.Errorf("open %s: %w", request.Spec.Path, err)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.databases[request.ID] = d
	return nil
}

// configure opens the bucket and starts the timers that all databases share, unless that is done.
func (s *Server) configure(encoded []byte) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.replica != nil {
		return nil
	}
	var settings Settings
	if err := json.Unmarshal(encoded, &settings); err != nil {
		return fmt.Errorf("read the settings: %w", err)
	}
	r, err := replica.OpenWith(context.Background(), settings.Access, settings.Keys)
	if err != nil {
		return err
	}
	s.replica, s.retention = r, settings.Retention
	for _, level := range levels(s.retention) {
		go s.schedule(level.NextCompactionAt, func(d *database) { d.compact(s.compactions, level, true) })
	}
	next := func(now time.Time) time.Time { return now.Add(expiryPeriod) }
	go s.schedule(next, func(d *database) { d.expireIncrements(s.compactions) })
	return nil
}

// schedule starts a job for each database whenever that is due.
func (s *Server) schedule(next func(now time.Time) time.Time, job func(*database)) {
	for {
		time.Sleep(time.Until(next(time.Now())))
		for _, d := range s.list() {
			go d.do(func() { job(d) })
		}
	}
}

func (s *Server) Sync(request SyncRequest, reply *SyncReply) error {
	s.mu.Lock()
	d := s.databases[request.ID]
	s.mu.Unlock()
	err := errClosed
	if d != nil {
		d.do(func() { reply.TXID, err = d.sync(request.Upload) })
	}
	switch {
	case errors.Is(err, errClosed):
		return err
	case err != nil:
		*reply = SyncReply{Error: err.Error(), Refused: errors.Is(err, bucket.ErrDenied) || errors.Is(err, bucket.ErrNoBucket)}
	case request.Upload:
		d.first.Do(func() { go d.do(func() { d.compactFirst(s.compactions, levels(s.retention)) }) })
	}
	return nil
}

func (s *Server) Close(id uint64, _ *bool) error {
	s.mu.Lock()
	d := s.databases[id]
	delete(s.databases, id)
	s.mu.Unlock()
	if d != nil {
		d.close()
	}
	return nil
}

// levels returns those to which Litestream compacts, with that of the snapshots first.
func levels(retention time.Duration) []*litestream.CompactionLevel {
	snapshots := &litestream.CompactionLevel{Level: litestream.SnapshotLevel, Interval: SnapshotPeriod(retention)}
	return append([]*litestream.CompactionLevel{snapshots}, litestream.DefaultCompactionLevels[1:]...)
}
