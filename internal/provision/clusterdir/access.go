// Package clusterdir reads a cluster's directory, remembers how ssh reaches the hosts, and runs
// commands on a member. It runs on workstations too, so it must not import Linux-only packages.
package clusterdir

import (
	"fmt"
	"maps"
	"net"
	"path/filepath"
	"slices"
	"strings"

	"github.com/holdfast-db/holdfast/internal/infra/remote"
	"github.com/holdfast-db/holdfast/internal/sys/statefile"
)

// Access says how ssh reaches a cluster's hosts. It holds no secret.
type Access struct {
	SSHUser   string            `json:"ssh_user,omitempty"`   // for destinations that name none
	SSHConfig string            `json:"ssh_config,omitempty"` // ssh's -F
	Targets   map[string]string `json:"ssh,omitempty"`        // by node name; default the member's address
	Proxies   []Proxy           `json:"proxies,omitempty"`
}

// Proxy is an application's host that runs the proxy.
type Proxy struct {
	Target     string `json:"ssh"`
	Containers bool   `json:"containers,omitempty"`
}

// AccessFile is in the cluster's directory. One from 1.0 lacks it.
const AccessFile = "hosts.json"

const accessFormat = 1

type savedAccess struct {
	Format int `json:"format"`
	Access
}

func accessFile(dir string) *statefile.File[savedAccess] {
	return &statefile.File[savedAccess]{Path: filepath.Join(dir, AccessFile), Format: accessFormat}
}

// LoadAccess returns the zero value if dir remembers nothing.
func LoadAccess(dir string) (Access, error) {
	saved, _, err := accessFile(dir).Load()
	if err != nil {
		return Access{}, fmt.Errorf("%w\nCorrect that file, or delete it and give `holdfast cluster deploy` its ssh options again", err)
	}
	if saved.SSHConfig != "" && !filepath.IsAbs(saved.SSHConfig) {
		saved.SSHConfig = filepath.Join(dir, saved.SSHConfig)
	}
	return saved.Access, nil
}

// Save stores a in dir. An ssh configuration inside dir gets a relative path, so that a copy of dir works.
func (a Access) Save(dir string) error {
	dir, err := filepath.Abs(dir)
	if err != nil {
		return err
	}
	if a.SSHConfig != "" {
		if a.SSHConfig, err = filepath.Abs(a.SSHConfig); err != nil {
			return err
		}
		a.SSHConfig = strings.TrimPrefix(a.SSHConfig, dir+"/")
	}
	return accessFile(dir).Save(savedAccess{accessFormat, a})
}

// Given are ssh options from the command line. A nil value keeps what is remembered, and an empty one forgets it.
type Given struct {
	SSHUser, SSHConfig *string
	Targets            map[string]string
}

// With returns a with the given options.
func (a Access) With(g Given) Access {
	if g.SSHUser != nil {
		a.SSHUser = *g.SSHUser
	}
	if g.SSHConfig != nil {
		a.SSHConfig = *g.SSHConfig
	}
	targets := map[string]string{}
	maps.Copy(targets, a.Targets)
	maps.Copy(targets, g.Targets)
	maps.DeleteFunc(targets, func(_, target string) bool { return target == "" })
	a.Targets, a.Proxies = targets, slices.Clone(a.Proxies)
	return a
}

// Host returns an ssh destination with the remembered login and configuration.
func (a Access) Host(target string) remote.Host {
	if a.SSHUser != "" && !strings.Contains(target, "@") && !strings.Contains(target, "://") {
		target = a.SSHUser + "@" + target
	}
	return remote.Host{Target: target, Config: a.SSHConfig}
}

// MemberHost returns the ssh destination of a node whose agent or Postgres has that address.
func (a Access) MemberHost(name, address string) remote.Host {
	if target := a.Targets[name]; target != "" {
		return remote.Host{Target: target, Config: a.SSHConfig}
	}
	host, _, _ := net.SplitHostPort(address)
	return a.Host(host)
}

// AddProxy remembers a host. One that has served containers still does.
func (a *Access) AddProxy(p Proxy) {
	if i := slices.IndexFunc(a.Proxies, func(known Proxy) bool { return known.Target == p.Target }); i >= 0 {
		a.Proxies[i].Containers = a.Proxies[i].Containers || p.Containers
		return
	}
	a.Proxies = append(a.Proxies, p)
}

// ForgetProxy reports whether the host was known.
func (a *Access) ForgetProxy(target string) bool {
	before := len(a.Proxies)
	a.Proxies = slices.DeleteFunc(a.Proxies, func(p Proxy) bool { return p.Target == target })
	return len(a.Proxies) < before
}

// ForgetMember drops the ssh destination of a name that a new host takes over.
func ForgetMember(dir, name string) error {
	a, err := LoadAccess(dir)
	if err != nil || a.Targets[name] == "" {
		return err
	}
	delete(a.Targets, name)
	return a.Save(dir)
}
