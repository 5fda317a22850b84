package localcluster

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/holdfast-db/holdfast/internal/node"
	"github.com/holdfast-db/holdfast/internal/node/admin"
	"github.com/holdfast-db/holdfast/internal/node/api"
)

const (
	stopTimeout  = 10 * time.Second
	restartDelay = 2 * time.Second
)

// Node is one agent process and its Postgres, which outlives the agent.
type Node struct {
	Name    string
	Dir     string // holds agent.log, agent.pid and the data directory
	Address string // host:port of Postgres

	c        *Cluster
	cmd      *exec.Cmd
	done     chan struct{} // closed when the agent has exited
	exitedAt time.Time
}

// ConfigFile returns the path of the node's node.yaml.
func (n *Node) ConfigFile() string { return filepath.Join(n.c.Dir, "etc", n.Name, "node.yaml") }

// DataDir returns the node's PGDATA.
func (n *Node) DataDir() string { return filepath.Join(n.Dir, "pg") }

func (n *Node) runDir() string { return filepath.Join(n.c.run, n.Name) }

// Admin returns a client of the node's agent.
func (n *Node) Admin() admin.Client {
	return admin.Client{Socket: api.AdminSocket(n.runDir()), ReadTimeout: 3 * time.Second}
}

// SuperuserDSN connects to the node's Postgres over its Unix socket.
func (n *Node) SuperuserDSN() string {
	_, port, _ := net.SplitHostPort(n.Address)
	return fmt.Sprintf("host=%s port=%s user=holdfast dbname=postgres sslmode=disable", n.runDir(), port)
}

// Start starts the agent, for example after Kill.
func (n *Node) Start() error {
	if n.done != nil && !n.exited() {
		return fmt.Errorf("agent %s is already running", n.Name)
	}
	log, err := os.OpenFile(filepath.Join(n.Dir, "agent.log"), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	defer log.Close() //nolint:errcheck // the child has its own descriptor
	cmd := exec.CommandContext(context.Background(), n.c.o.Program, "node", "--config", n.ConfigFile())
	cmd.Stdout, cmd.Stderr, cmd.Dir, cmd.Env = log, log, "/", n.c.o.Environ
	cmd.Env = append(cmd.Environ(), node.UnguardedEnv+"=yes")
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true} // Ctrl-C goes to the supervisor only
	if err := cmd.Start(); err != nil {
		return fmt.Errorf("start agent %s: %w", n.Name, err)
	}
	done := make(chan struct{})
	n.cmd, n.done = cmd, done
	go func() {
		_ = cmd.Wait() // the result stays in cmd.ProcessState
		n.exitedAt = time.Now()
		close(done)
	}()
	return os.WriteFile(filepath.Join(n.Dir, "agent.pid"), []byte(strconv.Itoa(cmd.Process.Pid)+"\n"), 0o600)
}

func (n *Node) exited() bool {
	select {
	case <-n.done:
		return true
	default:
		return false
	}
}

// exitError returns nil while the agent runs, and its last log line afterwards.
func (n *Node) exitError() error {
	if !n.exited() {
		return nil
	}
	b, _ := os.ReadFile(filepath.Join(n.Dir, "agent.log"))
	lines := strings.Split(strings.TrimSpace(string(b)), "\n")
	return fmt.Errorf("agent %s exited (%s): %s", n.Name, n.cmd.ProcessState, lines[len(lines)-1])
}

// RestartIfExited restarts an agent two seconds after it exited, as a service manager would.
func (n *Node) RestartIfExited() (restarted bool, err error) {
	if !n.exited() || time.Since(n.exitedAt) < restartDelay {
		return false, nil
	}
	return true, n.Start()
}

// Kill sends SIGKILL to the agent, the postmaster and all its children. The node
// stays down until Start. The page cache survives, so this is no power cut.
func (n *Node) Kill() error {
	pid := PostmasterPID(n.DataDir())
	if pid == 0 {
		return fmt.Errorf("kill node %s: cannot find its postmaster", n.Name)
	}
	if err := signal(pid, syscall.SIGSTOP); err != nil { // it must not fork while its children are listed
		return err
	}
	victims := append(children(pid), pid)
	_ = n.cmd.Process.Kill()
	var err error
	for _, p := range victims {
		err = errors.Join(err, signal(p, syscall.SIGKILL))
	}
	<-n.done
	return err
}

func (n *Node) stopAgent() {
	if n.done == nil {
		return
	}
	_ = n.cmd.Process.Signal(syscall.SIGCONT) // the user may have frozen it
	_ = n.cmd.Process.Signal(syscall.SIGTERM)
	select {
	case <-n.done:
	case <-time.After(stopTimeout):
		_ = n.cmd.Process.Kill()
		<-n.done
	}
}
