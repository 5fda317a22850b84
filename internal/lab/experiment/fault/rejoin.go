package fault

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/holdfast-db/holdfast/internal/lab/place"
	"github.com/holdfast-db/holdfast/internal/lab/setup"
)

// secondRead says whether and where the survivors are read again after the rejoin.
type secondRead struct {
	enabled bool
	host    place.Host // the primary if nil
}

// rejoin brings the setup's failed members back, in the drill's way.
func (t *trial) rejoin(ctx context.Context) (secondRead, error) {
	if t.drill.rejoin == nil {
		return secondRead{}, nil
	}
	return t.drill.rejoin(ctx, t)
}

// rejoinFormerPrimary rejoins all members if a standby was promoted.
func rejoinFormerPrimary(ctx context.Context, t *trial) (secondRead, error) {
	if t.current().recovered.Promoted.IsZero() {
		return secondRead{}, nil
	}
	return t.rejoinAll(ctx, "the former primary rejoins")
}

// rejoinAll rejoins every failed member. The second read uses a standby, because a rewound or
// recloned copy may become the next primary. The seed picks it, so that the cells cover all standbys.
func (t *trial) rejoinAll(ctx context.Context, what string) (secondRead, error) {
	err := t.rejoinMember(ctx, what, t.cluster.Rejoin)
	r := secondRead{enabled: true}
	_, readable := t.cluster.(setup.MemberReader)
	if s := t.cluster.Standbys(); readable && len(s) > 0 {
		r.host = s[t.env.Seed%uint64(len(s))]
	}
	return r, err
}

// rereadFailedHost reads the survivors on the standby that failed.
// That it streams again does not prove that its data is correct.
func rereadFailedHost(_ context.Context, t *trial) (secondRead, error) {
	return secondRead{enabled: t.failedHost != nil, host: t.failedHost}, nil
}

// rejoinMember restores a failed member by calling how, and adds that to the timeline as what.
// A member that does not rejoin is a result, so the error is then nil.
func (t *trial) rejoinMember(ctx context.Context, what string, how func(context.Context) (setup.Recovery, error)) error {
	s, began := t.current(), time.Now()
	if s.rejoinBegan.IsZero() {
		s.rejoinBegan = began
	}
	// An automatic rejoin began when the fault ended, unless a host is still powered off.
	startsNow := func() bool {
		return !t.healsItself() || slices.ContainsFunc(t.env.Hosts(), func(h place.Host) bool { return !setup.Powered(h) })
	}
	s.rejoinTimed = s.rejoinTimed || startsNow()
	rec, err := how(ctx)
	t.addRecovery(rec)
	if setupTimedOut(ctx, err, setup.ErrNotWhole) || setupTimedOut(ctx, err, setup.ErrNoStart) {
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
