// Package localcluster runs a three-node cluster on the loopback address, without
// root. Each agent is a child process with its own Postgres.
package localcluster

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/measure/history"
	"github.com/holdfast-db/holdfast/internal/measure/indexes"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/postgres/dsn"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// Role is the name of the client role and of its database.
const Role = "app"

const (
	readyTimeout = 3 * time.Minute
	pollInterval = 200 * time.Millisecond
)

// Options configure a cluster. The zero value of each field is usable.
type Options struct {
	Dir        string             // default: a new temporary directory; one left by Keep is resumed
	Keep       bool               // Stop keeps Dir
	Archive    bool               // a new cluster archives to Dir/archive
	Proxy      bool               // also run a proxy
	Pool       bool               // the proxy pools
	Port       int                // first of PortSpan ports; default: a free range
	Profile    string             // timing profile
	User       string             // runs Postgres when the caller is root; default postgres
	Program    string             // the holdfast binary; default: this process's
	BinDir     string             // Postgres binaries; default: detected
	Environ    []string           // the agents' environment; default: inherited
	RuntimeDir string             // $XDG_RUNTIME_DIR, preferred to /dev/shm
	Progress   func(stage string) // called when startup reaches a new stage
}

// Cluster is a running local cluster. Only Status, Primary and DSN may be called concurrently.
type Cluster struct {
	Dir      string
	Nodes    []*Node
	Proxy    *Proxy // nil without Options.Proxy
	Password string // of Role

	o       Options
	run     string   // on tmpfs
	created []string // what Stop removes
}

// Start returns once the cluster accepts writes with two synchronous standbys and
// Role exists. The caller must call Stop. On failure Start cleans up by itself.
func Start(ctx context.Context, o Options) (_ *Cluster, err error) {
	o.Profile, o.User = cmp.Or(o.Profile, config.ProfileDefault), cmp.Or(o.User, "postgres")
	if o.Program == "" {
		if o.Program, err = os.Executable(); err != nil {
			return nil, fmt.Errorf("find the holdfast binary: %w", err)
		}
	}
	if err := o.check(ctx); err != nil {
		return nil, err
	}
	c := &Cluster{o: o}
	defer func() {
		if err != nil {
			err = errors.Join(err, c.Stop())
		}
	}()
	if err := c.prepare(); err != nil {
		return nil, err
	}
	for _, n := range c.Nodes {
		if err := n.Start(); err != nil {
			return nil, err
		}
	}
	if err := c.WaitHealthy(ctx); err != nil {
		return nil, err
	}
	if err := c.ensureRole(ctx); err != nil {
		return nil, fmt.Errorf("create the client role: %w", err)
	}
	if err := c.awaitBackup(ctx); err != nil {
		return nil, err
	}
	if o.Proxy {
		if err := c.startProxy(ctx); err != nil {
			return nil, err
		}
	}
	return c, nil
}

// Status returns the view of the first agent that knows the cluster state.
func (c *Cluster) Status(ctx context.Context) (s api.Status, err error) {
	for _, n := range c.Nodes {
		if s, err = n.Admin().Status(ctx); err == nil && s.Known {
			break
		}
	}
	return s, err
}

// History asks the first node that answers.
func (c *Cluster) History(ctx context.Context, q history.Request) (p history.Period, err error) {
	for _, n := range c.Nodes {
		if err = n.Admin().Call(ctx, http.MethodPost, history.Path, q, &p); err == nil {
			break
		}
	}
	return p, err
}

// Indexes asks the first agent that answers.
func (c *Cluster) Indexes(ctx context.Context) (r indexes.Report, err error) {
	for _, n := range c.Nodes {
		if err = n.Admin().Call(ctx, http.MethodPost, indexes.Path, struct{}{}, &r); err == nil {
			break
		}
	}
	return r, err
}

// Primary returns the node that accepts writes.
func (c *Cluster) Primary(ctx context.Context) (*Node, error) {
	s, err := c.Status(ctx)
	if err != nil {
		return nil, err
	}
	for _, n := range c.Nodes {
		if s.Open && n.Name == s.Primary {
			return n, nil
		}
	}
	return nil, errors.New("no node is accepting writes")
}

