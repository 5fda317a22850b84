package backup

import (
	"context"
	"errors"
	"fmt"
	"os"
	"time"

	"github.com/holdfast-db/holdfast/internal/archive"
	"github.com/holdfast-db/holdfast/internal/config"
)

// markPredecessors points the archives from before a major upgrade to the present one, so that
// nobody takes their end for the latest commit.
func (s *Service) markPredecessors(ctx context.Context, o archive.Options) error {
	for _, name := range s.Predecessors {
		a, err := archive.Open(ctx, o, name)
		if err == nil {
			err = a.SetSuccessor(ctx, s.Cluster)
		}
		if err != nil {
			return fmt.Errorf("record the upgrade in the archive %s: %w", name, err)
		}
	}
	return nil
}

// CheckEmpty checks that a major upgrade can start the archive of that name, and returns its URL.
func CheckEmpty(ctx context.Context, c config.Archive, name string) (url string, _ error) {
	ctx, cancel := context.WithTimeout(ctx, 20*time.Second)
	defer cancel()
	url = clusterURL(c.URL, name)
	for _, o := range []archive.Options{archiveOptions(c), {Options: c.CopyTo.Options}} {
		if _, err := os.Stat(o.Directory()); o.URL == "" || o.Directory() != "" && err != nil {
			continue
		}
		a, err := archive.Open(ctx, o, name)
		if err == nil {
			_, err = a.ReadIdentity(ctx)
		}
		switch {
		case err == nil:
			return url, fmt.Errorf("the new version needs an empty archive at %s, which holds another: move that away", a.URL())
		case !errors.Is(err, archive.ErrNoArchive):
			return url, fmt.Errorf("the new version archives to %s, which cannot be read: %w", clusterURL(o.URL, name), err)
		}
	}
	return url, nil
}
