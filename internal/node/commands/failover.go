package commands

import (
	"context"
	"sync"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/cluster/change"
	"github.com/holdfast-db/holdfast/internal/node/api"
)

// offersWithin is a little longer than a member waits for the archive.
const offersWithin = 23 * time.Second

// archiveOffers asks each member that could be promoted what it could take from the archive.
func (a *Admin) archiveOffers(ctx context.Context, c cluster.Command) (offers []cluster.ArchiveOffer) {
	s := a.parts.Status.Cluster(ctx)
	if s.Archive.URL == "" {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, offersWithin)
	defer cancel()
	var all sync.WaitGroup
	offers = make([]cluster.ArchiveOffer, len(s.Members))
	for i, m := range s.Members {
		id := cluster.NodeID(m.Node)
		excluded := m.Role == api.RoleWitness || m.Node == s.Primary || m.Fenced || c.Node != "" && c.Node != id
		if excluded || !m.Answers {
			continue
		}
		all.Go(func() {
			r := a.RunOnMember(ctx, api.MemberRequest{Node: id, Op: api.OpArchiveOffer})
			offers[i] = r.Offer
			if r.Error != "" {
				offers[i] = cluster.ArchiveOffer{Member: cluster.Member{Node: id, Incarnation: m.Incarnation}, For: cluster.Timeline(s.Timeline), Problem: r.Error}
			}
		})
	}
	all.Wait()
	return offers
}

// ownArchiveOffer answers api.OpArchiveOffer.
func (a *Admin) ownArchiveOffer(ctx context.Context) cluster.ArchiveOffer {
	seen := a.obs.Latest()
	offer := a.inst.ArchiveOffer(ctx, change.Candidate{Postgres: seen.Postgres, Chain: seen.ClusterState.Chain})
	offer.For = seen.ClusterState.Timeline
	return offer
}
