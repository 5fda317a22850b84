// Package inherit carries an old cluster's configuration over from its archive to a new cluster,
// and lists what differs.
package inherit

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/holdfast-db/holdfast/internal/archive"
	"github.com/holdfast-db/holdfast/internal/archive/archiveapi"
	"github.com/holdfast-db/holdfast/internal/archive/restore"
	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/node/description"
	"github.com/holdfast-db/holdfast/internal/provision/clustergen"
	"github.com/holdfast-db/holdfast/internal/provision/deploy"
)

// descriptionTimeout bounds the wait for a bucket that only the hosts may be able to reach.
const descriptionTimeout = 15 * time.Second

// Result is what `cluster init --from-archive` did with the old cluster's description.
type Result struct {
	Read        bool                     `json:"read"`
	Error       string                   `json:"error,omitempty"`
	StoredAt    time.Time                `json:"stored_at,omitzero"`
	Major       int                      `json:"postgres_major,omitempty"`
	Carried     []string                 `json:"carried"`
	Differences []description.Difference `json:"differences"`

	old    description.Description
	Absent bool `json:"-"` // the archive has no description
}

// Cluster is the new cluster, as the flags of `cluster init` describe it.
type Cluster struct {
	Spec        *clustergen.Spec
	Out, Memory string
	Given       func(flag string) bool
}

// flagOfKey has the flags that keep a key of node.yaml from being inherited.
var flagOfKey = map[string]string{"profile": "profile", "mode": "mode", "k": "k", "cross_zone": "cross-zone", "postgres.hba": "hba", "notify": "notify"}

// Read returns nil without --from-archive. A description that cannot be read is a difference.
func Read(ctx context.Context, from, to archive.Options, target archiveapi.Target) *Result {
	if from.URL == "" {
		return nil
	}
	h := &Result{Carried: []string{}, Differences: []description.Difference{}}
	err := h.read(ctx, from, target)
	if err == nil {
		h.Read, h.Major = true, h.old.Major
		return h
	}
	h.Error = err.Error()
	const later = ". Otherwise the first node applies the cluster-wide settings and rules, and names the rest in the alarm restore-differs"
	d := description.Difference{Key: "description", Text: "it cannot be read here (" + h.Error + "), so node.yaml has only your flags and the defaults",
		Next: "To carry the rest over, run this again with another --out and access to the archive from this machine" + later}
	switch {
	case errors.Is(err, archive.ErrNoDescription):
		h.Absent = true
		d.Text = "the archive has none, so only the data, roles and PostgreSQL settings carry over"
		d.Next = "Give the old cluster's flags again, and set its client rules, extensions, backup schedule and retention"
	case errors.Is(err, archive.ErrEncrypted):
		d.Text = "it is encrypted, so node.yaml has only your flags and the defaults"
		d.Next = "To carry the rest over, run this again with another --out and a --from-age-identity-file that has the key on this machine" + later
	}
	h.Differences = append(h.Differences, d)
	wasEncrypted := errors.Is(err, archive.ErrEncrypted) || from.AgeIdentityFile != ""
	if wasEncrypted && to.URL != "" && len(to.AgeRecipients) == 0 {
		h.Differences = append(h.Differences, description.Difference{Key: "archive.age_recipients", Text: "the old archive is encrypted, and the new one is not",
			Next: "Give --archive-age-recipient"})
	}
	return h
}

func (h *Result) read(ctx context.Context, from archive.Options, target archiveapi.Target) error {
	ctx, cancel := context.WithTimeout(ctx, descriptionTimeout)
	defer cancel()
	a, err := archive.OpenURL(ctx, from)
	if err != nil {
		return err
	}
	if a, err = restore.ChooseArchive(ctx, a, restore.Options{Target: target}); err != nil {
		return err
	}
	data, storedAt, err := a.ReadDescription(ctx)
	if err != nil {
		return err
	}
	h.old, err = description.Parse(data)
	if err == nil {
		h.StoredAt = storedAt.UTC()
	}
	return err
}

// Ports replaces the ports that no flag gave. It runs before the members are parsed.
func (h *Result) Ports(o Cluster, postgres, agent, http *int) {
	old := h.old.Config()
	i := slices.IndexFunc(old.Members, func(m config.Member) bool { return !m.Witness })
	if i < 0 {
		return
	}
	for _, p := range []struct {
		flag, address string
		port          *int
	}{{"port", old.Members[i].Postgres, postgres}, {"agent-port", old.Members[i].Address, agent}, {"http-port", old.HTTP.Listen, http}} {
		_, text, _ := net.SplitHostPort(p.address)
		if port, err := strconv.Atoi(text); err == nil && !o.Given(p.flag) && port != *p.port {
			*p.port = port
			h.Carried = append(h.Carried, "--"+p.flag+" "+text)
		}
	}
}

// Apply completes o.Spec, and notes what that changed and what still differs.
func (h *Result) Apply(o Cluster) error {
	plain, err := o.Spec.Config()
	if err != nil {
		return fmt.Errorf("invalid configuration: %w", err)
	}
	added := o.Spec.Inherit(h.old, func(key string) bool { return o.Given(flagOfKey[key]) })
	c, err := o.Spec.Config()
	if err != nil {
		return fmt.Errorf("invalid configuration: %w", err)
	}
	now := description.Of(c)
	h.Carried = slices.Concat(h.Carried, description.Changes(description.Of(plain), now), h.carriedLater())
	_, moved := description.Relocate(description.KeyHBA, h.old.HBA, h.old.Hosts(), now.Hosts())
	h.Differences = append(h.Differences, slices.Concat(description.Compare(h.old, now), added, moved, h.clusterWideDifferences(o), h.hostDifferences(o), neededFiles(plain, c, o.Out))...)
	return nil
}

