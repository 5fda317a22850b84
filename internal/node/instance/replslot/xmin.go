package replslot

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/instance/certs"
	"github.com/holdfast-db/holdfast/internal/node/instance/peer"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgenv"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgname"
	"github.com/holdfast-db/holdfast/internal/node/instance/session"
)

// memberSlot is a member's valid physical slot.
type memberSlot struct {
	name     string
	member   cluster.Member
	idleXmin bool // it holds back vacuum although nothing streams from it
}

func listMemberSlots(ctx context.Context, c *pgx.Conn) ([]memberSlot, error) {
	rows, _ := c.Query(ctx, `SELECT slot_name::text, NOT active AND (xmin IS NOT NULL OR catalog_xmin IS NOT NULL)
		FROM pg_replication_slots WHERE slot_type = 'physical' AND wal_status <> 'lost' ORDER BY 1`) // CollectRows returns the error
	slots, err := pgx.CollectRows(rows, func(r pgx.CollectableRow) (s memberSlot, err error) {
		err = r.Scan(&s.name, &s.idleXmin)
		if m, ours := pgname.ParseSlot(s.name); ours {
			s.member = m
		}
		return s, err
	})
	return slices.DeleteFunc(slots, func(s memberSlot) bool { return s.member.Incarnation == 0 }), err
}

// xminGrace is how long a primary keeps dead rows for the queries of a disconnected standby.
const xminGrace = 10 * time.Second

// xminReleaser clears the xmin that hot_standby_feedback leaves in members' unused slots. On a
// former primary it would be fed back to the new one forever. Only the maintainer's goroutine
// uses it.
type xminReleaser struct {
	*pgenv.Env
	certs *certs.CA
	peers *peer.Client

	idleSince map[string]time.Time
}

func (xr *xminReleaser) maintain(ctx context.Context, slots []memberSlot, primary bool) error {
	var errs []error
	idle := map[string]time.Time{}
	for _, s := range slots {
		if !s.idleXmin {
			continue
		}
		since, known := xr.idleSince[s.name]
		if !known {
			since = time.Now()
		}
		idle[s.name] = since
		if !known || primary && time.Since(since) < xminGrace {
			continue
		}
		if err := xr.release(ctx, s.name); err != nil {
			errs = append(errs, fmt.Errorf("release the xmin of slot %s: %w", s.name, err))
			continue
		}
		xr.Log.Info("released xmin of unused replication slot", "slot", s.name)
	}
	xr.idleSince = idle
	return errors.Join(errs...)
}

// release attaches to a slot and sends empty feedback. SQL could only recreate the slot, which
// would give up the WAL that its member needs. The stream acknowledges nothing.
func (xr *xminReleaser) release(ctx context.Context, slot string) error {
	ctx, cancel := context.WithTimeout(ctx, session.QueryTimeout)
	defer cancel()
	cred, err := xr.certs.IssueClient(xr.Self)
	if err != nil {
		return err
	}
	self, ok := xr.peers.EndpointOf(xr.Self)
	if !ok {
		self = peer.Endpoint{Host: xr.Address, Port: xr.Port}
	}
	feedback := [25]byte{'h'} // then the time, xmin and catalog_xmin with their epochs
	return xr.peers.SendFeedback(ctx, self, cred, slot, feedback[:])
}
