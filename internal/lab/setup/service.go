package setup

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"sync"
	"time"

	"github.com/holdfast-db/holdfast/internal/lab/place"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// Service is a program that a host's Service manager would run.
type Service struct {
	Name string
	Cmd  place.Cmd
}

// restartAfter is how long a service stays away that ended by itself.
const restartAfter = time.Second

// Unit is a service that is started again when it ends, as a unit with
// Restart=always is, until it is stopped or its host loses its power.
type Unit struct {
	host    place.Host
	service Service
	trace   func(string, ...any)
	quit    context.CancelFunc
	done    chan struct{} // closed when it is not started again

	mu   sync.Mutex
	proc place.Process
}

// StartUnit starts the service on h and keeps it running.
func StartUnit(ctx context.Context, h place.Host, s Service, trace func(string, ...any)) (*Unit, error) {
	p, err := h.Start(ctx, s.Cmd)
	if err != nil {
		return nil, fmt.Errorf("start %s on %s: %w", s.Name, h.Name(), err)
	}
	life, quit := context.WithCancel(context.WithoutCancel(ctx))
	k := &Unit{host: h, service: s, trace: trace, quit: quit, done: make(chan struct{}), proc: p}
	go k.run(life)
	return k, nil
}

func (k *Unit) run(ctx context.Context) {
	defer close(k.done)
	for {
		p := k.process()
		select {
		case <-p.Done():
		case <-ctx.Done():
			return
		}
		err := p.Wait()
		if errors.Is(err, place.ErrNoPower) || ctx.Err() != nil {
			return
		}
		k.trace("%s on %s exited (%v), restarting in %s", k.service.Name, k.host.Name(), err, restartAfter)
		if !k.again(ctx) {
			return
		}
	}
}

// again starts the service once more; it says whether that is still wanted.
func (k *Unit) again(ctx context.Context) bool {
	for {
		wait.Sleep(ctx, restartAfter)
		if ctx.Err() != nil {
			return false
		}
		p, err := k.host.Start(ctx, k.service.Cmd)
		switch {
		case err == nil:
			k.mu.Lock()
			k.proc = p
			k.mu.Unlock()
			return true
		case ctx.Err() != nil, errors.Is(err, place.ErrNoPower):
			return false
		}
		k.trace("restart %s on %s: %v", k.service.Name, k.host.Name(), err)
	}
}

func (k *Unit) process() place.Process {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.proc
}

// Release stops restarting the program, and leaves it running.
func (k *Unit) Release() {
	k.quit()
	<-k.done
}

// Signal sends sig to the running program.
func (k *Unit) Signal(sig int) error { return k.process().Signal(sig) }

// Stop ends the program for good: politely, and when grace is over at once.
func (k *Unit) Stop(ctx context.Context, grace time.Duration) error {
	k.Release()
	const sigterm, sigquit, sigkill = 15, 3, 9
	p := k.process()
	if err := p.Signal(sigterm); err != nil && !errors.Is(err, os.ErrProcessDone) {
		return fmt.Errorf("stop %s on %s: %w", k.service.Name, k.host.Name(), err)
	}
	t := time.NewTimer(grace)
	defer t.Stop()
	select {
	case <-p.Done():
		return nil
	case <-t.C:
	case <-ctx.Done():
	}
	// A program in Go tells its log where it stands.
	err := errors.Join(fmt.Errorf("%s on %s did not exit within %s", k.service.Name, k.host.Name(), grace), p.Signal(sigquit))
	wait.Sleep(context.WithoutCancel(ctx), restartAfter)
	select {
	case <-p.Done():
		return err
	default:
		return errors.Join(err, p.Signal(sigkill))
	}
}

// LineWatch passes a log on and remembers when lines came that matter.
type LineWatch struct {
	to      io.Writer
	matters func(line string) bool

	mu   sync.Mutex
	part []byte
	seen []time.Time
}

// seenAtMost bounds what a noisy log can make of it.
const seenAtMost = 10_000

// WatchLines returns a LineWatch that writes to to.
func WatchLines(to io.Writer, matters func(string) bool) *LineWatch {
	return &LineWatch{to: to, matters: matters}
}

func (w *LineWatch) Write(p []byte) (int, error) {
	now := time.Now()
	w.mu.Lock()
	defer w.mu.Unlock()
	w.part = append(w.part, p...)
	for {
		line, rest, ok := bytes.Cut(w.part, []byte("\n"))
		if !ok {
			break
		}
		if w.matters(string(line)) && len(w.seen) < seenAtMost {
			w.seen = append(w.seen, now)
		}
		w.part = rest
	}
	return w.to.Write(p)
}

// After is the first time after t that such a line came, zero if none did.
func (w *LineWatch) After(t time.Time) time.Time {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, at := range w.seen {
		if at.After(t) {
			return at
		}
	}
	return time.Time{}
}
