// Package pooler configures and supervises PgBouncer. Clients connect to PgBouncer, and PgBouncer
// connects to the proxy over a private Unix socket, so its server address never changes.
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
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/holdfast-db/holdfast/internal/infra/pki"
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
	Listen     string // host:port
	PoolSize   int
	MaxClients int
	Wait       time.Duration // how long a client may wait for a server
	TLS        pki.KeyPair
	Log        *slog.Logger
}

// Pooler is one PgBouncer. Its methods may be called concurrently.
type Pooler struct {
	Info     api.Pooler
	Upstream net.Listener // accepts PgBouncer's server connections

	o         Options
	program   string
	user      *syscall.Credential
	dir       string
	lock      *os.File
	hasLogins chan struct{}
	wake      chan struct{}
	up        atomic.Bool
	restarts  atomic.Int64

	mu        sync.Mutex
	verifiers map[string]string
	draining  bool

	written map[string]string // by file name; only New and Run use it
}

// New finds PgBouncer and prepares its files. The caller must call Close.
func New(ctx context.Context, o Options) (_ *Pooler, err error) {
	p := &Pooler{o: o, hasLogins: make(chan struct{}), wake: make(chan struct{}, 1), written: map[string]string{}}
	if p.program, p.Info, err = Find(ctx); err != nil {
		return nil, err
	}
	if !p.Info.PreparedStatements {
		o.Log.Warn("this PgBouncer cannot pool named prepared statements: install 1.21 or later, or use the strings from `holdfast dsn --proxy`", "version", p.Info.Version,
			"pgx", "default_query_exec_mode=exec", "jdbc", "prepareThreshold=0", "asyncpg", "statement_cache_size=0", "psycopg3", "prepare_threshold=None", "rails", "prepared_statements: false")
	}
	if p.user, err = account(); err != nil {
		return nil, err
	}
	defer func() {
		if err != nil {
			p.Close()
		}
	}()
	if err := p.makeDir(); err != nil {
		return nil, err
	}
	socket := filepath.Join(p.dir, fmt.Sprintf(".s.PGSQL.%d", upstreamPort))
	if p.Upstream, err = (&net.ListenConfig{}).Listen(ctx, "unix", socket); err != nil {
		return nil, err
	}
	return p, errors.Join(p.share(socket, 0o660), p.write(certFile, string(o.TLS.CertPEM)), p.write(keyFile, string(o.TLS.KeyPEM)))
}

// ErrUnusable means that PgBouncer is missing or too old.
var ErrUnusable = errors.New("pooling needs PgBouncer 1.16 or later")

// Find returns the path and the abilities of the installed PgBouncer.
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
	info = api.Pooler{Version: strings.Fields(string(out))[1], PreparedStatements: major > 1 || minor >= 21}
	if major == 1 && minor < 16 {
		return "", info, fmt.Errorf("%w, but %s is %s: upgrade it", ErrUnusable, program, info.Version)
	}
	return program, info, nil
}

// Close removes the files. Run must have returned.
func (p *Pooler) Close() {
	if p.Upstream != nil {
		_ = p.Upstream.Close()
	}
	_ = os.RemoveAll(p.dir)
	_ = p.lock.Close()
}

// SetLogins replaces the roles that may log in.
func (p *Pooler) SetLogins(verifiers map[string]string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.verifiers = verifiers
	select {
	case <-p.hasLogins:
	default:
		close(p.hasLogins)
	}
	p.poke()
}

// HasLogins is closed by the first SetLogins.
func (p *Pooler) HasLogins() <-chan struct{} { return p.hasLogins }

// SetDraining makes PgBouncer close each server connection that is not in a transaction.
func (p *Pooler) SetDraining(on bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.draining = on
	p.poke()
}

func (p *Pooler) poke() {
	select {
	case p.wake <- struct{}{}:
	default:
	}
}

// Up reports whether PgBouncer answered the last probe.
func (p *Pooler) Up() bool { return p.up.Load() }

// Restarts counts the exits that Run did not ask for.
func (p *Pooler) Restarts() int { return int(p.restarts.Load()) }

// Address returns where this host reaches PgBouncer.
func (p *Pooler) Address() string {
	if host, port, _ := net.SplitHostPort(p.o.Listen); net.ParseIP(host).IsUnspecified() {
		return net.JoinHostPort("127.0.0.1", port)
	}
	return p.o.Listen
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
	if _, err := p.configure(); err != nil {
		return false, err
	}
	cmd := exec.CommandContext(ctx, p.program, filepath.Join(p.dir, iniFile))
	cmd.Dir, cmd.Env, cmd.Stderr = "/", []string{}, logWriter{p.o.Log}
	cmd.SysProcAttr = &syscall.SysProcAttr{Credential: p.user, Setpgid: true, Pdeathsig: syscall.SIGKILL}
	cmd.Cancel, cmd.WaitDelay = func() error { return cmd.Process.Signal(syscall.SIGINT) }, stopTimeout
	if err := cmd.Start(); err != nil {
		return false, err
	}
	exited := make(chan error, 1)
	go func() { exited <- cmd.Wait() }()
	defer p.up.Store(false)
	probing, stop := context.WithCancel(ctx)
	defer stop()
	probes := make(chan bool)
	go p.probe(probing, probes) // apart, so that a slow answer never delays a drain
	for heard := time.Now(); ; {
		select {
		case err := <-exited:
			return answered, cmp.Or(err, errors.New("exit status 0"))
		case <-p.wake:
		case up := <-probes:
			if p.up.Store(up); up {
				answered, heard = true, time.Now()
			} else if time.Since(heard) > hungAfter {
				p.o.Log.Error("PgBouncer does not answer; killing it")
				_ = cmd.Process.Kill()
			}
		}
		if !answered { // it has no signal handlers yet
			continue
		}
		if changed, err := p.configure(); err != nil {
			p.o.Log.Error("cannot configure PgBouncer", "err", err)
		} else if changed {
			_ = cmd.Process.Signal(syscall.SIGHUP)
		}
	}
}

// configure writes the files that are outdated.
func (p *Pooler) configure() (changed bool, err error) {
	p.mu.Lock()
	files := map[string]string{iniFile: p.ini(p.draining), usersFile: users(p.verifiers)}
	p.mu.Unlock()
	for name, text := range files {
		if old, exists := p.written[name]; !exists || old != text {
			if err := p.write(name, text); err != nil {
				return changed, err
			}
			p.written[name], changed = text, true
		}
	}
	return changed, nil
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
	c, err := (&net.Dialer{Timeout: probeTimeout}).DialContext(ctx, "tcp", p.Address())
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
		if strings.HasPrefix(line, "LOG ") || strings.HasPrefix(line, "WARNING tls_sbufio_recv") { // the second is a client that hung up
			level = slog.LevelDebug
		}
		w.log.Log(context.Background(), level, "pgbouncer", "message", strings.TrimSpace(line))
	}
	return len(b), nil
}
