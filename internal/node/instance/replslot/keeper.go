package replslot

import (
	"context"
	"errors"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/node/instance/certs"
	"github.com/holdfast-db/holdfast/internal/node/instance/peer"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgconf"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgenv"
	"github.com/holdfast-db/holdfast/internal/node/instance/postmaster"
)

// Keeper does the periodic work on slots: it synchronizes logical slots and releases idle xmins.
// One goroutine uses it.
type Keeper struct {
	logical logicalSlots
	xmins   xminReleaser
}

// NewKeeper does no I/O.
func NewKeeper(en *pgenv.Env, config *pgconf.Config, pm *postmaster.Postmaster, ca *certs.CA, peers *peer.Client) *Keeper {
	return &Keeper{logicalSlots{Env: en, config: config, postmaster: pm}, xminReleaser{Env: en, certs: ca, peers: peers}}
}

// Maintain runs one round on c.
func (k *Keeper) Maintain(ctx context.Context, c *pgx.Conn, f ServerFacts) error {
	slots, err := listMemberSlots(ctx, c)
	if err != nil {
		return err
	}
	err = k.logical.maintain(ctx, c, f, slots)
	return errors.Join(err, k.xmins.maintain(ctx, slots, f.Primary))
}

// ClearAlarms withdraws the alarms about the slots of a server that has stopped.
func (k *Keeper) ClearAlarms() { k.logical.report(nil, nil, nil) }

// ServerFacts describes the server at the start of a round.
type ServerFacts struct {
	System       string
	Primary      bool
	Timeline     uint32 // being written or received; 0 without a stream
	CanSyncSlots bool
}
