package commands

import (
	"context"
	"errors"
	"fmt"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/node/transport"
)

// ServeFullCopy sets whether this member's next rebuild copies every page.
func (a *Admin) ServeFullCopy(_ context.Context, _ cluster.Identity, full bool) (struct{}, error) {
	if a.inst == nil {
		return struct{}{}, errors.New("a witness has no Postgres")
	}
	return struct{}{}, a.inst.SetFullCopy(full)
}

// reinitInFull tells the member itself, so that the cluster state keeps its format.
func (a *Admin) reinitInFull(ctx context.Context, c cluster.Command) (api.Reply, error) {
	set := func(full bool) (err error) {
		if c.Node == a.proc.Self {
			_, err = a.ServeFullCopy(ctx, cluster.Identity{}, full)
			return err
		}
		return a.client.Post(ctx, c.Node, transport.PathFullCopy, full, &struct{}{})
	}
	if err := set(true); err != nil {
		return api.Reply{Text: fmt.Sprintf("cannot ask %s for a full copy (%s): check that its agent runs", c.Node, api.ShortError(err))}, nil
	}
	r, err := a.askCore(ctx, c)
	if err == nil && !r.OK && !r.Unknown {
		_ = set(false) // otherwise its next rebuild only takes longer
	}
	return r, err
}
