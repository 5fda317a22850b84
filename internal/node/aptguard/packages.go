package aptguard

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	"github.com/holdfast-db/holdfast/internal/sys/priority"
)

const (
	queryTimeout = time.Minute

	dpkgDir     = "var/lib/dpkg"
	dpkgStatus  = dpkgDir + "/status"
	dpkgJournal = dpkgDir + "/updates"
	aptLists    = "var/lib/apt/lists"
	aptPins     = "etc/apt/preferences.d"
)

// Server is what apt and dpkg know of the server's package. It is zero if that is not installed.
type Server struct {
	Installed  string
	Offered    string // apt's candidate, which follows its pins
	Incomplete bool   // dpkg has not finished with it or with the client
	Held       bool   // by `apt-mark hold`, it or the client

	PackagesChanged time.Time // when dpkg last changed any package
}

// Packages reads the lists that apt already has, and contacts no mirror. It is not safe for concurrent use.
type Packages struct {
	root, major string
	seen        [4]time.Time // of the files from which server was read
	server      Server
}

// NewPackages takes a binDir for which Applies holds.
func NewPackages(root, binDir string) *Packages {
	major, _, _ := strings.Cut(strings.TrimPrefix(binDir, debianServers), "/")
	return &Packages{root: root, major: major}
}

// Server asks apt only if its lists or the installed packages have changed.
func (p *Packages) Server(ctx context.Context) (Server, error) {
	var now [4]time.Time
	for i, name := range []string{dpkgStatus, dpkgJournal, aptLists, aptPins} {
		now[i] = changedAt(filepath.Join(p.root, name))
	}
	if now == p.seen {
		return p.server, nil
	}
	ctx, cancel := context.WithTimeout(ctx, queryTimeout)
	defer cancel()
	s := Server{PackagesChanged: now[0]}
	if err := p.readVersions(ctx, &s); err != nil {
		return Server{}, err
	}
	if s.Installed == "" {
		s = Server{}
	} else if err := p.readStates(ctx, &s); err != nil {
		return Server{}, err
	}
	p.seen, p.server = now, s
	return s, nil
}

// CheckVersion refuses to install a version that is not of the server's major version.
func (p *Packages) CheckVersion(version string) error {
	if match := versionForm.FindStringSubmatch(version); match == nil || match[1] != p.major {
		return fmt.Errorf("%.80q is no minor release of PostgreSQL %s", version, p.major)
	}
	return nil
}

func changedAt(path string) time.Time {
	info, err := os.Stat(path)
	if err != nil {
		return time.Time{}
	}
	return info.ModTime()
}

func (p *Packages) readVersions(ctx context.Context, s *Server) error {
	out, err := query(ctx, "apt-cache", "-o", "Dir="+p.root, "-o", "Dir::State::status="+filepath.Join(p.root, dpkgStatus), "policy", "^postgresql-"+p.major+"$")
	if err != nil {
		return fmt.Errorf("run apt-cache policy: %w", err)
	}
	versions := map[string]string{}
	for line := range strings.Lines(out) {
		if key, value, _ := strings.Cut(strings.TrimSpace(line), ": "); value != "(none)" {
			versions[key] = value
		}
	}
	s.Installed, s.Offered = versions["Installed"], versions["Candidate"]
	if s.Offered == "" { // a pin forbids every version
		s.Offered = s.Installed
	}
	return nil
}

func (p *Packages) readStates(ctx context.Context, s *Server) error {
	out, err := query(ctx, "dpkg-query", "--admindir", filepath.Join(p.root, dpkgDir), "-W", "-f", `${Status}\n`, "postgresql-"+p.major, "postgresql-client-"+p.major)
	if exit, ok := errors.AsType[*exec.ExitError](err); ok && exit.ExitCode() == 1 { // the client is not installed
		err = nil
	}
	if err != nil {
		return fmt.Errorf("run dpkg-query: %w", err)
	}
	for line := range strings.Lines(out) { // such as "install ok installed"
		s.Held = s.Held || strings.HasPrefix(line, "hold ")
		s.Incomplete = s.Incomplete || strings.Contains(line, " half-") || strings.Contains(line, " unpacked") || strings.Contains(line, " reinstreq")
	}
	return nil
}

func query(ctx context.Context, program string, args ...string) (string, error) {
	var out strings.Builder
	cmd := exec.CommandContext(ctx, program, args...)
	cmd.Env, cmd.Stdout = []string{"LC_ALL=C", "PATH=/usr/sbin:/usr/bin:/sbin:/bin"}, &out
	if err := priority.Start(cmd); err != nil {
		return "", err
	}
	err := cmd.Wait()
	return out.String(), err
}
