package backup

import (
	"context"
	"errors"
	"fmt"

	"github.com/holdfast-db/holdfast/internal/archive"
	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/cluster/change"
	"github.com/holdfast-db/holdfast/internal/postgres/xlog"
)

// PlanReplay lists the archived WAL that a forced failover or a recovery appends to c's. The stream
// reads it, and is nil if there is none. Unlike ReadWAL, it needs no primary.
func (s *Service) PlanReplay(ctx context.Context, c change.Candidate) (change.Replay, *archive.Stream, error) {
	settings, _ := s.current()
	status := s.Status()
	switch {
	case settings.URL == "":
		return change.Replay{}, nil, errors.New("archive.url is not set in its node.yaml")
	case status.Diverged != nil:
		return change.Replay{Problem: status.URL + " has another history than the cluster; see docs/cluster/images.md"}, nil, nil //nolint:nilerr // a finding about the archive
	}
	x, latest, err := s.listAfter(ctx, settings, c)
	neverUsed := errors.Is(err, archive.ErrNoArchive) || errors.Is(err, archive.ErrOtherCluster)
	if neverUsed && !status.InUse {
		return change.Replay{}, nil, nil
	}
	if err != nil {
		return change.Replay{}, nil, fmt.Errorf("list %s: %w", status.URL, err)
	}
	plan := change.PlanReplay(c, change.ArchivedWAL{Latest: latest, Span: func(h []cluster.Branch, from cluster.LSN) (_, _ cluster.LSN) {
		stream := x.Stream(h)
		reach, _ := stream.Reach(xlog.LSN(from))
		return cluster.LSN(reach), cluster.LSN(stream.End)
	}})
	if plan.Until == 0 {
		return plan, nil, nil
	}
	return plan, x.Stream(plan.History), nil
}

// listAfter lists the WAL from c's last segment on, and reads the history of the highest timeline there.
func (s *Service) listAfter(ctx context.Context, settings *settings, c change.Candidate) (*archive.Index, xlog.History, error) {
	a, err := archive.Open(ctx, archiveOptions(settings.Archive), s.Cluster)
	if err != nil {
		return nil, nil, err
	}
	id, err := a.ReadIdentity(ctx)
	if err != nil {
		return nil, nil, err
	}
	if id.Owner != "" && id.Owner != s.Owner {
		return nil, nil, archive.ErrOtherCluster
	}
	own, end := c.Received()
	x, err := a.ListWAL(ctx, id, xlog.History(own).Segment(xlog.LSN(end)-1, xlog.LSN(id.SegmentSize)))
	if err != nil {
		return nil, nil, err
	}
	latest, err := a.ReadHistory(ctx, x.LatestTimeline())
	return x, latest, err
}
