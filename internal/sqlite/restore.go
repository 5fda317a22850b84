package sqlite

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/holdfast-db/holdfast/internal/sqlite/localfile"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
	"github.com/holdfast-db/holdfast/internal/sqlite/standby"
	"github.com/holdfast-db/holdfast/internal/sqlite/statedir"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// Restored describes a restored file.
type Restored struct {
	Path string `json:"path"`
	replica.Position
	Time    time.Time `json:"time"`
	Bytes   int64     `json:"bytes"`
	Seconds float64   `json:"seconds"`

	Files  []localfile.RestoredFile `json:"files,omitempty"` // of a directory
	Others localfile.RestoredOthers `json:"other_files,omitzero"`
}

// Restore writes the database as of a time, or its latest state for the zero
// time, to a new file. It only reads the bucket.
func Restore(ctx context.Context, o Options, at time.Time) (r Restored, err error) {
	err = eitherLayout(o, func(o Options) error {
		r, err = restore(ctx, o, at)
		return err
	})
	return r, err
}

func restore(ctx context.Context, o Options, at time.Time) (Restored, error) {
	began := time.Now()
	n, err := newNode(ctx, o)
	if err != nil {
		return Restored{}, err
	}
	if err := n.host.RequireVacant(); err != nil {
		return Restored{}, err
	}
	defer n.host.Directory.Create()()
	if n.host.Dir, err = statedir.Lock(n.host.Path); err != nil {
		return Restored{}, err
	}
	defer n.host.Dir.Close()
	p, err := n.restorePoint(ctx, at)
	if err != nil {
		return Restored{}, err
	}
	if beat, err := n.host.Replica.Heartbeat(ctx, &replica.Epoch{Number: p.Epoch}); err == nil { // a plain replica has none
		n.host.Lost = beat.Lost
	}
	r := Restored{Path: n.host.Shown, Position: p.Position, Time: p.Time(), Bytes: p.Size()}
	r.Files, r.Others, err = n.host.RestoreNew(ctx, p, at)
	if n.host.Directory != nil {
		r.Bytes = r.Others.Bytes
	}
	for _, file := range r.Files {
		r.Bytes += file.Bytes
	}
	if len(r.Files) > 0 { // the catalog can be later than every database, as after uploads that have stalled
		r.Time = slices.MaxFunc(r.Files, func(a, b localfile.RestoredFile) int { return a.Time.Compare(b.Time) }).Time
	}
	r.Seconds = time.Since(began).Seconds()
	if missing := r.Others.Missing; err == nil && len(missing) > 0 {
		err = fmt.Errorf("%w: %s is restored without %d files, such as %q. The bucket lacks them, or has them for an earlier age key: "+
			"add that key to the identity file, copy them from another host, or choose a time within the retention", replica.ErrDamaged, n.host.Shown, len(missing), missing[0])
	}
	return r, err
}

func (n *node) restorePoint(ctx context.Context, at time.Time) (replica.Point, error) {
	for deadline, first := time.Now().Add(standby.SnapshotWait), true; ; first = false {
		h, err := n.host.Replica.History(ctx)
		if err != nil {
			return replica.Point{}, err
		}
		p, err := n.host.Replica.Resolve(ctx, h.Current, at)
		if h.Newest == nil {
			return p, n.host.Replica.ExplainEmpty(ctx, err)
		}
		if h.Current == nil || !at.IsZero() || p.Epoch == h.Current.Number || err != nil && !errors.Is(err, replica.ErrEmpty) {
			return p, err
		}
		if beat, _ := n.host.Replica.Heartbeat(ctx, h.Current); !beat.Alive() || time.Now().After(deadline) {
			n.host.Log.Warn("current epoch has no snapshot, so its commits cannot be restored", "epoch", h.Current.Number, "host", h.Current.Host)
			return p, err
		}
		if first {
			n.host.Log.Info("waiting for the first snapshot", "epoch", h.Current.Number)
		}
		if !wait.Sleep(ctx, 250*time.Millisecond) {
			return p, ctx.Err()
		}
	}
}
