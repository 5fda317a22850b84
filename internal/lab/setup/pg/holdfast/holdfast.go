// Package holdfast runs a holdfast cluster through its command line, as the lab runs any other product.
package holdfast

import (
	"bytes"
	"context"
	"crypto/rand"
	"fmt"
	"path"
	"regexp"
	"strings"
	"sync"
	"time"

	"github.com/holdfast-db/holdfast/internal/lab/place"
	"github.com/holdfast-db/holdfast/internal/lab/result"
	"github.com/holdfast-db/holdfast/internal/lab/setup"
	"github.com/holdfast-db/holdfast/internal/lab/setup/pg/managed"
	"github.com/holdfast-db/holdfast/internal/lab/setup/s3"
	"github.com/holdfast-db/holdfast/internal/postgres"
)

// holdfastCluster is our own: one node on each host, run as any other program.
// All that the lab knows of it is its command line and its HTTP port.
type holdfastCluster struct {
	profile   string
	initFlags []string // added to `cluster init`

	mu    sync.Mutex
	files map[string][]byte // of each node, by name: an archive of its folder
}

// Kinds returns the cluster with each timer profile.
func Kinds() []setup.Kind {
	standard := kind("holdfast", "three hosts, holdfast cluster, default timers, commits wait for one of two standbys", "default")
	standard.NewArchiving, standard.ArchiveInterval = newHoldfastArchive, archiveInterval
	return []setup.Kind{
		standard,
		kind("holdfast-fast", "holdfast with the fast profile (timers halved)", "fast"),
		kind("holdfast-patient", "holdfast with the patient profile (tolerates a 3 s pause of a host)", "patient"),
		proxied("holdfast-proxy", "holdfast for a stock pgx client, through holdfast proxy", false),
		proxied("holdfast-pool", "holdfast for a stock pgx client, through holdfast proxy --pool", true),
	}
}

func kind(name, about, profile string) setup.Kind {
	return setup.Kind{
		Name: name, About: about, Engine: setup.Postgres, Hosts: 3, Standbys: 2, Heals: 5 * time.Second,
		New: func() setup.System { return newCluster(profile) },
	}
}

// cluster adds a DBA's actions to the managed cluster.
type cluster struct {
	*managed.Cluster
	product *holdfastCluster
}

func newCluster(profile string) *cluster {
	p := &holdfastCluster{profile: profile}
	return &cluster{&managed.Cluster{Product: p}, p}
}

// holdfastHealth is `cluster init`'s default for load balancers on the same host.
const holdfastHealth = "127.0.0.1:7480"

func (p *holdfastCluster) Health(m *managed.Member) setup.API {
	return setup.API{Host: m.Host, Addr: holdfastHealth}
}

func (p *holdfastCluster) Synchronous(standbys int) int { return standbys }

// Ready has nothing to ask: whoever commits wait for is in the register within a
// moment.
func (p *holdfastCluster) Ready(context.Context, *managed.Member) error { return nil }

func (p *holdfastCluster) Promise(setup.Fault) setup.Bound {
	return setup.Bound{Lose: result.LoseNothing}
}

func (p *holdfastCluster) SocketDir(m *managed.Member) string { return p.run(m) }
func (p *holdfastCluster) run(m *managed.Member) string       { return path.Join(m.Host.RunDir(), "hf") }
func (p *holdfastCluster) etc(m *managed.Member) string       { return path.Join(m.Host.DataDir(), "etc") }
func (p *holdfastCluster) conf(m *managed.Member) string      { return path.Join(p.etc(m), "node.yaml") }

// missedByHoldfast matches the attribute that an agent logs when it joins an election.
var missedByHoldfast = regexp.MustCompile(`\bevent=election\b`)

func (p *holdfastCluster) MissesPrimary(line string) bool { return missedByHoldfast.MatchString(line) }

// Configure brings a node its folder, as `cluster init` tells a person to.
func (p *holdfastCluster) Configure(ctx context.Context, c *managed.Cluster, m *managed.Member) error {
	files, err := p.init(ctx, c)
	if err != nil {
		return err
	}
	const unpack = `mkdir -p -m 700 "$1" && tar -x -C "$1" && find "$1" -type f -exec sync {} +`
	_, err = m.Host.Run(ctx, place.Cmd{Path: "/bin/sh", Args: []string{"-c", unpack, "unpack", p.etc(m)}, Stdin: bytes.NewReader(files[m.PG.Name])})
	if err != nil {
		return fmt.Errorf("copy the configuration to %s: %w", m.PG.Name, err)
	}
	return nil
}

