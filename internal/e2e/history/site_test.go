package history

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"net/http"
	"path"
	"slices"
	"sync"
	"time"

	"github.com/holdfast-db/holdfast/internal/alarm"
	"github.com/holdfast-db/holdfast/internal/lab/place"
	"github.com/holdfast-db/holdfast/internal/lab/place/local"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/sys/mutation"
)

const (
	clusterName = "history"
	password    = "test-only"

	// currentBuild is how a host names the program under test, whose own directory it may be unable to enter.
	currentBuild = "holdfast"

	// The ports of the client host.
	pooledPort       = "6432"
	unpooledPort     = "6433"
	bucketPort       = "7070"
	steadyBucketPort = "7071" // the same objects, without faults
	webhookPort      = "8080"

	// The files of the client host.
	initDir           = "/tmp/cluster"
	clientCredentials = "/tmp/s3-credentials"
)

// site is a private network with the members' hosts and a client host, which never fails.
type site struct {
	h      *history
	name   string // begins the names of its log files
	place  place.Place
	client place.Host

	mu    sync.Mutex
	hosts []*member // former members too
}

// newSite creates a network whose client host serves the bucket and a webhook.
func (h *history) newSite(name string, webhook http.Handler) *site {
	p, err := local.New(local.Options{Binary: h.binary, WorkDir: h.t.TempDir()})
	must(err)
	s := &site{h: h, name: name, place: p}
	h.t.Cleanup(s.release)
	hosts, err := p.Acquire(h.ctx, []place.HostSpec{{Name: "client"}})
	must(err)
	s.client = hosts[0]
	must(s.client.Put(h.ctx, clientCredentials, h.credentials, 0o600))
	for port, handler := range map[string]http.Handler{bucketPort: h.store, steadyBucketPort: h.steadyStore, webhookPort: webhook} {
		l, err := s.client.Listen(h.ctx, "tcp", s.address(port))
		must(err)
		go func() { _ = http.Serve(l, handler) }() // until the host is released
	}
	return s
}

func (s *site) release() {
	for _, m := range s.members() {
		m.retire()
	}
	if err := s.place.Release(context.Background()); err != nil {
		s.h.t.Errorf("release the hosts: %v", err)
	}
}

func (s *site) address(port string) string { return net.JoinHostPort(s.client.Addr(), port) }

// newHost adds a host with an empty disk, which is no member yet. Hosts are named a, b, c, and so on.
func (s *site) newHost() *member {
	name := string(rune('a' + len(s.allHosts())))
	hosts, err := s.place.Acquire(s.h.ctx, []place.HostSpec{{Name: name, Disk: "null"}}) // simulated, without added latency
	must(err)
	m := &member{Host: hosts[0], h: s.h, log: s.h.logFile(s.name + name + "-agent.log"), binary: currentBuild}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.hosts = append(s.hosts, m)
	return m
}

func (s *site) allHosts() []*member {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Clone(s.hosts)
}

// members returns the hosts that belong to the cluster.
func (s *site) members() []*member {
	return slices.DeleteFunc(s.allHosts(), func(m *member) bool { return !m.isMember() })
}

func (s *site) others(m *member) []*member {
	return slices.DeleteFunc(s.members(), func(other *member) bool { return other == m })
}

func (s *site) member(name string) *member {
	for _, m := range s.allHosts() {
		if m.Name() == name {
			return m
		}
	}
	failf(harness, "there is no host named %q", name)
	return nil
}

// status returns the best view that an agent has: with a writable primary, or else with a cluster state.
// It fails the history if a view reports a loss that did not happen.
func (s *site) status() (best api.Status, err error) {
	err = errors.New("no agent knows the cluster state")
	for _, m := range s.members() {
		asked := time.Now()
		view, viewErr := m.status()
		if s == s.h.site { // the copies of second-writer have lost commits
			s.h.checkLossInStatus(view, period{asked, time.Now()})
		}
		if viewErr != nil || !view.Known {
			continue
		}
		best, err = view, nil
		if view.Open {
			break
		}
	}
	return best, err
}

func (s *site) awaitStatus(o oracle, what string, ok func(api.Status) bool) (status api.Status) {
	s.h.await(o, what, func() (err error) {
		if status, err = s.status(); err == nil && !ok(status) {
			err = fmt.Errorf("the primary is %s, open is %t, the alarms are %q", status.Primary, status.Open, alarms(status))
		}
		return err
	})
	return status
}

// primary waits for a member that accepts writes.
func (s *site) primary() *member {
	return s.member(s.awaitStatus(recovery, "a primary", func(s api.Status) bool { return s.Open }).Primary)
}

// alarms returns "KIND on MEMBER: TEXT" for each alarm, except those of some kinds.
func alarms(s api.Status, except ...alarm.Kind) (all []string) {
	for _, m := range s.Members {
		for _, kind := range slices.Sorted(maps.Keys(m.Alarms)) {
			if !slices.Contains(except, kind) {
				all = append(all, fmt.Sprintf("%s on %s: %s", kind, m.Node, m.Alarms[kind]))
			}
		}
	}
	return all
}

// run runs a program on a host, and returns its standard output. An error includes all output.
func (h *history) run(on place.Host, program string, args ...string) (string, error) {
	ctx, cancel := context.WithTimeout(h.ctx, 2*patience)
	defer cancel()
	var stdout, stderr bytes.Buffer
	_, err := on.Run(ctx, place.Cmd{Path: program, Args: args, Dir: "/tmp", Env: h.environment(on), Stdout: &stdout, Stderr: &stderr})
	if err != nil {
		err = fmt.Errorf("%s %q on %s: %w\n%s%s", path.Base(program), args, on.Name(), err, &stdout, &stderr)
	}
	return stdout.String(), err
}

// shell runs a script, whose arguments are $1, $2, and so on.
func (h *history) shell(on place.Host, script string, args ...string) (string, error) {
	return h.run(on, "/bin/sh", append([]string{"-ec", script, "sh"}, args...)...)
}

func (h *history) environment(on place.Host) []string {
	env := []string{"AWS_EC2_METADATA_DISABLED=true", "PGPASSWORD=" + password, mutation.Env + "=" + string(h.bug)}
	if on.DataDir() != "" {
		env = append(env, "HOLDFAST_CONFIG="+on.DataDir()+"/etc/node.yaml")
	}
	return env
}

// exitCode returns the exit code in err, or -1 if the program did not run to its end.
func exitCode(err error) int {
	if exit, ok := errors.AsType[*place.ExitError](err); ok {
		return exit.Code
	}
	if err == nil {
		return 0
	}
	return -1
}
