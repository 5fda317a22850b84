package clustertest

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
)

// Image is a snapshot of the disks of some nodes, all taken at one moment.
type Image struct{ dir string }

// Snapshot images the nodes, or all of them. They stand still meanwhile, so use the patient profile.
func (c *Cluster) Snapshot(nodes ...*Node) Image {
	c.t.Helper()
	if len(nodes) == 0 {
		nodes = c.Nodes
	}
	image := Image{sharedDir(c.t, c.Dir)}
	for _, n := range nodes {
		n.freeze()
		defer n.Signal(syscall.SIGCONT)
	}
	for _, n := range nodes {
		c.copyDir(n.Dir()+"/.", filepath.Join(image.dir, n.Name))
		c.must(os.RemoveAll(filepath.Join(image.dir, n.Name, "pg", "postmaster.pid"))) // that process runs on this machine
	}
	return image
}

func (c *Cluster) copyDir(from, to string) {
	c.t.Helper()
	if out, err := exec.CommandContext(context.Background(), "cp", "-a", from, to).CombinedOutput(); err != nil {
		c.t.Fatalf("cp: %v: %s", err, out)
	}
}

// Revert kills the node and puts back these of its directories, or all with its data and state.
func (n *Node) Revert(image Image, dirs ...string) {
	n.c.t.Helper()
	n.Kill()
	if len(dirs) == 0 {
		dirs = []string{n.DataDir(), n.StateDir(), filepath.Join(n.Dir(), "disk")}
	}
	for _, dir := range dirs {
		from := filepath.Join(image.dir, n.Name, filepath.Base(dir))
		if _, err := os.Stat(from); err == nil {
			n.c.must(os.RemoveAll(dir))
			n.c.copyDir(from, dir)
		}
	}
}

// Copy makes stopped hosts from an image, on a network of their own. They reach the same archive.
func (c *Cluster) Copy(image Image) *Cluster {
	c.t.Helper()
	twin := *c
	twin.Nodes, twin.Dir, twin.runDir = nil, sharedDir(c.t, filepath.Dir(c.Dir)), sharedDir(c.t, "/dev/shm")
	twin.subnet = fmt.Sprintf("127.%d.%d.", 1+os.Getpid()%251, clusters.Add(1)%256)
	c.t.Cleanup(twin.close)
	for _, original := range c.Nodes {
		n := twin.AddNode(original.Name)
		from := filepath.Join(image.dir, n.Name)
		if _, err := os.Stat(from); err != nil {
			continue
		}
		c.copyDir(from, n.Dir())
		move := strings.NewReplacer(original.Dir()+"/", n.Dir()+"/", c.runDir, twin.runDir, c.subnet, twin.subnet)
		for _, word := range original.Wrapper {
			n.Wrapper = append(n.Wrapper, move.Replace(word))
		}
		for _, pattern := range []string{"etc/node.yaml", "pg/*.conf", "state/*.json"} {
			files, _ := filepath.Glob(filepath.Join(n.Dir(), pattern))
			for _, file := range files {
				text, err := os.ReadFile(file)
				c.must(err)
				c.must(os.WriteFile(file, []byte(move.Replace(string(text))), 0o600))
			}
		}
	}
	return &twin
}