// init runs `holdfast cluster init` once, on one of the hosts, and takes what it made.
func (p *holdfastCluster) init(ctx context.Context, c *managed.Cluster) (map[string][]byte, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.files != nil {
		return p.files, nil
	}
	at := c.Members[0]
	out := path.Join(at.Host.RunDir(), "init")
	args := []string{
		"cluster", "init", "lab", "--out", out, "--etc", p.etc(at), "--state", path.Join(at.Host.DataDir(), "state"), "--run", p.run(at),
		"--data", at.PG.DataDir, "--bin", at.PG.BinDir, "--user", at.Host.User(), "--profile", p.profile,
		"--hba", "host all all all scram-sha-256", "--hba", "local all all scram-sha-256",
		"--archive", "none", // initFlags may name one
	}
	args = append(args, p.initFlags...)
	for _, m := range c.Members {
		args = append(args, "--node", m.PG.Name+"="+m.Host.Addr())
	}
	if _, err := at.Host.Run(ctx, place.Cmd{Path: "holdfast", Args: args}); err != nil {
		return nil, fmt.Errorf("holdfast cluster init: %w", err)
	}
	files := map[string][]byte{}
	for _, m := range c.Members {
		var archive bytes.Buffer
		_, err := at.Host.Run(ctx, place.Cmd{Path: "/bin/tar", Args: []string{"-c", "-C", path.Join(out, m.PG.Name), "."}, Stdout: &archive})
		if err != nil {
			return nil, fmt.Errorf("read the configuration of %s: %w", m.PG.Name, err)
		}
		files[m.PG.Name] = archive.Bytes()
	}
	p.files = files
	return files, nil
}

func (p *holdfastCluster) Services(_ *managed.Cluster, m *managed.Member) []setup.Service {
	return []setup.Service{{Name: "holdfast", Cmd: place.Cmd{Path: "holdfast", Args: []string{"node", "--config", p.conf(m)}, Env: []string{s3.NoMetadataService}}}}
}

// Replace has nothing to do: a blank host is a new member by itself.
func (p *holdfastCluster) Replace(context.Context, *managed.Cluster, *managed.Member) (operator bool, err error) {
	return false, nil
}

// stopScript stops the server of a data directory fast, and at once after 20 s.
const stopScript = `read -r p < "$1/postmaster.pid" || exit 0
kill -INT "$p" || exit 0
n=0
while kill -0 "$p"; do
	n=$((n + 1))
	[ "$n" = 1000 ] && kill -QUIT "$p"
	[ "$n" = 1500 ] && exit 1
	sleep 0.02
done 2>/dev/null
exit 0`

// Halt: an agent that ends leaves its server running, for the next agent. All
// agents go first, so that nobody wonders; the standbys then hold the primary's
// last checkpoint.
func (p *holdfastCluster) Halt(ctx context.Context, c *managed.Cluster, prim *managed.Member, others []*managed.Member) error {
	if err := setup.Each(c.Members, func(m *managed.Member) error { return m.Agent().Stop(ctx, c.Env.Timeout(managed.AgentGrace)) }); err != nil {
		return err
	}
	stop := func(m *managed.Member) error {
		_, err := m.Host.Run(ctx, place.Cmd{Path: "/bin/sh", Args: []string{"-c", stopScript, "stop", m.PG.DataDir}})
		if err != nil {
			return fmt.Errorf("stop the server of %s: %w", m.PG.Name, err)
		}
		return nil
	}
	if err := stop(prim); err != nil {
		return err
	}
	return setup.Each(others, stop)
}

func (p *holdfastCluster) Switchover(ctx context.Context, _ *managed.Cluster, from, to *managed.Member) error {
	_, err := from.Host.Run(ctx, place.Cmd{Path: "holdfast", Args: []string{"switchover", to.PG.Name, "--config", p.conf(from)}})
	return err
}

// CreateLogin makes a role for the lab's clients, as a person would who has just made
// a cluster.
func (p *holdfastCluster) CreateLogin(ctx context.Context, c *managed.Cluster) (setup.Login, error) {
	l := setup.Login{User: "lab", Password: rand.Text(), Database: "postgres"}
	prim := c.PrimaryMember()
	// A failed statement appears in the run's logs.
	verifier, err := postgres.SCRAMVerifier(l.Password, "")
	if err == nil {
		err = prim.PG.Exec(ctx, fmt.Sprintf("CREATE ROLE %s SUPERUSER LOGIN PASSWORD '%s'", l.User, verifier))
	}
	return l, err
}

func (p *holdfastCluster) Versions(ctx context.Context, c *managed.Cluster) (map[string]string, error) {
	out, err := c.Members[0].Host.Run(ctx, place.Cmd{Path: "holdfast", Args: []string{"version"}})
	if err != nil {
		return nil, fmt.Errorf("version of holdfast: %w", err)
	}
	first, _, _ := strings.Cut(string(out), "\n")
	return map[string]string{"holdfast": strings.TrimSpace(strings.TrimPrefix(first, "holdfast "))}, nil
}
