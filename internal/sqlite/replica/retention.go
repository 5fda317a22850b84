package replica

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/holdfast-db/holdfast/internal/infra/bucket"
)

// Prune deletes the epochs that no restore to cutoff or later needs, and returns
// their numbers. It deletes nothing unless current is restorable on its own, and
// never an adopted plain replica.
func (r *Replica) Prune(ctx context.Context, current *Epoch, cutoff time.Time) (deleted []uint64, err error) {
	if latest, err := r.Resolve(ctx, current, time.Time{}); err != nil || latest.Epoch != current.Number {
		return nil, err
	}
	numbers, err := r.Numbers(ctx)
	if err != nil {
		return nil, err
	}
	oldest, err := r.oldestNeeded(ctx, current, cutoff)
	if err != nil {
		return nil, err
	}
	for _, n := range numbers {
		if n >= oldest {
			break
		}
		// The record goes last, so that an interrupted deletion is repeated.
		for _, prefix := range []string{Dir(n), bidsDir(n), rostersDir(n), heartbeatKey(n), claimBeatKey(n), answerKey(n), outcomeKey(n), epochKey(n)} {
			if err := r.deletePrefix(ctx, prefix); err != nil {
				return deleted, err
			}
		}
		deleted = append(deleted, n)
	}
	return deleted, r.pruneStandbys(ctx, current, cutoff)
}

// oldestNeeded returns the newest epoch in e's history that started before cutoff and has all its data, or 0.
func (r *Replica) oldestNeeded(ctx context.Context, e *Epoch, cutoff time.Time) (n uint64, err error) {
	for hasData := true; ; {
		if hasData && !e.Started.After(cutoff) {
			beat, err := r.Heartbeat(ctx, e)
			if err != nil && !errors.Is(err, ErrDamaged) {
				return 0, err
			}
			if err == nil && !beat.Linked {
				return e.Number, nil
			}
		}
		if e.Parent == nil {
			return 0, nil
		}
		hasData = e.Parent.TXID > 0
		if e, err = r.Epoch(ctx, e.Parent.Epoch); errors.Is(err, bucket.ErrNotFound) {
			return 0, nil
		} else if err != nil {
			return 0, err
		}
	}
}

// rostersDir holds records of 1.0.
func rostersDir(epoch uint64) string { return fmt.Sprintf("%srosters/%010d/", controlDir, epoch) }

func (r *Replica) deletePrefix(ctx context.Context, prefix string) error {
	return r.deleteWhere(ctx, prefix, func(bucket.Object) bool { return true })
}

func (r *Replica) deleteWhere(ctx context.Context, prefix string, unwanted func(bucket.Object) bool) error {
	objects, err := r.List(ctx, prefix, "")
	if err != nil {
		return err
	}
	var keys []string
	for _, o := range objects {
		if unwanted(o) {
			keys = append(keys, o.Key)
		}
	}
	return r.Delete(ctx, keys...)
}
