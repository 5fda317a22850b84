package replica

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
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
			if err == nil && !beat.NeedsBase {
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

// FineRetention is how long a restore can choose among states that are 30 s apart. Older ones are 5 minutes apart.
const FineRetention = 4 * 24 * time.Hour

// Thin deletes an epoch's files of level 1 whose changes are in a file of level 2 from before cutoff.
// Litestream would keep 2,880 for each day of the retention, and every audit lists them. files is the result of Files.
func (r *Replica) Thin(ctx context.Context, epoch uint64, files []File, cutoff time.Time) error {
	own := slices.DeleteFunc(slices.Clone(files), func(f File) bool { return !strings.HasPrefix(f.Key, r.levels(epoch)) })
	return r.Delete(ctx, superfluous(own, cutoff)...)
}

// superfluous returns the keys that Thin deletes. The last file of level 1 stays, because Litestream continues from it.
func superfluous(sorted []File, cutoff time.Time) (keys []string) {
	var parts []File
	var lastKey string
	for _, f := range sorted {
		switch f.Level {
		case 1:
			parts, lastKey = append(parts, f), f.Key
		case 2:
			for _, part := range parts {
				if part.Min >= f.Min && f.Modified.Before(cutoff) {
					keys = append(keys, part.Key)
				}
			}
			parts = nil
		}
	}
	return slices.DeleteFunc(keys, func(key string) bool { return key == lastKey })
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
