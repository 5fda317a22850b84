// Package aptguard keeps ordinary package work on Debian and Ubuntu from harming a member,
// and runs apt for the agent.
// postgresql-common protects only the clusters that are registered with it, and the agent's is not.
package aptguard

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"github.com/holdfast-db/holdfast/internal/sys/atomicfile"
	"github.com/holdfast-db/holdfast/internal/sys/fileops"
)

const debianServers = "/usr/lib/postgresql/"

// Every major version is protected, so that the files need no change in a major upgrade or its rollback.
var files = []struct{ needs, path, text string }{
	{"etc/apt/apt.conf.d", "etc/apt/apt.conf.d/02autoremove-holdfast", `// Written by holdfast. Without it, "apt autoremove" would uninstall the running PostgreSQL
// and its extensions once the package "postgresql" has moved on to a later version.
// To turn this off, empty the file.
APT::NeverAutoRemove { "^postgresql.*-[0-9]+"; };
`},
	{"etc/apt/apt.conf.d", "etc/apt/apt.conf.d/52unattended-upgrades-holdfast", `// Written by holdfast. Without it, unattended upgrades would replace PostgreSQL under the running
// server. holdfast installs minor releases itself, and "holdfast status" says when one waits.
// To turn this off, empty the file.
Unattended-Upgrade::Package-Blacklist { "postgresql-[0-9]+$"; };
`},
	{"etc/postgresql-common", "etc/postgresql-common/createcluster.d/holdfast.conf", `# Written by holdfast. A newly installed PostgreSQL version would otherwise start a cluster
# of its own, which can take the member's port. To turn this off, empty the file.
create_main_cluster = false
`},
}

// Applies reports whether an agent is this host's service, and runs a server from a Debian package.
// identity is its configuration directory.
func Applies(identity, binDir string) bool {
	return strings.HasPrefix(identity, "/etc/holdfast/") && strings.HasPrefix(binDir, debianServers)
}

// Protect writes the files that are missing under root. It leaves the others as they are.
func Protect(root string) error {
	for _, f := range files {
		path := filepath.Join(root, f.path)
		if !fileops.MayExist(filepath.Join(root, f.needs)) || fileops.MayExist(path) {
			continue
		}
		if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
			return fmt.Errorf("create the directory of %s: %w", path, err)
		}
		if err := atomicfile.Write(path, []byte(f.text), 0o644); err != nil {
			return fmt.Errorf("write %s: %w", path, err)
		}
	}
	return nil
}
