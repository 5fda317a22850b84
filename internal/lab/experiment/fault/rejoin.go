package fault

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/holdfast-db/holdfast/internal/lab/place"
	"github.com/holdfast-db/holdfast/internal/lab/setup"
)

// secondRead is what is read a second time.
type secondRead struct {
	enabled bool
	host    place.Host // the primary if nil
}

func (t *trial) rejoin(ctx context.Context) (secondRead, error) {
	if t.drill.rejoin == nil {
		return secondRead{}, nil
	}
	return t.drill.rejoin(ctx, t)
}

// rejoinFormerPrimary is the mending of a drill after which a standby may have been promoted.
func rejoinFormerPrimary(ctx context.Context, t *trial) (secondRead, error) {
	if t.current().recovered.Promoted.IsZero() {
		return secondRead{}, nil
	}
	return t.rejoinAll(ctx, "the former primary rejoins")
}

// rejoinAll brings everybody back who was away. A copy that was rewound or made anew is
// what is to be trusted next, so a standby is read, not the primary again: the seed
// says which, so that over several cells each gets its turn.
func (t *trial) rejoinAll(ctx context.Context, what string) (secondRead, error) {
	err := t.rejoinMember(ctx, what, t.cluster.Rejoin)
	r := secondRead{enabled: true}
	_, readable := t.cluster.(setup.MemberReader)
	if s := t.cluster.Standbys(); readable && len(s) > 0 {
		r.host = s[t.env.Seed%uint64(len(s))]
	}
	return r, err
}

// rereadFailedHost has the standby read that was away: that it streams again says
// nothing of what it holds.
func rereadFailedHost(_ context.Context, t *trial) (secondRead, error) {
	return secondRead{enabled: t.failedHost != nil, host: t.failedHost}, nil
}

// rejoinMember brings somebody back who was away.
func (t *trial) rejoinMember(ctx context.Context, what string, how func(context.Context) (setup.Recovery, error)) error {
	s, began := t.current(), time.Now()
	if s.rejoinBegan.IsZero() {
		s.rejoinBegan = began
	}
	// One that heals itself has been at it since the fault ended, unless its host waited for this.
	startsNow := func() bool {
		return !t.healsItself() || slices.ContainsFunc(t.env.Hosts(), func(h place.Host) bool { return !setup.Powered(h) })
	}
	s.rejoinTimed = s.rejoinTimed || startsNow()
	rec, err := how(ctx)
	t.addRecovery(rec)
	if setupTimedOut(ctx, err, setup.ErrNotWhole) || setupTimedOut(ctx, err, setup.ErrNoStart) {
		// It takes writes, and somebody stays away: a finding, no error.
		t.rejoinErr = err
		t.env.Trace("%s: %v", what, err)
		t.addEvent(what+" (failed)", began, time.Now())
		return nil
	}
	if err != nil {
		return fmt.Errorf("%s: %w", what, err)
	}
	s.rejoined = rec
	t.addEvent(what, began, rec.Done)
	return nil
}
