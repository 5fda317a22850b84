package node

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/node/membership"
)

// joinRequest asks a member to add the sender, or to update its entry.
type joinRequest struct {
	Cluster string       `json:"cluster"`
	Profile string       `json:"profile"`
	Host    cluster.Host `json:"host"`
}

type joinResponse struct {
	Reply      api.Reply          `json:"reply"`
	Membership cluster.Membership `json:"membership"`
}

// join makes a node with a certificate from `cluster join` a member. It retries until a
// member accepts or refuses.
func (a *bootstrapper) join(ctx context.Context, d cluster.Disk) error {
	for said := ""; a.roster.Current().Version == 0; {
		err := a.tryJoin(ctx, d)
		if err == nil || errors.Is(err, ErrRefused) {
			return err
		}
		if text := "waiting to join the cluster: " + err.Error(); text != said {
			said = text
			a.log.Info("waiting to join the cluster", "err", err)
			a.o.Notify("STATUS=waiting to join the cluster")
			a.obs.setStartup(text)
		}
		select {
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-time.After(rosterInterval):
		}
	}
	return nil
}

func (a *bootstrapper) tryJoin(ctx context.Context, d cluster.Disk) error {
	m, err := a.members.newestRoster(ctx)
	switch self := a.ownHost().Identity; {
	case err != nil:
		return err
	case slices.Contains(m.Removed, self):
		return refusal(membership.NotMember(a.self))
	case m.Version > 0 && m.Admits(self):
		return a.members.adopt(m)
	case d.HasVoter || d.HasPromise || d.Incarnation != 0:
		return refusal(fmt.Errorf("%s belongs to an earlier member: move it and the data directory away", a.c.State))
	}
	return a.members.requestJoin(ctx, m)
}

// awaitContact delays the bootstrap of a one-member cluster. If the cluster has grown and
// this host lost its disk, the other members send their list meanwhile.
func (a *bootstrapper) awaitContact(ctx context.Context) {
	if len(a.client.Peers()) > 0 {
		return
	}
	select {
	case <-ctx.Done():
	case <-time.After(2 * rosterInterval):
	}
}
