package backup

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/holdfast-db/holdfast/internal/archive"
	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/sys/atomicfile"
	"github.com/holdfast-db/holdfast/internal/sys/fileops"
)

// settings is one version of the configuration.
type settings struct {
	config.Archive
	policy config.ArchivePolicy
	files  [][sha256.Size]byte // so that a reload notices new credentials

	recipients string // a digest of AgeRecipients
}

func newSettings(c config.Archive) *settings {
	s := &settings{Archive: c}
	s.recipients = fmt.Sprintf("%.4x", sha256.Sum256(fmt.Append(nil, slices.Sorted(slices.Values(c.AgeRecipients)))))
	s.policy, _ = c.Policy()
	for _, path := range []string{c.CredentialsFile, c.CAFile} {
		data, _ := fileops.ReadLimited(path, fileops.SmallFileLimit) // opening the archive reports the error
		s.files = append(s.files, sha256.Sum256(data))
	}
	return s
}

// archiveOptions converts the archive section of node.yaml.
func archiveOptions(c config.Archive) archive.Options {
	return archive.Options{Options: c.Options, AgeRecipients: c.AgeRecipients, AgeIdentityFile: c.AgeIdentityFile}
}

func clusterURL(url, name string) string {
	if url == "" {
		return ""
	}
	return strings.TrimRight(url, "/") + "/" + name
}

// open opens an archive for writing. It creates a directory archive only on first use:
// later, a missing directory means an unmounted volume.
func (s *Service) open(ctx context.Context, o archive.Options) (*archive.Archive, error) {
	dir := o.Directory()
	marker := filepath.Join(s.StateDir, fmt.Sprintf("archive-%.8x", sha256.Sum256([]byte(dir))))
	if _, err := os.Stat(marker); err != nil && dir != "" {
		if err := os.MkdirAll(dir, 0o755); err != nil {
			return nil, fmt.Errorf("create the archive directory: %w", err)
		}
		if err := atomicfile.Write(marker, []byte(dir+"\n"), 0o600); err != nil {
			return nil, err
		}
	}
	return archive.Open(ctx, o, s.Cluster)
}

func sameFileSystem(a, b string) bool {
	var x, y syscall.Stat_t
	return syscall.Stat(a, &x) == nil && syscall.Stat(b, &y) == nil && x.Dev == y.Dev
}

// Check reads the archives that c names, and changes nothing. system is the data directory's
// identifier, or 0 if there is none yet.
func Check(ctx context.Context, c *config.Node, owner string, system uint64) error {
	ctx, cancel := context.WithTimeout(ctx, 20*time.Second)
	defer cancel()
	check := func(o archive.Options) error {
		if o.URL == "" {
			return nil
		}
		a, err := archive.Open(ctx, o, c.Cluster)
		if _, missing := os.Stat(o.Directory()); err != nil || o.Directory() != "" && errors.Is(missing, os.ErrNotExist) {
			return err
		}
		id, err := a.ReadIdentity(ctx)
		switch {
		case errors.Is(err, archive.ErrNoArchive):
			return nil
		case err == nil && (id.Owner != "" && id.Owner != owner || system != 0 && id.SystemID != system):
			return fmt.Errorf("%s: %w: use another URL or cluster name. If that is the cluster that you are recovering, restore this archive with --from-archive, because it has the latest commits", a.URL(), archive.ErrOtherCluster)
		}
		return err
	}
	own := c.At("archive.url", check(archiveOptions(c.Archive)))
	if p, _ := c.Archive.Policy(); c.Archive.URL != "" && (p.VerifyEvery > 0 || p.FullEvery > 0) {
		if _, err := os.Stat(p.VerifyDir); err != nil {
			own = errors.Join(own, c.At("archive.verify_dir", fmt.Errorf("%w: create that directory", err)))
		}
	}
	return errors.Join(own, c.At("archive.copy_to", check(archive.Options{Options: c.Archive.CopyTo.Options})))
}

// UsedError means that an archive holds a history that a new cluster would not continue.
type UsedError struct {
	URL   string
	Owner string // see archive.Identity
}

func (e *UsedError) Error() string {
	return e.URL + " holds the backups of an earlier cluster: to continue from its last commit, restore that URL with from_archive. " +
		"In any case, give the new cluster another archive.url and archive.copy_to"
}

// CheckUnused returns an error unless the cluster's archives are known to be empty, or it has none.
// adopted is the system identifier of the data directory that the cluster takes over, or 0. That
// server may continue an archive that no cluster has written to.
func CheckUnused(ctx context.Context, c *config.Node, adopted uint64) error {
	own := checkUnused(ctx, archiveOptions(c.Archive), c.Cluster, adopted)
	if errors.As(own, new(*UsedError)) {
		return own
	}
	if err := checkUnused(ctx, archive.Options{Options: c.Archive.CopyTo.Options}, c.Cluster, adopted); errors.As(err, new(*UsedError)) {
		return err
	}
	return own // a copy that cannot be read does not keep the database down
}

func checkUnused(ctx context.Context, o archive.Options, name string, adopted uint64) error {
	if _, err := os.Stat(o.Directory()); o.URL == "" || o.Directory() != "" && errors.Is(err, os.ErrNotExist) {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	unknown := func(err error) error { return fmt.Errorf("cannot tell whether archive.url holds a backup: %w", err) }
	a, err := archive.Open(ctx, o, name)
	if err != nil {
		return unknown(err)
	}
	id, err := a.ReadIdentity(ctx)
	empty := errors.Is(err, archive.ErrNoArchive)
	if err != nil && !empty {
		return unknown(err)
	}
	continued := id.Owner == "" && id.SystemID == adopted
	switch next, err := a.Successor(ctx); { // after a major upgrade, only this pointer may be left
	case next != "":
		return &UsedError{URL: next, Owner: id.Owner}
	case !empty && !continued:
		return &UsedError{URL: a.URL(), Owner: id.Owner}
	case err != nil:
		return unknown(err)
	}
	return nil
}
