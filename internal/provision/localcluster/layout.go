package localcluster

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"net/url"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/node"
	"github.com/holdfast-db/holdfast/internal/postgres"
	"github.com/holdfast-db/holdfast/internal/provision/clustergen"
)

const (
	// PortSpan is the size of the port range that a cluster uses.
	PortSpan = httpOffset + 3

	proxyOffset = 5 // then the read port and the direct port
	agentOffset = 10
	httpOffset  = 20
	markerFile  = "holdfast-demo" // holds the path of the runtime directory
)

// Start returns these before it creates anything.
var (
	ErrPortInUse = errors.New("is in use")
	ErrNotEmpty  = errors.New("is not empty and holds no demo cluster")
)

func address(port int) string { return net.JoinHostPort("127.0.0.1", strconv.Itoa(port)) }

// check verifies the host and the directory, and picks a port if none is set.
func (o *Options) check(ctx context.Context) (err error) {
	if _, err := postgres.FindBinDir(o.BinDir); err != nil {
		return err
	}
	if entries, _ := os.ReadDir(o.Dir); len(entries) > 0 {
		if _, err := os.Stat(filepath.Join(o.Dir, markerFile)); err != nil {
			return fmt.Errorf("%s %w", o.Dir, ErrNotEmpty)
		}
	}
	if o.Port != 0 {
		return checkPorts(ctx, o.Port)
	}
	for range 20 {
		o.Port = 15500 + PortSpan*rand.IntN(200) // below the ephemeral range
		if err = checkPorts(ctx, o.Port); err == nil {
			break
		}
	}
	return err
}

func checkPorts(ctx context.Context, first int) error {
	var lc net.ListenConfig
	for i := range 3 {
		for _, p := range []int{first + i, first + proxyOffset + i, first + agentOffset + i, first + httpOffset + i} {
			l, err := lc.Listen(ctx, "tcp", address(p))
			if err != nil {
				return fmt.Errorf("port %d %w (%w)", p, ErrPortInUse, err)
			}
			_ = l.Close()
		}
	}
	return nil
}

// prepare creates the directories and configuration, or finds those of a kept cluster.
func (c *Cluster) prepare() error {
	if err := c.makeRoot(); err != nil {
		return err
	}
	marker := filepath.Join(c.Dir, markerFile)
	c.created = append(c.created, marker, filepath.Join(c.Dir, "etc"), c.PassFile(), c.ArchiveDir(), c.verifyDir())
	kept, err := os.ReadFile(marker)
	resumed := err == nil
	if resumed {
		c.run = strings.TrimSpace(string(kept))
	} else if c.run, err = os.MkdirTemp(c.tmpfs(), "holdfast-demo-"); err != nil {
		return fmt.Errorf("create the runtime directory: %w", err)
	}
	if err := makeTraversable(c.run); err != nil {
		return err
	}
	for _, name := range []string{"a", "b", "c"} {
		n := &Node{c: c, Name: name, Dir: filepath.Join(c.Dir, name)}
		c.Nodes, c.created = append(c.Nodes, n), append(c.created, n.Dir)
		if err := makeTraversable(n.Dir); err != nil {
			return err
		}
	}
	if !resumed {
		if err := os.WriteFile(marker, []byte(c.run+"\n"), 0o600); err != nil {
			return err
		}
		if err := c.configure(); err != nil {
			return err
		}
	}
	for _, n := range c.Nodes { // a kept cluster keeps its ports
		b, err := os.ReadFile(n.ConfigFile())
		if err != nil {
			return err
		}
		conf, err := config.ParseNode(n.ConfigFile(), b)
		if err != nil {
			return err
		}
		self, _ := conf.Self()
		n.Address = self.Postgres
	}
	return nil
}

func (c *Cluster) makeRoot() (err error) {
	dir := c.o.Dir
	_, missing := os.Stat(dir)
	if dir == "" {
		if dir, err = os.MkdirTemp("", "holdfast-demo-"); err != nil {
			return err
		}
	}
	if c.Dir, err = filepath.Abs(dir); err != nil {
		return err
	}
	if errors.Is(missing, os.ErrNotExist) {
		c.created = append(c.created, c.Dir)
	}
	return makeTraversable(c.Dir)
}

// makeTraversable creates a directory that the Postgres user can enter, whatever the umask.
func makeTraversable(dir string) error {
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return err
	}
	return os.Chmod(dir, 0o755)
}

// tmpfs returns a directory whose contents do not survive a reboot.
func (c *Cluster) tmpfs() string {
	dir := c.o.RuntimeDir
	if os.Geteuid() == 0 {
		dir = "/run"
	}
	if st, err := os.Stat(dir); err == nil && st.IsDir() && node.InMemory(dir) {
		return dir
	}
	return "/dev/shm"
}

func (c *Cluster) configure() error {
	s := clustergen.Spec{Name: "demo", Profile: c.o.Profile, K: 1, HBA: []string{"host all all 127.0.0.1/32 scram-sha-256"}}
	for i, n := range c.Nodes {
		port := c.o.Port + i
		s.Nodes = append(s.Nodes, clustergen.Node{
			Member: config.Member{Name: n.Name, Address: address(port + agentOffset), Postgres: address(port), Zone: "local-" + n.Name},
			Layout: clustergen.Layout{Etc: filepath.Dir(n.ConfigFile()), State: filepath.Join(n.Dir, "state"), Run: n.runDir(), Data: n.DataDir(),
				Bin: c.o.BinDir, User: c.o.User, HTTPPort: port + httpOffset},
		})
	}
	if c.o.Archive {
		s.Archive.URL = (&url.URL{Scheme: "file", Path: c.ArchiveDir()}).String()
		s.Archive.VerifyDir = c.verifyDir()
		if err := makeTraversable(c.verifyDir()); err != nil {
			return err
		}
	}
	return s.Write(filepath.Join(c.Dir, "etc"))
}

func (c *Cluster) verifyDir() string { return filepath.Join(c.Dir, "verify") }
