package localcluster

import (
	"errors"
	"fmt"
	"net"
	"path/filepath"
	"syscall"
	"time"

	"github.com/holdfast-db/holdfast/internal/node/admin"
	"github.com/holdfast-db/holdfast/internal/node/api"
)

// Node is one agent process and its Postgres, which outlives the agent.
type Node struct {
	Name    string
	Dir     string // holds agent.log, agent.pid and the data directory
	Address string // host:port of Postgres

	c     *Cluster
	child // the agent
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
	n.title, n.files, n.o, n.args = "agent "+n.Name, filepath.Join(n.Dir, "agent"), n.c.o, []string{"node", "--config", n.ConfigFile()}
	return n.start()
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