// DSN returns a multi-host pgx connection string for Role. It includes the
// password, so it must not be logged or passed as an argument.
func (c *Cluster) DSN() (string, error) {
	o := dsn.Options{User: Role, Database: Role, FastFailover: true}
	for _, n := range c.Nodes {
		o.Hosts = append(o.Hosts, dsn.Host{Name: n.Name, Address: n.Address})
	}
	s, err := dsn.String(dsn.PGX, o)
	if err != nil {
		return "", err
	}
	return s + "&password=" + c.Password, nil
}

// ArchiveDir returns the directory of the archive, if Options.Archive is set.
func (c *Cluster) ArchiveDir() string { return filepath.Join(c.Dir, "archive") }

// awaitBackup waits for the first backup, so that every later write can be restored.
func (c *Cluster) awaitBackup(ctx context.Context) error {
	for deadline := time.Now().Add(readyTimeout); time.Now().Before(deadline) && ctx.Err() == nil; time.Sleep(pollInterval) {
		if s, err := c.Status(ctx); err == nil && (s.Archive.URL == "" || s.Archive.Backups > 0) {
			return nil
		}
	}
	return cmp.Or(context.Cause(ctx), errors.New("the first backup did not finish: run `holdfast cluster demo --keep` and read each node's agent.log"))
}

// PassFile returns the path of a PGPASSFILE for Role.
func (c *Cluster) PassFile() string { return filepath.Join(c.Dir, "pgpass") }

// WaitHealthy waits for a writable primary with two synchronous standbys. It fails
// if an agent has exited.
func (c *Cluster) WaitHealthy(ctx context.Context) error {
	last := ""
	for deadline := time.Now().Add(readyTimeout); time.Now().Before(deadline); {
		for _, n := range c.Nodes {
			if err := n.exitError(); err != nil {
				return err
			}
		}
		var stage string
		switch s, err := c.Status(ctx); {
		case err != nil:
			stage = "starting the agents"
		case !s.Known:
			stage = "bootstrapping the cluster"
		case !s.Open:
			stage = "starting the primary"
		case len(s.S) < 2:
			stage = fmt.Sprintf("%s is accepting writes; %d of 2 standbys are synchronous", s.Primary, len(s.S))
		default:
			return nil
		}
		if stage != last && c.o.Progress != nil {
			c.o.Progress(stage)
		}
		last = stage
		if !wait.Sleep(ctx, pollInterval) {
			return context.Cause(ctx)
		}
	}
	return fmt.Errorf("the cluster is not healthy after %s (%s): run `holdfast cluster demo --keep` and read each node's agent.log", readyTimeout, last)
}

func (c *Cluster) ensureRole(ctx context.Context) error {
	const prefix = "*:*:*:" + Role + ":"
	if b, err := os.ReadFile(c.PassFile()); err == nil {
		c.Password = strings.TrimPrefix(strings.TrimSpace(string(b)), prefix)
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, 30*time.Second)
	defer cancel()
	n, err := c.Primary(ctx)
	if err != nil {
		return err
	}
	conn, err := pgx.Connect(ctx, n.SuperuserDSN())
	if err != nil {
		return err
	}
	defer conn.Close(ctx) //nolint:errcheck // the statements have committed
	c.Password = rand.Text()
	for _, q := range []string{"CREATE ROLE " + Role + " LOGIN PASSWORD '" + c.Password + "'", "CREATE DATABASE " + Role + " OWNER " + Role} {
		if _, err := conn.Exec(ctx, q); err != nil {
			return err
		}
	}
	return os.WriteFile(c.PassFile(), []byte(prefix+c.Password+"\n"), 0o600)
}

// Stop ends all agents and Postgres servers and, unless Keep is set, removes the cluster's files.
func (c *Cluster) Stop() error {
	if c.Proxy != nil {
		c.Proxy.stop()
	}
	var all sync.WaitGroup
	for _, n := range c.Nodes {
		all.Go(n.stop)
	}
	all.Wait()
	errs := make([]error, len(c.Nodes))
	for i, n := range c.Nodes {
		all.Go(func() { errs[i] = StopPostgres(n.DataDir(), c.o.Keep) })
	}
	all.Wait()
	if err := errors.Join(errs...); err != nil {
		return err
	}
	err := os.RemoveAll(c.run)
	if !c.o.Keep {
		for _, p := range c.created {
			err = errors.Join(err, os.RemoveAll(p))
		}
	}
	return err
}
