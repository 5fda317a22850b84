package agent

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"sync"
	"time"

	"github.com/hashicorp/yamux"

	"github.com/holdfast-db/holdfast/internal/lab/place"
	"github.com/holdfast-db/holdfast/internal/lab/place/local"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

var processID = sync.OnceValue(rand.Text)

// session is the agent's state for one client.
type session struct {
	config    Config
	stopping  <-chan struct{} // closed by SIGTERM
	sandboxes table[*local.Sandbox]
	processes table[place.Process]
	waiting   table[net.Conn] // until another request takes them

	mu    sync.Mutex // held while rules or the set of sandboxes change
	rules Firewall
	ended bool
}

// serveSession answers requests until conn ends, and then undoes their effects but for files.
func serveSession(ctx context.Context, c Config, conn net.Conn, log *slog.Logger) error {
	mux, err := yamux.Server(conn, muxConfig())
	if err != nil {
		return err
	}
	s := &session{config: c, stopping: ctx.Done()}
	ctx, cancel := context.WithCancel(context.WithoutCancel(ctx))
	defer cancel()
	go s.renewRules(ctx, log)
	for {
		raw, err := mux.AcceptStream()
		if err != nil {
			return s.change(func() error { return s.end(ctx) })
		}
		go s.serve(newStream(ctx, raw))
	}
}

func (s *session) change(do func() error) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.ended {
		return net.ErrClosed
	}
	return do()
}

func (s *session) end(ctx context.Context) (err error) {
	s.ended = true
	for _, box := range s.sandboxes.takeAll() {
		err = errors.Join(err, box.Close())
	}
	return errors.Join(err, s.setRules(ctx, Firewall{}))
}

func (s *session) setRules(ctx context.Context, f Firewall) error {
	if f.Empty() && s.rules.Empty() {
		return nil
	}
	if err := applyFirewall(ctx, s.config, f); err != nil {
		return err
	}
	s.rules = f
	return nil
}

func (s *session) renewRules(ctx context.Context, log *slog.Logger) {
	for {
		if !wait.Sleep(ctx, RuleLifetime/4) {
			return
		}
		if err := s.change(func() error { return s.setRules(ctx, s.rules) }); err != nil {
			log.Warn("cannot renew firewall rules", "error", err)
		}
	}
}

// errAnswered says that a handler has sent its own replies.
var errAnswered = errors.New("answered")

func (s *session) serve(st *stream) {
	req, err := receive[request](st, nil, nil)
	if err == nil && req.Op == opStdin {
		_ = send(st, reply{ID: s.waiting.add(st)})
		return
	}
	defer st.cancel()
	if err == nil {
		err = s.handle(st, req)
	}
	if !errors.Is(err, errAnswered) {
		_ = send(st, reply{Error: encodeError(err)})
	}
}

func (s *session) handle(st *stream, req request) error {
	switch req.Op {
	case opFormat:
		dir, err := s.config.labDir(req.Path)
		if err != nil {
			return err
		}
		return s.change(func() error { return local.FormatDir(dir) })
	case opFirewall:
		return s.change(func() error { return s.setRules(st.life, req.Rules) })
	case opHeartbeat:
		return s.heartbeat(st)
	case opSysrq:
		return s.sysrq(st)
	case opBoot:
		return s.change(func() error { return s.boot(st, req) })
	case opHalt:
		if box, ok := s.sandboxes.take(req.ID); ok {
			return box.Close()
		}
		return nil
	case opAccept:
		if conn, ok := s.waiting.take(req.ID); ok {
			return relay(st, st, conn)
		}
		return net.ErrClosed
	case opSignal:
		if p, ok := s.processes.get(req.ID); ok {
			return p.Signal(req.Signal)
		}
		return os.ErrProcessDone
	}
	return s.handleInSandbox(st, req)
}

func (s *session) handleInSandbox(st *stream, req request) error {
	var body []byte
	if req.Op == opPut {
		body = make([]byte, req.Bytes)
		if _, err := io.ReadFull(st, body); err != nil {
			return err
		}
	}
	box, ok := s.sandboxes.get(req.Sandbox)
	if !ok {
		return place.ErrNoPower
	}
	ctx, input := untilClosed(st)
	defer func() { _ = input.Close() }()
	switch req.Op {
	case opHosts:
		return box.SetHosts(req.Hosts)
	case opFreeze:
		return box.Freeze(ctx)
	case opThaw:
		return box.Thaw(ctx)
	case opLimit:
		return box.LimitMemory(ctx, req.Bytes)
	case opPut:
		return box.Put(ctx, req.Path, body, req.Perm)
	case opGet, opRun, opStart:
		return s.execute(ctx, st, box, req)
	case opDial:
		conn, err := box.Dial(ctx, req.Network, req.Addr)
		if err != nil {
			return err
		}
		return relay(st, input, conn)
	case opListen:
		return s.listen(ctx, st, box, req)
	}
	return fmt.Errorf("unknown operation %q", req.Op)
}

func (s *session) boot(st *stream, req request) (err error) {
	o := local.SandboxOptions{Binary: Program, WorkDir: WorkDir, Name: req.Name, Hosts: req.Hosts}
	if req.Path != "" {
		if o.Dir, err = s.config.labDir(req.Path); err != nil {
			return err
		}
	}
	box, err := local.NewSandbox(st.life, o)
	if err != nil {
		return err
	}
	_ = send(st, reply{ID: s.sandboxes.add(box), Layout: Layout{box.DataDir(), box.RunDir(), box.User(), processID()}})
	return errAnswered
}

func (s *session) heartbeat(st *stream) error {
	ctx, _ := untilClosed(st)
	for err := send(st, reply{}); err == nil && ctx.Err() == nil; {
		select {
		case <-s.stopping:
			_, _ = st.Write([]byte{beatShutdown})
			return errAnswered
		case <-time.After(heartbeatInterval):
			_, err = st.Write([]byte{beatAlive})
		}
	}
	return errAnswered
}

// sysrq resets the kernel without a sync, once the client has the reply.
func (s *session) sysrq(st *stream) error {
	trigger, err := s.config.openSysrq()
	if err != nil {
		return err
	}
	defer trigger.Close()
	if err := send(st, reply{}); err != nil {
		return err
	}
	_, _ = io.Copy(io.Discard, st)
	_, err = trigger.WriteString("b")
	return err
}

// table hands out IDs, from 1.
type table[T any] struct {
	mu    sync.Mutex
	last  int
	items map[int]T
}

func (t *table[T]) add(item T) int {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.items == nil {
		t.items = map[int]T{}
	}
	t.last++
	t.items[t.last] = item
	return t.last
}

func (t *table[T]) get(id int) (T, bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	item, ok := t.items[id]
	return item, ok
}

func (t *table[T]) take(id int) (T, bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	item, ok := t.items[id]
	delete(t.items, id)
	return item, ok
}

func (t *table[T]) takeAll() map[int]T {
	t.mu.Lock()
	defer t.mu.Unlock()
	items := t.items
	t.items = nil
	return items
}
