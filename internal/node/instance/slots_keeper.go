package instance

import (
	"context"
	"errors"

	"github.com/jackc/pgx/v5"
)

// slotKeeper does the periodic work on slots: it synchronizes logical slots and releases idle xmins.
// One goroutine uses it.
type slotKeeper struct {
	logical logicalSlots
	xmins   xminReleaser
}

// newSlotKeeper does no I/O.
func newSlotKeeper(en *env, config *pgConfig, pm *postmaster, ca *replicationCA, peers *peerClient) *slotKeeper {
	return &slotKeeper{logicalSlots{env: en, config: config, postmaster: pm}, xminReleaser{env: en, certs: ca, peers: peers}}
}

// maintain runs one round on c.
func (k *slotKeeper) maintain(ctx context.Context, c *pgx.Conn, f serverFacts) error {
	slots, err := listMemberSlots(ctx, c)
	if err != nil {
		return err
	}
	err = k.logical.maintain(ctx, c, f, slots)
	return errors.Join(err, k.xmins.maintain(ctx, slots, f.primary))
}

// clearAlarms withdraws the alarms about the slots of a server that has stopped.
func (k *slotKeeper) clearAlarms() { k.logical.report(nil, nil, nil) }

// serverFacts describes the server at the start of a round.
type serverFacts struct {
	system       string
	primary      bool
	timeline     uint32 // being written or received; 0 without a stream
	canSyncSlots bool
}
