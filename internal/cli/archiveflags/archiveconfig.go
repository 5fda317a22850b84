package archiveflags

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"strings"

	"github.com/holdfast-db/holdfast/internal/archive"
	"github.com/holdfast-db/holdfast/internal/archive/archiveapi"
	"github.com/holdfast-db/holdfast/internal/archive/restore"
	"github.com/holdfast-db/holdfast/internal/cli/command"
	"github.com/holdfast-db/holdfast/internal/cli/localnode"
	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/node/backup"
	"github.com/holdfast-db/holdfast/internal/postgres"
)

// configured returns the node.yaml that stands in for --from.
func (f *Location) configured() (*config.Node, error) {
	const hint = "name the archive with --from URL/CLUSTER, as in --from s3://bucket/prefix/shop"
	file := f.ConfigFile()
	if file == "" {
		return nil, errors.New(hint + ", or give a member's node.yaml with --config")
	}
	c, err := localnode.LoadConfig(f.Env, file)
	if err == nil && c.Archive.URL == "" {
		err = fmt.Errorf("%s has no archive.url: %s", file, hint)
	}
	return c, err
}

// resolved returns the flags, completed from node.yaml if --from is absent or names its archive.
func (f *Location) resolved() (archive.Options, error) {
	o := f.Options
	if f.Env.Getenv == nil { // a destination
		return o, nil
	}
	c, err := f.configured()
	if err != nil {
		if o.URL != "" && f.config == "" {
			err = nil
		}
		return o, err
	}
	a := c.Archive
	base := strings.TrimRight(a.URL, "/") + "/"
	url := cmp.Or(strings.TrimRight(o.URL, "/"), base+localnode.ArchiveName(c))
	if name, ok := strings.CutPrefix(url, base); o.URL != "" && (!ok || !isArchiveOf(c, name) || cmp.Or(o.Endpoint, a.Endpoint) != a.Endpoint) {
		return o, nil
	}
	o.URL, o.Endpoint, o.Region, o.PathStyle = url, cmp.Or(o.Endpoint, a.Endpoint), cmp.Or(o.Region, a.Region), cmp.Or(o.PathStyle, a.PathStyle)
	o.CAFile, o.CredentialsFile, o.Profile = cmp.Or(o.CAFile, a.CAFile), cmp.Or(o.CredentialsFile, a.CredentialsFile), cmp.Or(o.Profile, a.Profile)
	o.AgeIdentityFile = cmp.Or(o.AgeIdentityFile, a.AgeIdentityFile)
	return o, nil
}

// isArchiveOf reports whether name is the cluster's archive, before or after a major upgrade.
func isArchiveOf(c *config.Node, name string) bool {
	for major := postgres.MinMajor; major <= postgres.MaxMajor; major++ {
		if name == cluster.UpgradedArchive(c.Cluster, major) {
			return true
		}
	}
	return name == c.Cluster
}

// OpenCurrent is Open for a restore. On a member it first brings the archive up to date.
func (f *Location) OpenCurrent(ctx context.Context, wanted restore.Options) (*archive.Archive, error) {
	a, err := f.OpenNamed(ctx)
	if err != nil {
		return nil, err
	}
	if f.Divergence(a) != nil {
		fmt.Fprintln(f.Env.Stderr, "Warning: this archive has another history than this host's cluster, and none of its recent commits. See `holdfast status`.")
	} else if f.Options.AsOf.IsZero() {
		f.Tell(ctx, a, backup.OpFlush)
	}
	return f.Follow(ctx, a, wanted)
}

// Tell sends a request to the archive's cluster, if this host is a member. The cluster may be
// down, so a failure is no error.
func (f *Location) Tell(ctx context.Context, a *archive.Archive, op api.BackupOp) {
	if c, err := f.configured(); err == nil && isArchiveOf(c, a.Cluster) {
		if err := localnode.TellPrimary(ctx, c, op); err != nil && op == backup.OpFlush {
			fmt.Fprintln(f.Env.Stderr, "Warning: the primary did not confirm that the archive is up to date. Check the last commit time below, and `holdfast status`.")
		}
	}
}

// Divergence returns why this host's cluster keeps out of the archive, or nil.
func (f *Location) Divergence(a *archive.Archive) *archiveapi.Divergence {
	if c, err := f.configured(); err == nil {
		return backup.ReadFindings(c.State, strings.TrimRight(a.URL(), "/")).Diverged
	}
	return nil
}

// CheckOwnArchive refuses an archive that only node.yaml names, if this host reaches no primary and
// yet one writes there. This host may be a copy.
func (f *Location) CheckOwnArchive(ctx context.Context, a *archive.Archive, catalog *archive.Catalog) error {
	c, err := f.configured()
	if err != nil || f.Options.URL != "" || catalog.WAL.End == 0 || localnode.TellPrimary(ctx, c, backup.OpRefresh) == nil {
		return nil //nolint:nilerr // without a node.yaml, a person has named the archive
	}
	life, err := a.AskWriter(ctx, catalog.WAL.Identity, archiveapi.Tip{Timeline: catalog.Timeline(), End: catalog.WAL.End}, archive.WriterCheck)
	if err == nil && life != archive.Silent {
		return command.WithCode(command.ExitRefused, fmt.Errorf("a primary that this host cannot reach writes to %s, so this host may be a copy: prune from a member of that cluster, or name the archive with --from", a.URL()))
	}
	return WithExitCode(err)
}

// Retention returns that of node.yaml, unless --from is given.
func (f *Location) Retention() archive.Retention {
	c, err := f.configured()
	if err != nil || f.Options.URL != "" {
		return archive.Retention{}
	}
	p, _ := c.Archive.Policy()
	return archive.Retention{Backups: p.Keep, Window: p.KeepFor}
}

// BinDir returns the programs that this member is configured to run, unless --from is given.
func (f *Location) BinDir(ctx context.Context) string {
	if c, err := f.configured(); err == nil && f.Options.URL == "" && (c.Postgres.Bin != "" || localnode.ArchiveName(c) != c.Cluster) {
		bin, _ := localnode.BinDir(ctx, c)
		return cmp.Or(bin, c.Postgres.Bin)
	}
	return ""
}

// MemberSocket returns the socket of this host's Postgres, or "" unless it is a member of the archive's cluster.
func (f *Location) MemberSocket(a *archive.Archive) string {
	c, err := f.configured()
	if err != nil || localnode.ArchiveName(c) != a.Cluster {
		return ""
	}
	dir, port, err := localnode.PostgresSocket(c)
	if err != nil {
		return ""
	}
	return filepath.Join(dir, ".s.PGSQL."+port)
}

// ConfigFile returns the node.yaml that the user has named or this host has, or "".
func (f *Location) ConfigFile() string { return localnode.ConfigFile(f.Env, f.config) }
