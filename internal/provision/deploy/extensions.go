package deploy

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/holdfast-db/holdfast/internal/infra/remote"
	"github.com/holdfast-db/holdfast/internal/sys/atomicfile"
)

// savedExtensions is the file that makes later runs install the same packages, also on new hosts.
type savedExtensions struct {
	Format     int      `json:"format"`
	Extensions []string `json:"extensions"`
	PGDG       bool     `json:"pgdg,omitempty"` // they may come from that repository
}

const (
	extensionsName   = "extensions.json"
	extensionsFormat = 1
)

// extensionName leaves out what apt would read as a pattern, a version or a removal.
var extensionName = regexp.MustCompile(`^[a-z0-9]+(-[a-z0-9]+)*$`)

// IsExtensionName reports whether name is valid for --extension.
func IsExtensionName(name string) bool {
	return extensionName.MatchString(name) && !strings.HasPrefix(name, "postgresql-")
}

const extensionAdvice = "give NAME of the package postgresql-MAJOR-NAME, such as pgvector, postgis-3 or cron"

func (d *Deployment) extensionsFile() string { return filepath.Join(d.Dir, extensionsName) }

// loadExtensions adds the saved extensions to those of the options.
func (d *Deployment) loadExtensions() error {
	for _, name := range d.Extensions {
		if !IsExtensionName(name) {
			return fmt.Errorf("--extension %q: %s", name, extensionAdvice)
		}
	}
	switch text, err := os.ReadFile(d.extensionsFile()); {
	case errors.Is(err, fs.ErrNotExist):
	case err != nil:
		return err
	case json.Unmarshal(text, &d.saved) != nil || d.saved.Format != extensionsFormat ||
		slices.ContainsFunc(d.saved.Extensions, func(name string) bool { return !extensionName.MatchString(name) }):
		return fmt.Errorf("%s is damaged or from a later holdfast: delete it, and name each extension with --extension", d.extensionsFile())
	}
	d.Extensions = slices.Compact(slices.Sorted(slices.Values(slices.Concat(d.Extensions, d.saved.Extensions))))
	return nil
}

// extensionPackages has a placeholder for the version until a host has PostgreSQL.
func (d *Deployment) extensionPackages() (packages []string) {
	server := "postgresql-MAJOR"
	if major := d.major(); major != 0 {
		server = remote.PostgresPackage(major)
	}
	for _, name := range d.Extensions {
		packages = append(packages, server+"-"+name)
	}
	return packages
}

// inspectExtensions runs after all hosts were inspected, because any of them may decide the version.
func (d *Deployment) inspectExtensions(ctx context.Context, n *node) (err error) {
	if !n.Witness && n.found.Apt {
		n.found.lacks, err = n.ssh.Missing(ctx, d.extensionPackages()...)
	}
	return err
}

// extensionProblem says why a package would not reach the node's Postgres.
func (d *Deployment) extensionProblem(n *node) string {
	advice := "; install the extensions yourself"
	if len(d.saved.Extensions) > 0 {
		advice += ", and remove them from " + d.extensionsFile()
	}
	switch bin := n.bin(); {
	case len(d.Extensions) == 0 || n.Witness:
	case !n.found.Apt:
		return n.found.OS + " has no apt-get" + advice
	case bin != "" && filepath.Clean(bin) != remote.PostgresBinDir(d.major()):
		return fmt.Sprintf("the server in %q would not use extension packages%s", bin, advice)
	}
	return ""
}

func (d *Deployment) extensionSteps(n *node) []step {
	if len(n.found.lacks) == 0 {
		return nil
	}
	return []step{{"install " + strings.Join(n.found.lacks, ", "), func(ctx context.Context) error { return d.installLacking(ctx, n) }}}
}

// installLacking turns to PGDG only for what the host's own sources lack.
func (d *Deployment) installLacking(ctx context.Context, n *node) error {
	pgdg := d.PGDG || d.saved.PGDG
	err := n.ssh.Install(ctx, n.found.lacks...)
	if pgdg && errors.Is(err, remote.ErrNoPackage) {
		if err := d.run(ctx, n, []step{{addPGDG, n.ssh.AddPGDG}}); err != nil {
			return err
		}
		err = n.ssh.Install(ctx, n.found.lacks...)
	}
	switch missing := errors.Is(err, remote.ErrNoPackage); {
	case err == nil || errors.Is(err, remote.ErrUnreachable):
		return err
	case missing && pgdg:
		return fmt.Errorf("%w\nFor --extension, %s", err, extensionAdvice)
	case missing:
		return fmt.Errorf("%w\nFor --extension, %s. If the distribution lacks it, add --pgdg", err, extensionAdvice)
	case pgdg && !n.hasPGDGServer():
		return fmt.Errorf("%w\nPGDG's extensions may need PGDG's build of the server. Add --upgrade --pgdg to move to that build, one host at a time", err)
	}
	return fmt.Errorf("%w\nIf the extension needs a newer minor release of the server, add --upgrade", err)
}

// installExtensions runs once every host has PostgreSQL. It saves only names that could be installed.
func (d *Deployment) installExtensions(ctx context.Context) error {
	if err := d.runSteps(ctx, d.extensionSteps); err != nil {
		return err
	}
	next := savedExtensions{extensionsFormat, d.Extensions, d.PGDG || d.saved.PGDG}
	unchanged := slices.Equal(next.Extensions, d.saved.Extensions) && next.PGDG == d.saved.PGDG
	if unchanged || len(d.Extensions) == 0 {
		return nil
	}
	return next.save(d.Dir)
}

// SaveExtensions makes every deployment of a new cluster directory install these packages.
func SaveExtensions(dir string, names []string) error {
	return savedExtensions{Format: extensionsFormat, Extensions: names}.save(dir)
}

func (s savedExtensions) save(dir string) error {
	text, err := json.MarshalIndent(s, "", "  ")
	if err != nil {
		return err
	}
	return atomicfile.Write(filepath.Join(dir, extensionsName), append(text, '\n'), 0o644)
}
