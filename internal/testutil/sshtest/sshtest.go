// Package sshtest runs real OpenSSH servers in the local place's hosts.
//
// Each server has a copy-on-write overlay of this machine's root file system, or of
// Debian 13's, so it may add users and packages. It has no route to any other network.
// It shares this machine's kernel: never use sysrq on it.
package sshtest

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"sync"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/holdfast-db/holdfast/internal/infra/remote"
	"github.com/holdfast-db/holdfast/internal/lab/place"
	"github.com/holdfast-db/holdfast/internal/lab/place/local"
	"github.com/holdfast-db/holdfast/internal/lab/place/local/guest"
	"github.com/holdfast-db/holdfast/internal/sys/atomicfile"
	"github.com/holdfast-db/holdfast/internal/testutil/testbin"
)

// What every server has.
const (
	// DiskDir is an empty directory: the simulated disk if Options.Disk names one.
	DiskDir = "/mnt/disk"
	// Binary is a copy of Network.Binary.
	Binary = guest.Program
	// SudoUser may use sudo without a password, and PlainUser may not. The default login is root.
	SudoUser  = "lab-admin"
	PlainUser = "lab-guest"
)

// Network is a set of servers that reach each other. It ends with the test.
type Network struct {
	Binary     string // holdfast
	Config     string // an ssh config with an alias for each server; other names fail
	KnownHosts string

	dir   string
	place place.Place

	image, cgroup string // see NewDebian
	ownMemory     bool   // see DelegateMemory

	mu      sync.Mutex
	servers []*Server
}

// Options describe a server.
type Options struct {
	Name          string // also its ssh alias; see place.HostSpec
	Disk          string // a simulated disk; without one, a power cut loses no data
	Listen        string // the loopback address that leads to its sshd; default 127.0.0.1:0
	AuthorizedKey string // a further public key for all users
	HostKey       string // a private key; default a new one
}

// New returns an empty network. It skips the test without root or sshd.
func New(t testing.TB) *Network {
	t.Helper()
	if _, err := os.Stat(sshd); err != nil || os.Geteuid() != 0 {
		t.Skip("needs root and openssh-server: run `scripts/deps test`")
	}
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	dir, err := os.MkdirTemp("/var/tmp", "holdfast-sshtest-") // hosts have their own /tmp
	must(err)
	t.Cleanup(func() { must(os.RemoveAll(dir)) })
	var fs unix.Statfs_t
	must(unix.Statfs(dir, &fs))
	if fs.Type == unix.OVERLAYFS_SUPER_MAGIC { // cannot hold an upper layer
		must(unix.Mount("tmpfs", dir, "tmpfs", 0, "mode=700"))
		t.Cleanup(func() { must(unix.Unmount(dir, unix.MNT_DETACH)) })
	}
	n := &Network{Binary: testbin.Build(t), Config: dir + "/config", KnownHosts: dir + "/known_hosts", dir: dir}
	_, err = publicKey(t.Context(), dir+"/id", "")
	must(errors.Join(err, n.writeConfig()))
	n.place, err = local.New(local.Options{Binary: n.Binary, WorkDir: t.TempDir()})
	must(err)
	t.Cleanup(func() {
		for _, s := range n.servers {
			_ = s.listener.Close()
		}
		must(n.place.Release(context.Background()))
	})
	return n
}

// DelegateMemory lets each later server create memory cgroups below its own. It skips the test without cgroup v1.
func (n *Network) DelegateMemory(t testing.TB) *Network {
	t.Helper()
	if _, err := os.Stat("/sys/fs/cgroup/memory/memory.limit_in_bytes"); err != nil {
		t.Skip("the test servers can delegate only the memory controller of cgroup v1")
	}
	n.ownMemory = true
	return n
}

// Servers adds a server of each name, with the given Options.Disk.
func (n *Network) Servers(t testing.TB, disk string, names ...string) []*Server {
	t.Helper()
	servers := make([]*Server, len(names))
	for i, name := range names {
		var err error
		if servers[i], err = n.Add(t.Context(), Options{Name: name, Disk: disk}); err != nil {
			t.Fatal(err)
		}
		if n.image != "" {
			servers[i].LogJournal(t)
		}
	}
	return servers
}

// Add boots a server. It is safe for concurrent use.
func (n *Network) Add(ctx context.Context, o Options) (*Server, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	hosts, err := n.place.Acquire(ctx, []place.HostSpec{{Name: o.Name, Disk: o.Disk}})
	if err != nil {
		return nil, err
	}
	s := &Server{
		Name: o.Name, Host: hosts[0], Addr: hosts[0].Addr(), SSH: remote.Host{Target: o.Name, Config: n.Config},
		dir: filepath.Join(n.dir, strconv.Itoa(len(n.servers))), conns: map[net.Conn]bool{},
	}
	s.ownMemory = n.ownMemory
	if n.image != "" {
		s.image, s.cgroup = n.image, filepath.Join(n.cgroup, filepath.Base(s.dir))
	}
	if s.listener, err = new(net.ListenConfig).Listen(ctx, "tcp", cmp.Or(o.Listen, "127.0.0.1:0")); err != nil {
		return nil, err
	}
	s.Listen = s.listener.Addr().String()
	n.servers = append(n.servers, s)
	go s.forward()

	keys := s.dir + "/upper/etc/sshtest"
	login, err := os.ReadFile(n.dir + "/id.pub")
	if err := errors.Join(err, os.MkdirAll(keys, 0o755)); err != nil {
		return nil, err
	}
	s.hostKey, err = publicKey(ctx, keys+"/host_key", o.HostKey)
	err = errors.Join(err, n.writeConfig(),
		os.WriteFile(keys+"/authorized_keys", append(login, o.AuthorizedKey+"\n"...), 0o644),
		os.WriteFile(keys+"/sshd_config", []byte(sshdConfig), 0o644))
	if err != nil {
		return nil, err
	}
	return s, s.boot(ctx)
}

func (n *Network) writeConfig() error {
	var config, known []byte
	for _, s := range n.servers {
		host, port, _ := net.SplitHostPort(s.Listen)
		config = fmt.Appendf(config, "Host %[1]s %[2]s\n HostKeyAlias %[1]s\n HostName %[3]s\n Port %[4]s\n ProxyCommand none\n", s.Name, s.Addr, host, port)
		known = fmt.Appendf(known, "%s %s", s.Name, s.hostKey)
	}
	config = fmt.Appendf(config, `Host *
 ProxyCommand false
 User root
 IdentityFile %s/id
 IdentitiesOnly yes
 IdentityAgent none
 UserKnownHostsFile %s
 GlobalKnownHostsFile /dev/null
 UpdateHostKeys no
`, n.dir, n.KnownHosts)
	return errors.Join(atomicfile.Write(n.KnownHosts, known, 0o600), atomicfile.Write(n.Config, config, 0o600))
}

// publicKey stores a private key, or a new one if it is empty, and returns the public key.
func publicKey(ctx context.Context, path, private string) (public []byte, err error) {
	if private != "" {
		err = os.WriteFile(path, []byte(private), 0o600)
	} else {
		err = exec.CommandContext(ctx, "ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", path).Run()
	}
	if err != nil {
		return nil, err
	}
	return exec.CommandContext(ctx, "ssh-keygen", "-y", "-f", path).Output()
}
