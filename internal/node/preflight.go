package node

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/holdfast-db/holdfast/internal/archive"
	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/node/admin"
	"github.com/holdfast-db/holdfast/internal/node/backup"
	"github.com/holdfast-db/holdfast/internal/node/bootstrap"
	"github.com/holdfast-db/holdfast/internal/node/certwatch"
	"github.com/holdfast-db/holdfast/internal/node/instance"
	"github.com/holdfast-db/holdfast/internal/node/instance/startcheck"
	"github.com/holdfast-db/holdfast/internal/node/lineage"
	"github.com/holdfast-db/holdfast/internal/node/pgversion"
	"github.com/holdfast-db/holdfast/internal/node/process"
	"github.com/holdfast-db/holdfast/internal/node/rolehook"
	"github.com/holdfast-db/holdfast/internal/postgres/wal"
)

// CheckDirectory refuses a data directory that is not this node's. It changes nothing.
func CheckDirectory(ctx context.Context, o process.Options) error {
	p := &process.Process{Options: o, Config: o.Config}
	p.Member, _ = o.Config.Self()
	if p.Member.Witness {
		return nil
	}
	if err := instance.CheckDirectory(ctx, p.InstanceConfig(), bootstrap.FirstNode(o.Config) == o.Config.Node); err != nil {
		return process.Refusal(err)
	}
	return process.Refusal(lineage.CheckOrigin(ctx, o.Config))
}

// CheckEdit refuses an edit after which the node that runs with now would start without its data, its state or its cluster.
func CheckEdit(now, next *config.Node) error {
	if next.Cluster != now.Cluster {
		return next.At("cluster", fmt.Errorf("this node runs in cluster %s: change the name back", now.Cluster))
	}
	moved := func(key, from, to string) error {
		a, _ := os.Stat(from)
		if b, _ := os.Stat(to); a == nil || from == to || os.SameFile(a, b) {
			return nil
		}
		return next.At(key, fmt.Errorf("this node's files are in %s: change the path back, or stop the node with `holdfast node stop` and move them", from))
	}
	return cmp.Or(moved("state", now.State, next.State), moved("postgres.data", now.Postgres.Data, next.Postgres.Data))
}

// InMemory reports whether a directory is, or would be, on a file system in memory.
func InMemory(path string) bool {
	var sf unix.Statfs_t
	for unix.Statfs(path, &sf) != nil {
		if path == filepath.Dir(path) {
			return false
		}
		path = filepath.Dir(path)
	}
	const ramfs = 0x858458f6
	return sf.Type == unix.TMPFS_MAGIC || sf.Type == ramfs
}

// CheckHost returns what would keep this node's Postgres from working here. It changes nothing.
func CheckHost(ctx context.Context, o process.Options) []startcheck.Refusal {
	c := o.Config
	self, ok := c.Self()
	if !ok || self.Witness {
		return nil
	}
	host, port := process.SplitAddress(c.BindAddress(self.Postgres))
	release, _ := pgversion.Load(c) // Run reports an error
	return instance.CheckHost(ctx, instance.Config{Major: release.Release.Major, BinDir: o.BinDir, DataDir: c.Postgres.Data, Address: host, Port: port, OSUser: o.OSUser, Reader: self.Reader,
		Own: process.OwnSettings(c)})
}

// CheckFiles says why Postgres would not start with its configuration and data directory.
func CheckFiles(ctx context.Context, o process.Options) error {
	c := o.Config
	self, _ := c.Self()
	if self.Witness {
		return nil
	}
	release, _ := pgversion.Load(c) // Run reports an error
	return instance.CheckFiles(ctx, instance.Config{Major: release.Release.Major, Cluster: c.Cluster, Reader: self.Reader, BinDir: o.BinDir, DataDir: c.Postgres.Data, StateDir: c.State, RunDir: c.Run, OSUser: o.OSUser, Own: process.OwnSettings(c)})
}

// CheckArchives reads the archives that c names. The agent starts without this check, because a
// bucket outage must not keep the database down.
func CheckArchives(ctx context.Context, c *config.Node) error {
	owner, err := lineage.ArchiveOwner(c)
	if self, _ := c.Self(); err != nil || self.Witness {
		return err
	}
	control, noData := wal.ReadControl(c.Postgres.Data)
	if noData != nil && bootstrap.FirstNode(c) == c.Node {
		bin, _ := pgversion.BinDir(ctx, c) // the other checks report that
		err = c.At("from_archive", backup.CheckSource(ctx, c.FromArchive, bin, c.Postgres.User))
	}
	if f, _ := pgversion.Load(c); f.Release.System != "" { // the data directory may still be the old one
		control.System, _ = strconv.ParseUint(f.Release.System, 10, 64)
	}
	return errors.Join(err, backup.Check(ctx, withArchiveName(c), owner, control.System))
}

