// Package archiveflags has the flags that locate an archive and choose a restore target.
package archiveflags

import (
	"context"
	"errors"
	"fmt"
	"net/url"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/spf13/cobra"

	"github.com/holdfast-db/holdfast/internal/archive"
	"github.com/holdfast-db/holdfast/internal/archive/archiveapi"
	"github.com/holdfast-db/holdfast/internal/archive/branch"
	"github.com/holdfast-db/holdfast/internal/archive/restore"
	"github.com/holdfast-db/holdfast/internal/cli/command"
	"github.com/holdfast-db/holdfast/internal/infra/bucket"
	"github.com/holdfast-db/holdfast/internal/postgres/xlog"
	"github.com/holdfast-db/holdfast/internal/text/units"
)

// Location holds the flags that name an archive and give access to its bucket.
type Location struct {
	Options   archive.Options
	pathStyle bool
	config    string
	Old       bool // do not follow major upgrades
	Env       command.Env
}

func (f *Location) Register(cmd *cobra.Command, env command.Env) {
	f.Env = env
	cmd.Flags().StringVar(&f.config, "config", "", "node.yaml `file` whose archive to use without --from (default: $HOLDFAST_CONFIG, then this host's)")
	cmd.Flags().StringVar(&f.Options.URL, "from", "", "the archive, as `URL/CLUSTER`: s3://bucket/prefix/shop or file:///backups/shop")
	f.RegisterAccess(cmd, "")
	cmd.Flags().StringVar(&f.Options.AgeIdentityFile, "age-identity-file", "", "`file` with the private key of an encrypted archive")
	cmd.Flags().BoolVar(&f.Old, "old-archive", false, "use the named archive even if a major upgrade has ended it")
}

// RegisterAsOf adds --as-of, for a command that only reads the archive.
func (f *Location) RegisterAsOf(cmd *cobra.Command) {
	cmd.Flags().Func("as-of", "read a versioned bucket as it was at this `time`, such as before a deletion", func(text string) (err error) {
		f.Options.AsOf, err = restore.ParseTime(text, time.Now())
		return err
	})
}

// RegisterAccess adds the flags of bucket.Options other than the URL.
func (f *Location) RegisterAccess(cmd *cobra.Command, prefix string) {
	flags, o := cmd.Flags(), &f.Options
	flags.StringVar(&o.Endpoint, prefix+"endpoint", "", "`URL` of the S3 server (default: $AWS_ENDPOINT_URL, then AWS)")
	flags.StringVar(&o.Region, prefix+"region", "", "S3 `region` (default: $AWS_REGION, then us-east-1)")
	flags.BoolFunc(prefix+"path-style", "put the bucket's name in the request path (default: true with an endpoint)", func(value string) (err error) {
		o.PathStyle = &f.pathStyle
		f.pathStyle, err = strconv.ParseBool(value)
		return err
	})
	flags.StringVar(&o.CAFile, prefix+"ca-file", "", "PEM `file` with the CA of the S3 server")
	flags.StringVar(&o.CredentialsFile, prefix+"credentials-file", "", "AWS credentials `file` (default: the environment, ~/.aws, then the instance role)")
	flags.StringVar(&o.Profile, prefix+"aws-profile", "", "`name` of the profile in the AWS credentials file")
}

// Open returns the archive that has what wanted names, and otherwise the one with the latest commits.
// It waits for the bucket as wanted.Wait says.
func (f *Location) Open(ctx context.Context, wanted restore.Options) (*archive.Archive, error) {
	named, err := f.OpenNamed(ctx)
	if err != nil {
		return nil, err
	}
	return f.Follow(ctx, named, wanted)
}