// carriedLater lists what is not in node.yaml.
func (h *Result) carriedLater() (all []string) {
	names := slices.DeleteFunc(slices.Sorted(maps.Keys(h.old.Settings)), description.IsArchiver)
	if len(names) > 0 {
		all = append(all, "cluster-wide settings, if they fit the first node: "+strings.Join(names, ", "))
	}
	if len(h.old.HBA) > 0 {
		all = append(all, "cluster-wide client rules: "+strings.Join(h.old.HBA, "; "))
	}
	if packages := h.Packages(); len(packages) > 0 {
		all = append(all, "extension packages, which `cluster deploy` installs from extensions.json: "+strings.Join(packages, ", "))
	}
	if locales := h.Locales(); len(locales) > 0 {
		all = append(all, "locales, which `cluster deploy` generates: "+strings.Join(locales, ", "))
	}
	return all
}

// Locales returns the C library's locales that the new hosts need.
func (h *Result) Locales() []string {
	return slices.DeleteFunc(slices.Clone(h.old.Extensions.Locales), func(name string) bool { return !deploy.IsLocaleName(name) })
}

// Packages returns the extension packages that the new hosts need.
func (h *Result) Packages() []string {
	return slices.DeleteFunc(slices.Clone(h.old.Extensions.Packages), func(name string) bool { return !deploy.IsExtensionName(name) })
}

func (h *Result) clusterWideDifferences(o Cluster) (all []description.Difference) {
	sized, _ := clustergen.MemorySettings(o.Memory) // none without --memory
	for _, name := range slices.Sorted(maps.Keys(h.old.Settings)) {
		if description.IsArchiver(name) {
			all = append(all, description.ArchiverDifference(description.KeySettings, name))
		} else if sized[name] != "" {
			all = append(all, description.Difference{Key: description.KeySettings + "." + name, Text: "the cluster-wide " + h.old.Settings[name] + " overrides --memory",
				Next: "To use " + sized[name] + ", run `holdfast config unset " + name + "`"})
		}
	}
	return all
}

// hostDifferences names what depends on how the new hosts are set up, and is therefore not inherited.
func (h *Result) hostDifferences(o Cluster) (all []description.Difference) {
	old := h.old.Config()
	usual := clustergen.Layout{User: "postgres"}.WithDefaultPaths(old.Cluster)
	for _, p := range []struct{ key, flag, was, usual string }{
		{"identity", "etc", old.Identity, usual.Etc}, {"state", "state", old.State, usual.State}, {"run", "run", old.Run, usual.Run},
		{"postgres.data", "data", old.Postgres.Data, usual.Data}, {"postgres.bin", "bin", old.Postgres.Bin, ""}, {"postgres.user", "user", old.Postgres.User, usual.User},
	} {
		if p.was != p.usual && !o.Given(p.flag) {
			all = append(all, description.Difference{Key: p.key, Text: "it was " + p.was + ", and is the default", Next: "If the new hosts need it, give --" + p.flag})
		}
	}
	if host, _, _ := net.SplitHostPort(old.HTTP.Listen); host != "127.0.0.1" {
		all = append(all, description.Difference{Key: "http.listen", Text: "it was " + old.HTTP.Listen + ", and is on 127.0.0.1", Next: "Set it in each node.yaml"})
	}
	if names := h.old.Extensions.Unpackaged; len(names) > 0 {
		all = append(all, description.Difference{Key: "extensions", Text: "the databases use " + strings.Join(names, ", ") + ", which came from no Debian package",
			Next: "Install their files on every host before the first node starts"})
	}
	return all
}

// neededFiles names the files that c has inherited. plain is c without the inheritance.
func neededFiles(plain, c *config.Node, out string) []description.Difference {
	named := []string{"", plain.FromArchive.AgeIdentityFile, config.DefaultVerifyDir}
	for _, file := range clustergen.Files(plain) {
		named = append(named, *file)
	}
	var needed []string
	for _, file := range append(clustergen.Files(c), &c.Archive.VerifyDir) {
		if !slices.Contains(named, *file) && !slices.Contains(needed, *file) {
			needed = append(needed, *file)
		}
	}
	if len(needed) == 0 {
		return nil
	}
	return []description.Difference{{Key: "files", Text: "node.yaml names " + strings.Join(needed, ", ") + ", which the archive does not hold",
		Next: "Put them on every host, or remove their keys. `cluster deploy` uploads those of " + c.Identity + " from " + out}}
}

// Text returns the end of the command's output.
func (h *Result) Text() string {
	var b strings.Builder
	if h.Read {
		fmt.Fprintf(&b, "\nThe archive describes cluster %s as of %s. It needs PostgreSQL %d (`cluster deploy --postgres %[3]d`).\n",
			h.old.Cluster, h.StoredAt.Format("2006-01-02 15:04 UTC"), h.Major)
	}
	if len(h.Carried) > 0 {
		fmt.Fprintf(&b, "\nCarried over:\n\n  %s\n", strings.Join(h.Carried, "\n  "))
	}
	if len(h.Differences) > 0 {
		b.WriteString("\nDifferent from the old cluster:\n\n")
	}
	for _, d := range h.Differences {
		fmt.Fprintf(&b, "  %s: %s.\n    %s.\n", d.Key, d.Text, d.Next)
	}
	return b.String()
}
