// Package pooler configures and supervises PgBouncer. The proxy is both its client and its server, over
// two private Unix sockets.
package pooler

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

const (
	probeInterval = time.Second
	probeTimeout  = 3 * time.Second
	// hungAfter is how long PgBouncer may leave probes unanswered before it is killed.
	hungAfter = 10 * time.Second
	// stopTimeout is how long transactions may take to finish when the proxy stops.
	stopTimeout = 5 * time.Second
)

// Options configure a Pooler.
type Options struct {
	PoolSize   int
	MaxClients int
	Wait       time.Duration // how long a client may wait for a server
	// Serve accepts PgBouncer's server connections until the listener is closed. It must not block.
	Serve   func(net.Listener)
	Changed func() // called when Up changes
	Log     *slog.Logger
}

// Pooler is one PgBouncer. Its methods may be called concurrently.
type Pooler struct {
	Info api.Pooler

	o        Options
	program  string
	minor    int
	user     *syscall.Credential
	address  atomic.Pointer[string] // of its socket
	up       atomic.Bool
	restarts atomic.Int64

	// Only Run uses these.
	dir  string
	lock *os.File
}

// New finds PgBouncer.
func New(ctx context.Context, o Options) (_ *Pooler, err error) {
	p := &Pooler{o: o}
	if p.program, p.Info, err = Find(ctx); err != nil {
		return nil, err
	}
	_, _ = fmt.Sscanf(p.Info.Version, "%d.%d", new(int), &p.minor) // Find has parsed it
	p.address.Store(new(string))
	p.user, err = account()
	return p, err
}

// ErrUnusable means that PgBouncer is missing or too old.
var ErrUnusable = errors.New("pooling needs PgBouncer 1.16 or later")

// Find returns the path of the installed PgBouncer, and what a proxy can do with it.
func Find(ctx context.Context) (program string, info api.Pooler, err error) {
	if program, err = exec.LookPath("pgbouncer"); err != nil {
		if program, err = exec.LookPath("/usr/sbin/pgbouncer"); err != nil {
			return "", info, fmt.Errorf("%w: install the package pgbouncer, and disable its own service", ErrUnusable)
		}
	}
	out, err := exec.CommandContext(ctx, program, "--version").Output()
	var major, minor int
	if err == nil {
		_, err = fmt.Sscanf(string(out), "PgBouncer %d.%d", &major, &minor)
	}
	if err != nil {
		return "", info, fmt.Errorf("%w, but `%s --version` gives no such version (%v)", ErrUnusable, program, err)
	}
	info = api.Pooler{Version: strings.Fields(string(out))[1], PreparedStatements: true, Disconnects: true}
	if major == 1 && minor < 16 {
		return "", info, fmt.Errorf("%w, but %s is %s: upgrade it", ErrUnusable, program, info.Version)
	}
	return program, info, nil
}

// Up reports whether PgBouncer answered the last probe.
func (p *Pooler) Up() bool { return p.up.Load() }

func (p *Pooler) setUp(up bool) {
	if p.up.Swap(up) != up {
		p.o.Changed()
	}
}

// Restarts counts the exits that Run did not ask for.
func (p *Pooler) Restarts() int { return int(p.restarts.Load()) }

// Dial connects to PgBouncer.
func (p *Pooler) Dial(ctx context.Context) (net.Conn, error) {
	return (&net.Dialer{Timeout: probeTimeout}).DialContext(ctx, "unix", *p.address.Load())
}

// Run keeps PgBouncer running until ctx ends. It fails only if the first start does.
func (p *Pooler) Run(ctx context.Context) error {
	runtime.LockOSThread() // the parent-death signal follows the thread
	defer runtime.UnlockOSThread()
	var delay time.Duration
	for first := true; wait.Sleep(ctx, delay); first = false {
		began := time.Now()
		answered, err := p.runOnce(ctx)
		switch {
		case ctx.Err() != nil:
			return nil
		case first && !answered:
			return fmt.Errorf("PgBouncer did not start: %w; its messages are above", err)
		case time.Since(began) > hungAfter:
			delay = 0
		default:
			delay = min(2*delay+20*time.Millisecond, 2*time.Second)
		}
		p.restarts.Add(1)
		p.o.Log.Error("PgBouncer exited; restarting it", "err", err)
	}
	return nil
}

