package aptguard

import (
	"context"
	"fmt"
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync/atomic"
	"time"

	"github.com/holdfast-db/holdfast/internal/sys/priority"
	"github.com/holdfast-db/holdfast/internal/sys/pulse"
)

const (
	updateInterval = 5 * time.Second // between looks at the times of apt's files
	updateTimeout  = time.Minute

	dpkgStatus = "var/lib/dpkg/status"
	aptLists   = "var/lib/apt/lists"
)

// Updates follows the minor release that unattended upgrades leave out. It reads the lists that
// apt already has, and contacts no mirror.
type Updates struct{ waiting atomic.Pointer[string] }

// Waiting returns the version of the server's package that apt would upgrade to, or "". It never waits for I/O.
func (u *Updates) Waiting() string {
	if version := u.waiting.Load(); version != nil {
		return *version
	}
	return ""
}

// Watch asks apt whenever its lists or the installed packages have changed, until ctx ends.
// binDir is one for which Applies holds.
func (u *Updates) Watch(ctx context.Context, root, binDir string, log *slog.Logger) {
	major, _, _ := strings.Cut(strings.TrimPrefix(binDir, debianServers), "/")
	for seen := [2]time.Time{}; ctx.Err() == nil; pulse.Sleep(ctx, updateInterval) {
		now := [2]time.Time{changedAt(filepath.Join(root, dpkgStatus)), changedAt(filepath.Join(root, aptLists))}
		if now == seen {
			continue
		}
		seen = now
		version, err := findUpdate(ctx, root, "postgresql-"+major)
		if err != nil {
			log.Debug("cannot look for a minor release of PostgreSQL", "error", err)
			continue
		}
		u.waiting.Store(&version)
	}
}

func changedAt(path string) time.Time {
	info, err := os.Stat(path)
	if err != nil {
		return time.Time{}
	}
	return info.ModTime()
}

// findUpdate returns "" if the package is current or not installed.
func findUpdate(ctx context.Context, root, name string) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, updateTimeout)
	defer cancel()
	var out strings.Builder
	cmd := exec.CommandContext(ctx, "apt-cache", "-o", "Dir="+root, "-o", "Dir::State::status="+filepath.Join(root, dpkgStatus), "policy", "^"+name+"$")
	cmd.Env, cmd.Stdout = []string{"LC_ALL=C", "PATH=/usr/sbin:/usr/bin:/sbin:/bin"}, &out
	err := priority.Start(cmd)
	if err == nil {
		err = cmd.Wait()
	}
	if err != nil {
		return "", fmt.Errorf("run apt-cache policy: %w", err)
	}
	versions := map[string]string{}
	for line := range strings.Lines(out.String()) {
		if key, value, _ := strings.Cut(strings.TrimSpace(line), ": "); value != "(none)" {
			versions[key] = value
		}
	}
	if installed := versions["Installed"]; installed == "" || installed == versions["Candidate"] {
		return "", nil
	}
	return versions["Candidate"], nil
}
