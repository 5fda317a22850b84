package standby

import (
	"context"

	"github.com/holdfast-db/holdfast/internal/sqlite/failover"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
	"github.com/holdfast-db/holdfast/internal/sqlite/routine"
)

// After a clean stop the application is down, and the last heartbeat names the last upload. The promotion
// then needs fewer requests. Whatever it does not expect, it leaves to drain.

// isSealedStop reports whether no application runs in an epoch, and no commit can follow the heartbeat's.
func isSealedStop(beat replica.Heartbeat) bool {
	return beat.State == replica.Stopped && beat.Supervised && beat.Complete && beat.Sealed
}

// sealedStop returns the last heartbeat of the standby's epoch, if that is why the observer asks for a promotion.
func (s *Standby) sealedStop(request Request) (replica.Heartbeat, bool) {
	h := s.known
	if !request.automatic || s.copy.CheckReaders() != nil || h.Current == nil || h.Newest.Number != h.Current.Number || !s.Observer.Due(h) {
		return replica.Heartbeat{}, false
	}
	epoch, beat := s.Observer.LastHeartbeat()
	at := s.Dir.Position
	return beat, isSealedStop(beat) && epoch == h.Current.Number && at.Epoch == epoch && at.TXID <= beat.TXID
}

// prepareAfterStop is preparePromotion without its requests. The claim fails if the known history is out of date.
func (s *Standby) prepareAfterStop(ctx context.Context) error {
	if err := s.verifyOnce(ctx); err != nil {
		return err
	}
	if !s.copy.Usable() {
		return errNotDue
	}
	return s.copy.Hold()
}

// confirmStop is drain for a file that has the last upload of old. Both of its requests follow the claim.
func (s *Standby) confirmStop(ctx context.Context, claim, old *replica.Epoch) (failover.Promotion, bool) {
	var beat replica.Heartbeat
	read := routine.Start(func() (err error) {
		beat, err = s.Replica.Heartbeat(ctx, old)
		return err
	})
	h, err := s.history(ctx)
	if read() != nil || err != nil || !isSealedStop(beat) {
		return failover.Promotion{}, false
	}
	end := replica.Position{Epoch: old.Number, TXID: beat.TXID}
	unchanged := h.Current != nil && h.Current.Number == old.Number && h.Newest.Number == claim.Number
	if !unchanged || s.copy.CheckFile(ctx, false) != nil || !s.copy.Usable() || s.Dir.Position != end || s.copy.Hold() != nil {
		return failover.Promotion{}, false
	}
	result := s.describe(claim, old, beat, end)
	result.Through, result.Fenced, result.Lossless, result.Sealed = beat.Through.UTC(), true, true, true
	return result, true
}
