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
	"strconv"
	"strings"

	"github.com/holdfast-db/holdfast/internal/infra/remote"
	"github.com/holdfast-db/holdfast/internal/sys/atomicfile"
)

// savedExtensions is the file that makes later runs install the same packages and locales, also on new hosts.
type savedExtensions struct {
	Format     int      `json:"format"`
	Extensions []string `json:"extensions"`
	PGDG       bool     `json:"pgdg,omitempty"`    // they may come from that repository
	Locales    []string `json:"locales,omitempty"` // of the C library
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
	d.givenExtensions, d.neededLocales = d.Extensions, d.saved.Locales
	d.Extensions = sortedSet(d.Extensions, d.saved.Extensions)
	return nil
}

func sortedSet(lists ...[]string) []string {
	return slices.Compact(slices.Sorted(slices.Values(slices.Concat(lists...))))
}

// packagesScript prints NAME of the packages postgresql-$1-NAME that hold the other arguments' control files.
const packagesScript = `major=$1; shift
for name; do
	dpkg-query -S "$(readlink -f "/usr/share/postgresql/$major/extension/$name.control")" 2>/dev/null || true
done | sed -n "s/^postgresql-$major-\([^:]*\):.*/\1/p" | sed 's/-scripts$//'`

// learnNeeds adds the locales and extension packages that the databases use, however they were installed.
// It asks a running member once, and only for the sake of a new host.
func (d *Deployment) learnNeeds(ctx context.Context) {
	isNew := func(n *node) bool { return !n.Witness && !n.found.started() }
	if d.askedForNeeds || !slices.ContainsFunc(d.nodes, isNew) {
		return
	}
	d.askedForNeeds = true
	member := d.runningMember()
	if member == nil {
		member = d.memberOutsideOnly(ctx)
	}
	if member == nil {
		return
	}
	needs, err := member.apps().Needs(ctx)
	d.neededLocales = sortedSet(d.neededLocales, needs.Locales)
	packages, failed := member.ssh.Script(ctx, packagesScript, append([]string{strconv.Itoa(member.major())}, needs.Extensions...)...)
	if bin := member.bin(); bin == "" || filepath.Clean(bin) == remote.PostgresBinDir(member.major()) { // another server does not use packages
		d.Extensions = sortedSet(d.Extensions, slices.DeleteFunc(strings.Fields(packages), func(name string) bool { return !IsExtensionName(name) }))
	}
	if err := errors.Join(err, failed); err != nil {
		d.warn("%s cannot list all locales and extensions that the databases need (%v); check `holdfast status` for alarms on the new hosts", member.Name, err)
	}
}

// memberOutsideOnly returns a running member that --only has left out, or nil.
func (d *Deployment) memberOutsideOnly(ctx context.Context) *node {
	if len(d.Only) == 0 {
		return nil
	}
	o := d.Options
	o.Only = nil
	all, err := Load(o)
	if err != nil {
		return nil
	}
	for _, n := range all.nodes {
		if n.Witness || slices.Contains(d.Only, n.Name) {
			continue
		}
		err := n.inspect(ctx)
		if err == nil && n.runsPostgres() {
			return n
		}
	}
	return nil
}

// controlFilesScript prints the extensions of a package. PostGIS keeps them in a second one, with the version in their names.
const controlFilesScript = `dpkg-query -L "$1" "$1-scripts" 2>/dev/null | sed -n 's|.*/extension/\([^/]*\)\.control$|\1|p' | grep -v -e -- | sed 's/-[0-9]*$//' | sort -u`

// createExtensions creates the extensions of this run's --extension, or for a new database those of all packages.
// Of a package that has one with its own name, such as postgis, it creates only that.
func (d *Deployment) createExtensions(ctx context.Context, primary *node, database string, isNew bool) error {
	packages := d.givenExtensions
	if isNew {
		packages = d.Extensions
	}
	if len(packages) > 0 && len(d.Only) > 0 { // a member without the files could not take over
		d.warn("the extensions were not created, because the nodes outside --only may lack them")
		return nil
	}
	var all []string
	for _, name := range packages {
		out, err := primary.ssh.Script(ctx, controlFilesScript, remote.PostgresPackage(primary.major())+"-"+name)
		if err != nil {
			return fmt.Errorf("list the extensions of %s: %w", name, err)
		}
		names := strings.Fields(out)
		if main, _, _ := strings.Cut(name, "-"); slices.Contains(names, main) {
			names = []string{main}
		}
		all = append(all, names...)
	}
	if err := primary.apps().AddExtensions(ctx, database, all); err != nil {
		d.warn("%v; once that is fixed, run the command again with --extension", err)
	}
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
		if n.found.lacks, err = n.ssh.Missing(ctx, d.extensionPackages()...); err != nil {
			return err
		}
	}
	return d.inspectLocales(ctx, n)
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
		return d.localeSteps(n)
	}
	return append(d.localeSteps(n), step{"install " + strings.Join(n.found.lacks, ", "), func(ctx context.Context) error { return d.installLacking(ctx, n) }})
}

// installLacking turns to PGDG only for what the host's own sources lack.
func (d *Deployment) installLacking(ctx context.Context, n *node) error {
	pgdg := d.saved.PGDG || d.serverFromPGDG()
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
	next := savedExtensions{extensionsFormat, d.Extensions, d.PGDG || d.saved.PGDG, d.neededLocales}
	unchanged := slices.Equal(next.Extensions, d.saved.Extensions) && next.PGDG == d.saved.PGDG && slices.Equal(next.Locales, d.saved.Locales)
	if unchanged || len(d.Extensions)+len(next.Locales) == 0 {
		return nil
	}
	return next.save(d.Dir)
}

// SaveExtensions makes every deployment of a new cluster directory install these packages and locales.
func SaveExtensions(dir string, names, locales []string) error {
	return savedExtensions{Format: extensionsFormat, Extensions: names, Locales: locales}.save(dir)
}

func (s savedExtensions) save(dir string) error {
	text, err := json.MarshalIndent(s, "", "  ")
	if err != nil {
		return err
	}
	return atomicfile.Write(filepath.Join(dir, extensionsName), append(text, '\n'), 0o644)
}
