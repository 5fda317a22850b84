package backup

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/holdfast-db/holdfast/internal/archive"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/postgres/xlog"
)

// ErrNotInArchive means that the archive cannot supply some WAL, and that waiting will not change that.
var ErrNotInArchive = errors.New("the archive cannot supply it")

// ReadWAL visits the complete segments from from up to to for a standby that lacks them. It reads
// only an archive that the primary continues, along the cluster's history h.
func (s *Service) ReadWAL(ctx context.Context, h xlog.History, from, to xlog.LSN, visit func(xlog.Segment, []byte) error) error {
	c, _ := s.current()
	if c.URL == "" {
		return fmt.Errorf("%w: archive.url is not set", ErrNotInArchive)
	}
	primary, err := s.statusOf(ctx, s.State().ClusterState.Primary.Node)
	if err != nil {
		return fmt.Errorf("ask the primary about the archive: %w", err)
	}
	if err := vouchesFor(primary, clusterURL(c.URL, s.Cluster), to); err != nil {
		return err
	}
	stream, err := s.openStream(ctx, c, h, from, to)
	if err == nil {
		err = stream.Walk(ctx, from, to, visit)
	}
	s.reportDamage(ctx, err)
	if archive.IsDamage(err) || errors.Is(err, archive.ErrEncrypted) || errors.Is(err, archive.ErrNoArchive) || errors.Is(err, archive.ErrOtherCluster) {
		return fmt.Errorf("%w: %w", ErrNotInArchive, err)
	}
	return err
}

// vouchesFor says why the WAL before to in the archive at url may not be the primary's. After a
// revert to disk images, the archive has other WAL under the same names.
func vouchesFor(primary api.ArchiveStatus, url string, to xlog.LSN) error {
	switch {
	case primary.URL != url:
		return fmt.Errorf("%w: the primary has another archive.url", ErrNotInArchive)
	case primary.Diverged != nil:
		return fmt.Errorf("%w: it has another history than the cluster", ErrNotInArchive)
	case primary.StoredLSN < to:
		return errors.New("the primary has not confirmed that it is archived")
	}
	return nil
}

func (s *Service) openStream(ctx context.Context, c *settings, h xlog.History, from, to xlog.LSN) (*archive.Stream, error) {
	a, err := s.open(ctx, archiveOptions(c.Archive))
	if err != nil {
		return nil, err
	}
	id, err := a.ReadIdentity(ctx)
	if err != nil {
		return nil, err
	}
	if id.Owner != s.Owner {
		return nil, archive.ErrOtherCluster
	}
	h = h.Before(to)
	archived, err := a.ReadHistory(ctx, h.Timeline())
	if err != nil {
		return nil, err
	}
	if !slices.Equal(archived, h) {
		return nil, fmt.Errorf("%w: its timeline %d is not the cluster's", ErrNotInArchive, h.Timeline())
	}
	index, err := a.ListWAL(ctx, id, h.Segment(from, xlog.LSN(id.SegmentSize)))
	if err != nil {
		return nil, err
	}
	stream := index.Stream(h)
	if reach, _ := stream.Reach(from); reach < to {
		return nil, fmt.Errorf("%w: it has a gap at %s", ErrNotInArchive, reach)
	}
	return stream, nil
}