// Follow applies restore.ChooseArchive, unless --old-archive is given.
func (f *Location) Follow(ctx context.Context, named *archive.Archive, wanted restore.Options) (*archive.Archive, error) {
	if f.Old {
		return named, nil
	}
	var done func()
	wanted.Progress, done = Progress(f.Env)
	a, err := restore.ChooseArchive(wanted.Progress.WaitOutOutages(ctx, wanted.Wait), named, wanted)
	done()
	if err == nil && a != named {
		fmt.Fprintf(f.Env.Stderr, "Using %s, which continues %s after a major upgrade.\n", a.URL(), named.URL())
	}
	return a, WithExitCode(err)
}

// NoWait is a restore.Options.Wait for the commands that fail at once while the bucket is down.
const NoWait = -1

func (f *Location) OpenNamed(ctx context.Context) (*archive.Archive, error) {
	o, err := f.resolved()
	if err != nil {
		return nil, err
	}
	if strings.HasPrefix(o.URL, "/") || strings.HasPrefix(o.URL, ".") {
		dir, err := filepath.Abs(o.URL)
		if err != nil {
			return nil, err
		}
		o.URL = (&url.URL{Scheme: "file", Path: dir}).String()
	}
	return archive.OpenURL(ctx, o)
}

// Present returns the same location without --as-of.
func (f Location) Present() Location {
	f.Options.AsOf = time.Time{}
	return f
}

// Load opens the archive and lists it along a timeline; 0 is the latest.
func (f *Location) Load(ctx context.Context, timeline xlog.Timeline) (*archive.Archive, *archive.Catalog, error) {
	a, err := f.Open(ctx, restore.Options{Timeline: timeline, Wait: NoWait})
	if err != nil {
		return nil, nil, err
	}
	c, err := a.Load(ctx, timeline)
	return a, c, WithExitCode(err)
}

// WithExitCode gives an error of the archive packages its exit code.
func WithExitCode(err error) error {
	is := func(targets ...error) bool {
		return slices.ContainsFunc(targets, func(target error) bool { return errors.Is(err, target) })
	}
	switch {
	case archive.IsDamage(err), is(restore.ErrRecovery):
		return command.WithCode(command.ExitBroken, err)
	case is(archive.ErrOtherCluster, archive.ErrLostCommits, restore.ErrNotEmpty, restore.ErrNoSpace, branch.ErrExists, branch.ErrBusy):
		return command.WithCode(command.ExitRefused, err)
	case is(bucket.ErrDenied, bucket.ErrNoBucket, archive.ErrNoArchive, archive.ErrNoBackup, archive.ErrEncrypted,
		restore.ErrUnreachable, restore.ErrInvalid, branch.ErrNotFound, branch.ErrScrub):
		return command.WithCode(command.ExitUsage, err)
	}
	return command.InfraError(err)
}

// Progress shows a changing line on a terminal. Elsewhere it prints a
// line after two seconds, and then every ten.
func Progress(env command.Env) (report archive.ProgressFunc, done func()) {
	line := command.NewProgress(env.Stderr)
	var mu sync.Mutex
	next := time.Now().Add(2 * time.Second)
	report = func(p archiveapi.Progress) {
		text := p.Phase
		if p.Total > 0 {
			text += fmt.Sprintf(": %s of %s %s", units.Bytes(p.Done), units.Bytes(p.Total), PercentDone(p))
		} else if p.Done > 0 {
			text += ": " + units.Bytes(p.Done)
		}
		line.Live(text)
		mu.Lock()
		defer mu.Unlock()
		if !line.Terminal && time.Now().After(next) {
			next = time.Now().Add(10 * time.Second)
			line.Step(text)
		}
	}
	return report.Timed(time.Now), line.Done
}

// PercentDone describes progress with a total, such as "(40%, 3m20s left)".
func PercentDone(p archiveapi.Progress) string {
	if p.SecondsLeft == 0 {
		return fmt.Sprintf("(%d%%)", 100*p.Done/p.Total)
	}
	return fmt.Sprintf("(%d%%, %s left)", 100*p.Done/p.Total, time.Duration(p.SecondsLeft)*time.Second)
}
