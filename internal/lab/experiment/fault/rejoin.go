package fault

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/holdfast-db/holdfast/internal/lab/place"
	"github.com/holdfast-db/holdfast/internal/lab/setup"
)

// reading is what is read a second time.
type reading struct {
	again bool
	on    place.Host // the primary if nil
}

func (t *trial) mend(ctx context.Context) (reading, error) {
	if t.drill.mend == nil {
		return reading{}, nil
	}
	return t.drill.mend(ctx, t)
}

// rejoin is the mending of a drill after which a standby may have been promoted.
func rejoin(ctx context.Context, t *trial) (reading, error) {
	if t.now().recovered.Promoted.IsZero() {
		return reading{}, nil
	}
	return t.allBack(ctx, "the former primary rejoins")
}

// allBack brings everybody back who was away. A copy that was rewound or made anew is
// what is to be trusted next, so a standby is read, not the primary again: the seed
// says which, so that over several cells each gets its turn.
func (t *trial) allBack(ctx context.Context, what string) (reading, error) {
	err := t.bring(ctx, what, t.cluster.Rejoin)
	r := reading{again: true}
	_, readable := t.cluster.(setup.MemberReader)
	if s := t.cluster.Standbys(); readable && len(s) > 0 {
		r.on = s[t.env.Seed%uint64(len(s))]
	}
	return r, err
}

// readReturned has the standby read that was away: that it streams again says
// nothing of what it holds.
func readReturned(_ context.Context, t *trial) (reading, error) {
	return reading{again: t.lost != nil, on: t.lost}, nil
}

// bring brings somebody back who was away.
func (t *trial) bring(ctx context.Context, what string, how func(context.Context) (setup.Recovery, error)) error {
	s, began := t.now(), time.Now()
	if s.backBegan.IsZero() {
		s.backBegan = began
	}
	// One that heals itself has been at it since the fault ended, unless its host waited for this.
	_, heals := t.cluster.(setup.Healing)
	s.timed = s.timed || !heals || slices.ContainsFunc(t.env.Hosts(), func(h place.Host) bool { return !setup.Powered(h) })
	rec, err := how(ctx)
	t.record(rec)
	if (errors.Is(err, setup.ErrNotWhole) || errors.Is(err, setup.ErrNoStart)) && ctx.Err() == nil {
		// It takes writes, and somebody stays away: a finding, no error.
		t.notWhole = err
		t.env.Trace("%s: %v", what, err)
		t.span(what+" (failed)", began, time.Now())
		return nil
	} else if err != nil {
		return fmt.Errorf("%s: %w", what, err)
	}
	s.back = rec
	t.span(what, began, rec.Done)
	return nil
}
