package shipping

import (
	"github.com/holdfast-db/holdfast/internal/sqlite/failover"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
)

// HasFitStandby reports whether the current standby answers promptly, and says that it could lead.
func (s *Sender) HasFitStandby() (fit bool) {
	s.locked(func() { fit = s.quorum.Steady() && s.session != nil && s.session.rank >= NeedsPromotion && !s.stopped })
	return fit
}

// HasBucketLease is failover.Quorum.HasBucketLease.
func (s *Sender) HasBucketLease() (has bool) {
	s.locked(func() { has = s.quorum.HasBucketLease(s.Clock()) })
	return has
}

// SetSteady has the pings say that the primary is steady, and which upload it has read back last. The zero position ends that.
func (s *Sender) SetSteady(uploaded replica.Position) { s.locked(func() { s.steady = uploaded }) }

// IsSteady reports whether the pings say so.
func (s *Sender) IsSteady() (steady bool) {
	s.locked(func() { steady = s.steady.TXID > 0 })
	return steady
}

// Steady returns the primary's last upload, if a ping has just said that the bucket has no other news.
func (r *Receiver) Steady() (uploaded replica.Position, steady bool) {
	s := r.State()
	return s.Uploaded, s.Current && s.Uploaded.TXID > 0 && r.Clock()-s.SteadyAt < 3*failover.PingPeriod
}
