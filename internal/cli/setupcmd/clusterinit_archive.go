package setupcmd

import (
	"errors"
	"fmt"
	"net/url"
	"reflect"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/holdfast-db/holdfast/internal/archive/archiveapi"
	"github.com/holdfast-db/holdfast/internal/cli/archiveflags"
	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/provision/clustergen"
)

// noArchive is the value of --archive for a cluster without backups.
const noArchive = "none"

var errNoArchive = errors.New("a cluster needs an archive for its backups: give --archive s3://bucket/prefix or file:///path. To run without backups, give --archive none")

// initArchiveFlags are the flags of `cluster init` that concern archives.
type initArchiveFlags struct {
	to, from         archiveflags.Location
	location, verify string
	full, copyTo     string
	recovery         archiveflags.Recovery
}

func (f *initArchiveFlags) register(cmd *cobra.Command) {
	flags := cmd.Flags()
	flags.Func("archive", "store WAL and backups under `URL`/NAME: s3://bucket/prefix or file:///path", setArchiveURL(&f.to.Options.URL))
	f.to.RegisterAccess(cmd, "archive-")
	flags.StringVar(&f.location, "archive-location", "", "`zone` or region of the archive; status warns if members are there too")
	flags.StringVar(&f.full, "archive-full-every", "", "`period` between full backups, with incremental ones in between; off makes all full (default 7d)")
	flags.StringVar(&f.verify, "archive-verify-every", "", "`period` between trial restores, or off (default 7d; off if the archive is encrypted)")
	flags.Func("archive-copy-to", "keep a second copy of the archive under `URL`/NAME", setArchiveURL(&f.copyTo))
	flags.StringArrayVar(&f.to.Options.AgeRecipients, "archive-age-recipient", nil, "encrypt the archive for this age public `key`; repeatable")
	flags.Func("from-archive", "start with the data and the configuration of another cluster's archive at `URL/CLUSTER`", setArchiveURL(&f.from.Options.URL))
	f.from.RegisterAccess(cmd, "from-")
	flags.StringVar(&f.from.Options.AgeIdentityFile, "from-age-identity-file", "", "`file` with the private key, if --from-archive is encrypted")
	f.recovery.RegisterTarget(cmd)
	f.recovery.RegisterAcceptLoss(cmd)
}

// setArchiveURL refuses an empty value, as from an unset shell variable.
func setArchiveURL(into *string) func(string) error {
	return func(text string) error {
		*into = text
		if text == "" {
			return errors.New("use s3://bucket/prefix or file:///path")
		} else if strings.HasPrefix(text, "/") {
			*into = (&url.URL{Scheme: "file", Path: text}).String()
		}
		return nil
	}
}

func (f *initArchiveFlags) apply(s *clustergen.Spec) error {
	if f.to.Options.URL == noArchive {
		f.to.Options.URL = ""
	}
	to, from, target := f.to.Options, f.from.Options, f.recovery.Options.Target
	s.Archive = config.Archive{Options: to.Options, Location: f.location, AgeRecipients: to.AgeRecipients, FullEvery: f.full, VerifyEvery: f.verify}
	s.Archive.CopyTo.URL = f.copyTo
	s.FromArchive = config.FromArchive{Options: from.Options, AgeIdentityFile: from.AgeIdentityFile, ToName: target.Name, BeforeXID: int64(target.BeforeXID)}
	s.FromArchive.AcceptLoss = f.recovery.Accept
	if !target.Time.IsZero() {
		s.FromArchive.ToTime = target.Time.Format(time.RFC3339Nano)
	} else if target.LSN != 0 {
		s.FromArchive.ToLSN = target.LSN.String()
	}
	switch {
	case to.URL == "" && !reflect.ValueOf(s.Archive).IsZero():
		return errors.New("the --archive-* flags need --archive URL")
	case from.URL == "" && !reflect.ValueOf(s.FromArchive).IsZero():
		return errors.New("a restore target, --accept-loss and the --from-* flags need --from-archive URL/CLUSTER")
	}
	if err := to.Validate(); to.URL != "" && err != nil {
		return fmt.Errorf("--archive: %w", err)
	}
	if _, err := (config.Archive{FullEvery: f.full}).Policy(); err != nil {
		return fmt.Errorf("--archive-full-every: %w", err)
	}
	if _, err := s.Archive.Policy(); err != nil {
		return fmt.Errorf("--archive-verify-every: %w", err)
	}
	if err := from.Validate(); from.URL != "" && err != nil {
		return fmt.Errorf("--from-archive: %w", err)
	}
	return nil
}

// archiveAdvice says what the hosts need for the archive.
func archiveAdvice(s clustergen.Spec) string {
	a := s.Archive
	text := fmt.Sprintf("WAL and backups go to %s/%s.", strings.TrimRight(a.URL, "/"), s.Name)
	switch {
	case a.URL == "":
		return "With --archive none, the cluster has no backups. You can add archive.url to each node.yaml later."
	case a.Directory() != "":
		return text + " Mount the same shared directory on every host."
	case a.CredentialsFile != "":
		return text + " Put " + a.CredentialsFile + " on every host, or let `cluster deploy` upload it."
	}
	return text + " Every agent needs AWS credentials: set archive.credentials_file, or use an instance role."
}

// firstNodeAction says how the first data directory is made.
func firstNodeAction(s clustergen.Spec, target archiveapi.Target) string {
	if s.FromArchive.URL == "" {
		return "runs initdb"
	}
	return fmt.Sprintf("restores %s to %s,", s.FromArchive.URL, target)
}
