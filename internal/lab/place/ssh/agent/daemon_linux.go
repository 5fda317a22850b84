package agent

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"sync"
	"syscall"
	"time"

	"github.com/holdfast-db/holdfast/internal/lab/place/drbd"
	"github.com/holdfast-db/holdfast/internal/lab/place/local"
	"github.com/holdfast-db/holdfast/internal/sys/atomicfile"
	"github.com/holdfast-db/holdfast/internal/sys/filelock"
)

const (
	pidFile = WorkDir + "/agent.pid" // locked while the agent runs
	logFile = WorkDir + "/agent.log"

	// Start passes these to Serve.
	listenerFD = 3
	lockFD     = 4
)

func loadConfig() (c Config, err error) {
	data, err := os.ReadFile(ConfigFile)
	if err == nil {
		err = json.Unmarshal(data, &c)
	}
	if err == nil && c.Version != Version {
		err = fmt.Errorf("it has version %d, and this build needs %d; `binary` must be the release that starts the lab", c.Version, Version)
	}
	if err != nil {
		return c, fmt.Errorf("read the lab agent's configuration: %w", err)
	}
	return c, nil
}

// Start runs `holdfast lab-agent serve` in the background, unless it is running.
// On return the agent's port accepts connections.
func Start(ctx context.Context) error {
	c, err := loadConfig()
	if err != nil {
		return err
	}
	lock, err := os.OpenFile(pidFile, os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return err
	}
	defer lock.Close()
	if filelock.Try(lock) != nil {
		return nil
	}
	l, err := net.ListenTCP("tcp", net.TCPAddrFromAddrPort(c.Listen))
	if err != nil {
		return err
	}
	defer func() { _ = l.Close() }()
	socket, err := l.File()
	if err != nil {
		return err
	}
	defer socket.Close()
	log, err := os.OpenFile(logFile, os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o600)
	if err != nil {
		return err
	}
	defer log.Close()
	cmd := exec.CommandContext(context.WithoutCancel(ctx), Program, "lab-agent", "serve")
	cmd.Stderr, cmd.ExtraFiles = log, []*os.File{socket, lock}
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	// The clean-up tells by this file that an agent has run, also after a power cut.
	if err := errors.Join(lock.Truncate(0), atomicfile.SyncDir(WorkDir), cmd.Start()); err != nil {
		return err
	}
	_, err = lock.WriteString(strconv.Itoa(cmd.Process.Pid))
	return err
}

// Serve is the agent. It returns when ctx ends, or after removing the run's files when it is abandoned.
func Serve(ctx context.Context, log *slog.Logger) error {
	c, err := loadConfig()
	if err != nil {
		return err
	}
	secure, err := c.Identity.TLS()
	if err != nil {
		return err
	}
	syscall.Umask(0o022)
	syscall.CloseOnExec(lockFD)
	socket := os.NewFile(listenerFD, "listener")
	l, err := net.FileListener(socket)
	if err := errors.Join(err, socket.Close()); err != nil {
		return err
	}
	clients := make(chan *tls.Conn)
	go authenticate(ctx, l, secure, clients)
	defer func() { _ = l.Close() }()

	// A new client replaces the old one, whose connection may have died unnoticed.
	var current sync.WaitGroup
	disconnect := func() {}
	defer func() { disconnect(); current.Wait() }()
	abandoned := time.NewTimer(c.AbandonAfter)
	for {
		select {
		case conn := <-clients:
			disconnect()
			current.Wait()
			abandoned.Stop()
			disconnect = func() { _ = conn.NetConn().Close() }
			current.Go(func() {
				if err := serveSession(ctx, c, conn, log); err != nil {
					log.Warn("cannot clean up after a client", "error", err)
				}
				abandoned.Reset(c.AbandonAfter)
			})
		case <-abandoned.C:
			return removeRun(ctx, c)
		case <-ctx.Done():
			time.Sleep(50 * heartbeatInterval) // lets a heartbeat report the shutdown
			return nil
		}
	}
}

func authenticate(ctx context.Context, l net.Listener, config *tls.Config, clients chan<- *tls.Conn) {
	for {
		raw, err := l.Accept()
		if errors.Is(err, net.ErrClosed) {
			return
		}
		if err != nil {
			time.Sleep(100 * time.Millisecond)
			continue
		}
		go func() {
			ctx, cancel := context.WithTimeout(ctx, time.Minute)
			defer cancel()
			if conn := tls.Server(raw, config); conn.HandshakeContext(ctx) == nil {
				clients <- conn
				return
			}
			_ = raw.Close()
		}()
	}
}

// Tunnel connects a pair of streams to this server's agent.
func Tunnel(ctx context.Context, in io.Reader, out io.Writer) error {
	c, err := loadConfig()
	if err != nil {
		return err
	}
	conn, err := new(net.Dialer).DialContext(ctx, "tcp", c.Listen.String())
	if err != nil {
		return err
	}
	go func() {
		_, _ = io.Copy(conn, in)
		_ = conn.Close()
	}()
	_, _ = io.Copy(out, conn)
	return nil
}

// Clean stops the agent and removes everything that the run put on this server.
func Clean(ctx context.Context) error {
	c, err := loadConfig()
	if err != nil {
		return err
	}
	lock, err := os.OpenFile(pidFile, os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return err
	}
	defer lock.Close()
	for began := time.Now(); filelock.Try(lock) != nil; time.Sleep(20 * time.Millisecond) {
		signal := syscall.SIGTERM
		switch waited := time.Since(began); {
		case waited > 2*time.Minute:
			return fmt.Errorf("the lab agent does not exit; see %s", logFile)
		case waited > time.Minute:
			signal = syscall.SIGKILL
		}
		text, _ := os.ReadFile(pidFile)
		if pid, _ := strconv.Atoi(string(text)); pid > 1 {
			_ = syscall.Kill(pid, signal)
		}
	}
	return removeRun(ctx, c)
}

// removeRun keeps WorkDir if anything else remains, so that it can be tried again.
func removeRun(ctx context.Context, c Config) error {
	_ = applyFirewall(ctx, c, Firewall{}) // nft may be missing, and rules expire anyway
	_, err := local.Clean(ctx, local.Options{WorkDir: WorkDir})
	down := drbd.CleanCommand()
	if out, failed := exec.CommandContext(ctx, down[0], down[1:]...).CombinedOutput(); failed != nil {
		return errors.Join(err, fmt.Errorf("take down the DRBD volume: %w: %s", failed, out))
	}
	var unmounted error // does not keep WorkDir, because the disk may never return
	for _, d := range c.Disks {
		if _, missing := c.labDir(d.Dir); missing != nil {
			unmounted = errors.Join(unmounted, fmt.Errorf("%s is not mounted; mount it, and delete %s and %s in %q yourself", d.MountPoint, Subdir, drbd.Subdir, d.Dir))
			continue
		}
		err = errors.Join(err, os.RemoveAll(filepath.Join(d.Dir, Subdir)))
		err = errors.Join(err, os.RemoveAll(filepath.Join(d.Dir, drbd.Subdir)))
		if d.Created {
			_ = os.Remove(d.Dir) // unless somebody else has used it since
		}
	}
	if err != nil {
		return err
	}
	return errors.Join(unmounted, os.RemoveAll(WorkDir))
}
