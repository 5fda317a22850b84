package aptguard

import (
	"context"
	"fmt"
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// aptRoot is a directory in which the real apt finds these versions of postgresql-17.
func aptRoot(t *testing.T, installed, available string) string {
	if _, err := exec.LookPath("apt-cache"); err != nil {
		t.Skip("needs apt")
	}
	const entry = "Package: postgresql-17\nVersion: %s\nArchitecture: all\n%s\n"
	root, status := t.TempDir(), ""
	if installed != "" {
		status = fmt.Sprintf(entry, installed, "Status: install ok installed")
	}
	for path, text := range map[string]string{
		dpkgStatus:                                 status,
		aptLists + "/_repo_._Packages":             fmt.Sprintf(entry, available, "Filename: server.deb\nSize: 1"),
		"etc/apt/sources.list":                     "deb [trusted=yes] file:/repo ./\n",
		"etc/apt/apt.conf.d/50unattended-upgrades": `Unattended-Upgrade::Package-Blacklist { "linux-"; };`,
	} {
		path = filepath.Join(root, path)
		if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(path, []byte(text), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	return root
}

func TestWatchFindsAMinorRelease(t *testing.T) {
	for _, c := range []struct{ installed, available, want string }{
		{"17.5-1", "17.10-0+deb13u1", "17.10-0+deb13u1"},
		{"17.10-1", "17.10-1", ""},
		{"17.10-1", "17.5-1", ""},
		{"", "17.10-1", ""},
	} {
		root := aptRoot(t, c.installed, c.available)
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		var u Updates
		go u.Watch(ctx, root, "/usr/lib/postgresql/17/bin", slog.New(slog.DiscardHandler))
		err := wait.Until(ctx, 10*time.Millisecond, func() bool { return u.waiting.Load() != nil })
		cancel()
		if err != nil || u.Waiting() != c.want {
			t.Errorf("%+v: got %q, %v", c, u.Waiting(), err)
		}
	}
}

func TestUnattendedUpgradesLeaveTheServerOut(t *testing.T) {
	root := aptRoot(t, "", "17.10-1")
	if err := Protect(root); err != nil {
		t.Fatal(err)
	}
	conf := filepath.Join(root, "apt.conf")
	if err := os.WriteFile(conf, fmt.Appendf(nil, "Dir %q;", root), 0o644); err != nil {
		t.Fatal(err)
	}
	cmd := exec.CommandContext(t.Context(), "apt-config", "dump", "--no-empty", "--format", "%v%n", "Unattended-Upgrade::Package-Blacklist")
	cmd.Env = []string{"APT_CONFIG=" + conf, "PATH=/usr/bin:/bin"}
	out, err := cmd.Output()
	if err != nil {
		t.Fatal(err)
	}
	held := regexp.MustCompile("^(" + strings.Join(strings.Fields(string(out)), "|") + ")")
	for name, want := range map[string]bool{"postgresql-17": true, "linux-image": true, "postgresql-17-pgvector": false, "postgresql-common": false, "libpq5": false} {
		if held.MatchString(name) != want {
			t.Errorf("%s: want held to be %t with %s", name, want, held)
		}
	}
}