func (p *Pooler) runOnce(ctx context.Context) (answered bool, err error) {
	defer p.removeDir()
	upstream, err := p.prepare(ctx)
	if err != nil {
		return false, err
	}
	defer upstream.Close() //nolint:errcheck // a listener
	p.o.Serve(upstream)
	cmd := exec.CommandContext(ctx, p.program, filepath.Join(p.dir, iniFile))
	cmd.Dir, cmd.Env, cmd.Stderr = "/", []string{}, logWriter{p.o.Log}
	cmd.SysProcAttr = &syscall.SysProcAttr{Credential: p.user, Setpgid: true, Pdeathsig: syscall.SIGKILL}
	cmd.Cancel, cmd.WaitDelay = func() error { return cmd.Process.Signal(syscall.SIGINT) }, stopTimeout
	if err := cmd.Start(); err != nil {
		return false, err
	}
	exited := make(chan error, 1)
	go func() { exited <- cmd.Wait() }()
	defer p.setUp(false)
	probing, stop := context.WithCancel(ctx)
	defer stop()
	probes := make(chan bool)
	go p.probe(probing, probes)
	for heard := time.Now(); ; {
		select {
		case err := <-exited:
			return answered, cmp.Or(err, errors.New("exit status 0"))
		case up := <-probes:
			answered = answered || up
			switch p.setUp(up); {
			case answered && !p.intact():
				p.setUp(false)
				p.o.Log.Error("PgBouncer's sockets were deleted; killing it", "dir", p.dir)
				_ = cmd.Process.Kill()
			case up:
				heard = time.Now()
			case time.Since(heard) > hungAfter:
				p.o.Log.Error("PgBouncer does not answer; killing it")
				_ = cmd.Process.Kill()
			}
		}
	}
}

// probe reports whether PgBouncer answers. Until it first has, it asks often.
func (p *Pooler) probe(ctx context.Context, results chan<- bool) {
	for interval := 5 * time.Millisecond; wait.Sleep(ctx, interval); {
		up := p.answers(ctx)
		if up {
			interval = probeInterval
		}
		select {
		case results <- up:
		case <-ctx.Done():
		}
	}
}

// answers sends a GSSENCRequest, which PgBouncer declines without a login or a log line.
func (p *Pooler) answers(ctx context.Context) bool {
	c, err := p.Dial(ctx)
	if err != nil {
		return false
	}
	defer c.Close() //nolint:errcheck // a probe
	_ = c.SetDeadline(time.Now().Add(probeTimeout))
	if _, err = c.Write([]byte{0, 0, 0, 8, 0x04, 0xd2, 0x16, 0x30}); err == nil {
		_, err = io.ReadFull(c, make([]byte, 1))
	}
	return err == nil
}

// logWriter passes on PgBouncer's lines: "DATE TIME ZONE [PID] LEVEL text".
type logWriter struct{ log *slog.Logger }

func (w logWriter) Write(b []byte) (int, error) {
	for line := range strings.Lines(string(b)) {
		if _, rest, ok := strings.Cut(line, "] "); ok {
			line = rest
		}
		level := slog.LevelWarn
		// These warnings are routine: the pool ends a slot with its client, and PgBouncer forgets an unused pool.
		if strings.HasPrefix(line, "LOG ") || strings.Contains(line, "server conn crashed?") || strings.HasPrefix(line, "WARNING dropping database") {
			level = slog.LevelDebug
		}
		w.log.Log(context.Background(), level, "pgbouncer", "message", strings.TrimSpace(line))
	}
	return len(b), nil
}