// CheckArchiveAccess is the part of CheckArchives that needs no PostgreSQL, for a node that has never run.
// Its errors name no line, because c comes from a generated file.
func CheckArchiveAccess(ctx context.Context, c *config.Node) error {
	c = &config.Node{Cluster: c.Cluster, Node: c.Node, Identity: c.Identity, Members: c.Members, Archive: c.Archive, FromArchive: c.FromArchive}
	owner, err := lineage.ArchiveOwner(c)
	if err != nil {
		return err
	}
	if err := backup.Check(ctx, c, owner, 0); err != nil {
		return err
	}
	if c.FromArchive.URL == "" || bootstrap.FirstNode(c) != c.Node {
		return nil
	}
	_, err = backup.SourceDescription(ctx, c.FromArchive)
	if err == nil || errors.Is(err, archive.ErrNoDescription) {
		return nil
	}
	return fmt.Errorf("from_archive: %w", err)
}

// CheckHostServices reports errors in postgres.tls, hooks, notify and the age identity. They do not keep an agent from starting.
func CheckHostServices(c *config.Node) error {
	if _, err := certwatch.LoadServerCertificate(c); err != nil {
		return c.At("postgres.tls", err)
	}
	return errors.Join(rolehook.Check(c), c.CheckNotifyFiles(), c.CheckAgeIdentity())
}

// CheckReach refuses an own address that only this host can reach, where other members
// are elsewhere: a Debian host's own name stands for 127.0.1.1 in its /etc/hosts.
func CheckReach(ctx context.Context, c *config.Node) error {
	if c.Listen != "" {
		return nil
	}
	self, _ := c.Self()
	loopback := func(address string) (yes, known bool) {
		host, _, _ := net.SplitHostPort(address)
		ctx, cancel := context.WithTimeout(ctx, time.Second)
		defer cancel()
		all, err := net.DefaultResolver.LookupIPAddr(ctx, host)
		return !slices.ContainsFunc(all, func(a net.IPAddr) bool { return !a.IP.IsLoopback() }), err == nil && len(all) > 0
	}
	if here, known := loopback(self.Address); !here || !known {
		return nil
	}
	for _, m := range c.Members {
		if here, known := loopback(m.Address); known && !here {
			return c.At(fmt.Sprintf("members[%d].address", slices.Index(c.Members, self)), fmt.Errorf(
				"%s is a loopback address (check /etc/hosts for 127.0.1.1), but %s of %s is not: use an address that the other members can reach, in every node.yaml", self.Address, m.Address, m.Name))
		}
	}
	return nil
}

// CheckCertificate returns an error if the other agents would reject this node's certificate.
func CheckCertificate(conf *tls.Config, node string, now time.Time) error {
	leaf := conf.Certificates[0].Leaf
	if n := leaf.Subject.CommonName; n != node {
		return fmt.Errorf("the certificate is for node %q, but the configuration is for %q: copy this node's own directory", n, node)
	}
	_, err := leaf.Verify(x509.VerifyOptions{Roots: conf.RootCAs, CurrentTime: now, KeyUsages: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth}})
	if invalid, ok := errors.AsType[x509.CertificateInvalidError](err); ok && invalid.Reason == x509.Expired {
		return fmt.Errorf("%w: check this host's clock, or run `holdfast cert renew DIR` on the machine with the CA key", err)
	}
	if err != nil {
		return fmt.Errorf("the certificate is not valid for this cluster: %w; node.crt and ca.crt must come from the same `holdfast cluster init`", err)
	}
	return nil
}

// CheckPorts returns an error for each address on which the agent cannot listen, unless it runs already.
func CheckPorts(ctx context.Context, c *config.Node) (problems []error) {
	if admin.AgentRuns(ctx, c.Run) {
		return nil
	}
	self, _ := c.Self()
	addresses := map[string]string{fmt.Sprintf("members[%d].address", slices.Index(c.Members, self)): c.BindAddress(self.Address)}
	if !c.HTTPOff() {
		addresses["http.listen"] = c.HTTP.Listen
	}
	for key, a := range addresses {
		var lc net.ListenConfig
		l, err := lc.Listen(ctx, "tcp", a)
		switch {
		case err == nil:
			_ = l.Close()
			continue
		case errors.Is(err, syscall.EADDRINUSE):
			err = fmt.Errorf("%s is in use by another program: stop it (see ss -ltnp) or choose another port; members must match on every node", a)
		case errors.Is(err, syscall.EADDRNOTAVAIL):
			err = fmt.Errorf("%s is not an address of this host (see ip addr): is this another node's configuration?", a)
		}
		problems = append(problems, c.At(key, err))
	}
	return problems
}
