package detach

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/rpc"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// Serve is the runner process that Relay starts. It cancels the job and returns when the
// launcher dismisses it or stays away too long, or when dir is removed.
func Serve(ctx context.Context, dir string, work Work) error {
	inherited := os.NewFile(listenerFD, "listener")
	l, err := net.FileListener(inherited)
	if err != nil {
		return fmt.Errorf("the runner must be started by `holdfast lab run`: %w", err)
	}
	_ = inherited.Close()
	defer func() { _ = l.Close() }()
	folder := filepath.Join(dir, "run")
	if err := os.Mkdir(folder, 0o755); err != nil {
		return err
	}
	ctx, exit := context.WithCancel(ctx)
	defer exit()
	jobCtx, cancel := context.WithCancel(ctx)
	link := newLink()
	var running sync.WaitGroup
	defer running.Wait()
	defer cancel()
	s := &service{folder: folder, programs: ProgramDir(dir), link: link, cancel: cancel, exit: exit, start: func(job []byte) {
		running.Go(func() { link.finish(work(jobCtx, job, folder, link)) })
	}}
	server := rpc.NewServer()
	if err := server.RegisterName("Runner", s); err != nil {
		return err
	}
	go func() {
		for conn, err := l.Accept(); err == nil; conn, err = l.Accept() {
			link.connections.Add(1)
			go server.ServeConn(conn)
		}
	}()
	defer close(link.closed)
	return watch(ctx, folder, link)
}

// ProgramDir is where the runner in dir has Launcher.Programs.
func ProgramDir(dir string) string { return filepath.Join(dir, "programs") }

func watch(ctx context.Context, folder string, link *Link) error {
	for {
		if !wait.Sleep(ctx, time.Second) {
			return nil
		}
		if _, err := os.Stat(folder); err != nil {
			return err
		}
		if link.silence() > defaultPatience {
			return fmt.Errorf("no contact with the launcher for %s", defaultPatience)
		}
	}
}

// service holds the launcher's requests.
type service struct {
	folder       string
	programs     string
	link         *Link
	started      atomic.Bool
	start        func(job []byte)
	cancel, exit func()
}

func (s *service) Start(job []byte, _ *None) error {
	if !s.started.Swap(true) {
		s.start(job)
	}
	return nil
}

func (s *service) Cancel(None, *None) error {
	s.cancel()
	return nil
}

func (s *service) Exit(None, *None) error {
	s.exit()
	return nil
}

func (s *service) Poll(seen int, status *Status) error {
	if !s.started.Load() { // a reboot emptied the directory, and the relay started a new runner
		return errors.New("the job is gone; was the client host restarted?")
	}
	var changed <-chan struct{}
	*status, changed = s.link.status(seen)
	if len(status.Events) == 0 && !status.Done {
		select {
		case <-changed:
		case <-time.After(pollEvery):
		}
		*status, _ = s.link.status(seen)
	}
	return nil
}

func (s *service) Reply(r Reply, _ *None) error {
	s.link.deliver(r)
	return nil
}

func (s *service) List(_ None, l *Listing) (err error) {
	*l, err = list(s.folder)
	return err
}

func (s *service) Read(c Chunk, data *[]byte) (err error) {
	s.link.touch()
	*data, err = readChunk(filepath.Join(s.folder, c.Name), c)
	return err
}

func (s *service) WriteProgram(c Chunk, _ *None) error {
	s.link.touch()
	return writeAt(filepath.Join(s.programs, filepath.Base(c.Name)), c, 0o755)
}

func (s *service) Write(c Chunk, _ *None) error {
	s.link.touch()
	return writeChunk(s.folder, c)
}
