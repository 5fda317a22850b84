package standby

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/holdfast-db/holdfast/internal/sqlite/errkind"
	"github.com/holdfast-db/holdfast/internal/sqlite/host"
	"github.com/holdfast-db/holdfast/internal/sqlite/localfile"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
)

// history reads the epochs and checks that they are of this standby's database.
func (s *Standby) history(ctx context.Context) (replica.History, error) {
	h, err := s.Replica.History(ctx)
	if err != nil || h.Newest == nil || !s.Disk.Present() || s.Dir.Role != replica.RoleStandby {
		return h, err
	}
	// A plain Litestream replica has no ID, so its URL stands in.
	if id := s.Dir.Database; id != "" && id != h.Newest.Database || id == "" && s.Dir.Source.URL != s.Bucket.URL {
		return h, errkind.Refuse("%s holds another database than the standby %s: check the URL, or move the file away", s.Replica.URL(), s.Shown)
	}
	return h, nil
}

// poll fetches the next increments by name, which needs no listing. Less often it surveys the bucket.
func (s *Standby) poll(ctx context.Context) error {
	if !s.copy.Usable() || s.isDue(&s.checks.files) {
		if err := s.copy.CheckFile(ctx, false); err != nil {
			return err
		}
	}
	if uploaded, steady := s.Receiver.Steady(); steady && s.followsPings(uploaded) {
		if time.Since(s.listed) >= host.SteadyList {
			return s.survey(ctx)
		}
		s.surveyed = time.Now()
		err := s.copy.Advance(ctx, uploaded.TXID)
		if reached := s.Dir.Position.TXID >= uploaded.TXID; err == nil && !reached || errors.Is(err, localfile.ErrGap) {
			return s.survey(ctx)
		}
		return err
	}
	if s.copy.Usable() && time.Since(s.surveyed) < s.Timing().Survey-s.Interval/2 {
		if err := s.copy.Advance(ctx, s.limit); !errors.Is(err, localfile.ErrGap) {
			return err
		}
	}
	return s.survey(ctx)
}

// followsPings reports whether a steady primary's last upload is all that this standby needs to know.
func (s *Standby) followsPings(uploaded replica.Position) bool {
	inItsEpoch := s.copy.Usable() && s.Dir.Position.Epoch == uploaded.Epoch && s.limit == localfile.Unbounded
	view := s.Upstream.View()
	noNews := len(view.Alarms) == 0 && s.known.Current != nil && s.known.Current.Number == uploaded.Epoch
	return inItsEpoch && noNews
}

// survey notices a new epoch, a gap and a silent primary.
func (s *Standby) survey(ctx context.Context) error {
	s.surveyed, s.listed = time.Now(), time.Now()
	h, err := s.history(ctx)
	if err != nil {
		return err
	}
	s.known = h
	if h.Current != nil {
		s.Joined.Store(true)
		beat, err := s.ReadPrimary(ctx, h.Current, s.surveyed)
		if err != nil {
			return err
		}
		s.Lost = beat.Lost
		if beat.Alive() && time.Since(beat.Time) < beat.Timeout()/2 {
			s.deferred = time.Time{}
		}
		if beat.Alive() {
			s.attempts = 0
		}
		if s.copy.Usable() && h.Current.Number == s.Dir.Position.Epoch {
			if done, err := s.advanceToEnd(ctx, beat); done || err != nil {
				return err
			}
		}
	}
	_, err = s.catchUp(ctx, h)
	return err
}

// advanceToEnd reports whether increments alone reach the end of the current epoch.
func (s *Standby) advanceToEnd(ctx context.Context, beat replica.Heartbeat) (bool, error) {
	s.limit = localfile.Unbounded
	end, limit := beat.TXID, s.limit
	if !beat.Alive() { // a running primary's heartbeat reveals a gap, and costs less than a listing
		files, err := s.Replica.Increments(ctx, s.Dir.Position)
		if err != nil {
			return false, err
		}
		for _, f := range files {
			end = max(end, f.Max)
		}
		limit = end
	}
	if err := s.copy.Advance(ctx, limit); errors.Is(err, localfile.ErrGap) {
		return false, nil
	} else if err != nil {
		return false, err
	}
	return s.Dir.Position.TXID >= end, nil
}

// catchUp brings the file to exactly the latest point of the history.
func (s *Standby) catchUp(ctx context.Context, h replica.History) (replica.Point, error) {
	target, err := s.Replica.Resolve(ctx, h.Current, time.Time{})
	if errors.Is(err, replica.ErrDamaged) {
		return s.catchUpDespite(ctx, h.Current, err)
	} else if err != nil {
		return target, err
	}
	s.limit = target.TXID
	if target.Epoch == h.Current.Number {
		s.limit = localfile.Unbounded
	}
	if at := s.Dir.Position; s.copy.Usable() {
		if at.Epoch > target.Epoch || at.Epoch == h.Current.Number && at.TXID > target.TXID {
			return target, fmt.Errorf("%w: it is older than this standby; `holdfast sqlite replicate --force` continues from the standby's file", replica.ErrDamaged)
		}
		if err := s.enterEpoch(ctx, target.Epoch); err != nil && !errors.Is(err, localfile.ErrGap) {
			return target, err
		}
		if s.Dir.Position.Epoch == target.Epoch {
			err := s.copy.Advance(ctx, target.TXID)
			if s.Dir.Position == target.Position || err != nil && !errors.Is(err, localfile.ErrGap) {
				return target, err
			}
			s.Log.Warn("standby cannot continue, restoring again", "txid", s.Dir.Position.TXID, "error", cmp.Or(err, localfile.ErrGap))
		}
	}
	s.restores++
	if err := s.copy.Restore(ctx, h.Current.Database, target); err != nil {
		return target, err
	}
	s.restores = 0
	return target, nil
}

// enterEpoch moves the file into a later epoch, if that rests on its own. Otherwise the file stays short of it.
func (s *Standby) enterEpoch(ctx context.Context, epoch uint64) error {
	route, err := s.Replica.Route(ctx, replica.Base{Position: s.Dir.Position}, replica.Base{Position: replica.Position{Epoch: epoch}})
	if err != nil {
		return err
	}
	for _, next := range route {
		if err := s.copy.Advance(ctx, next.TXID); err != nil || s.Dir.Position.TXID != next.TXID {
			return err
		}
		if err := s.copy.Enter(next.Epoch); err != nil {
			return err
		}
		s.Log.Info("continuing in the next epoch", "epoch", next.Epoch, "txid", next.TXID)
	}
	return nil
}

// catchUpDespite reaches the end of an epoch whose damage is in files that the standby no longer needs.
func (s *Standby) catchUpDespite(ctx context.Context, e *replica.Epoch, damage error) (p replica.Point, err error) {
	if !s.copy.Usable() || s.Dir.Position.Epoch != e.Number {
		return p, damage
	}
	beat, err := s.Replica.Heartbeat(ctx, e)
	if err != nil {
		return p, err
	}
	if p.Position, err = s.Replica.End(ctx, e.Number); err != nil {
		return p, err
	}
	p.TXID = max(p.TXID, beat.TXID, s.Dir.Position.TXID)
	if err := s.copy.Advance(ctx, p.TXID); err != nil || s.Dir.Position != p.Position {
		return p, errors.Join(damage, err)
	}
	p.Header, _ = s.Replica.Header(ctx, s.Replica.Increment(p.Position)) // only a commit log needs it, and says so
	p.Header.Timestamp = beat.Through.UnixMilli()
	return p, nil
}
