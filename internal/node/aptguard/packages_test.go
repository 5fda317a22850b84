package aptguard

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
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

func TestServerFindsAMinorRelease(t *testing.T) {
	for _, c := range []struct{ installed, available, want string }{
		{"17.5-1", "17.10-0+deb13u1", "17.10-0+deb13u1"},
		{"17.10-1", "17.10-1", "17.10-1"},
		{"17.10-1", "17.5-1", "17.10-1"},
		{"", "17.10-1", ""},
	} {
		got, err := NewPackages(aptRoot(t, c.installed, c.available), "/usr/lib/postgresql/17/bin").Server(t.Context())
		if err != nil || got.Installed != c.installed || got.Offered != c.want || got.Incomplete || got.Held {
			t.Errorf("%+v: got %+v, %v", c, got, err)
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

func TestServerFollowsDpkg(t *testing.T) {
	root := aptRoot(t, "17.5-1", "17.10-1")
	for status, want := range map[string]Server{
		"hold ok installed":                {Held: true},
		"install ok half-configured":       {Incomplete: true},
		"install ok unpacked":              {Incomplete: true},
		"install reinstreq half-installed": {Incomplete: true},
	} {
		text := "Package: postgresql-17\nVersion: 17.5-1\nArchitecture: all\nStatus: " + status + "\n"
		if err := os.WriteFile(filepath.Join(root, dpkgStatus), []byte(text), 0o644); err != nil {
			t.Fatal(err)
		}
		got, err := NewPackages(root, "/usr/lib/postgresql/17/bin").Server(t.Context())
		if err != nil || got.Held != want.Held || got.Incomplete != want.Incomplete || got.Offered != "17.10-1" {
			t.Errorf("%s: got %+v, %v", status, got, err)
		}
	}
}
