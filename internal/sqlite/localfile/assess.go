package localfile

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"os"
	"slices"
	"time"

	"github.com/holdfast-db/holdfast/internal/sqlite/dbfile"
	"github.com/holdfast-db/holdfast/internal/sqlite/layout"
	"github.com/holdfast-db/holdfast/internal/sqlite/plan"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
	"github.com/holdfast-db/holdfast/internal/sqlite/statedir"
)

const endVersion = 1

// endRecord names the upload that a sealed file equals. Losing it costs only a download, so it is not flushed.
type endRecord struct {
	Version int `json:"version"`
	replica.Position
	Revision int64 `json:"revision"` // tells the file from a sealed copy of an earlier state
}

func (d *File) recordEnd(m dbfile.Marker, txid uint64) {
	data, _ := json.Marshal(endRecord{endVersion, replica.Position{Epoch: m.Epoch, TXID: txid}, m.Revision})
	_ = os.WriteFile(d.Dir.Path(statedir.EndFile), data, 0o600)
}

// recordedEnd returns the upload that the file equals, if it has been sealed ever since that was recorded.
func (d *File) recordedEnd() (replica.Position, bool) {
	var r endRecord
	data, err := os.ReadFile(d.Dir.Path(statedir.EndFile))
	if err != nil || json.Unmarshal(data, &r) != nil || r.Version != endVersion {
		return replica.Position{}, false
	}
	content, _ := dbfile.ReadContent(d.Path)
	marker, _ := dbfile.PeekMarker(d.Path)
	return r.Position, content == dbfile.Sealed && marker.Epoch == r.Epoch && marker.Revision == r.Revision
}

// follow makes the files of a former primary a standby's. The catalog comes last, so that a crash repeats the whole.
func (o *Owner) follow(ctx context.Context, r plan.Request) error {
	if err := o.CarryOutAll(ctx, plan.Request{Event: plan.Stop, Yielding: true}); err != nil { // before any request to the bucket
		return err
	}
	r.Complete = r.Complete || o.stoppedComplete(ctx)
	top := &change{File: o.File, request: r, includes: o.Replica.Includes}
	if o.Directory != nil {
		if err := o.Directory.followMembers(ctx, top); err != nil {
			return err
		}
	}
	return top.run(ctx)
}

// followMembers lets a database continue from its own file if that equals its entry, and the history has the catalog.
func (d *Directory) followMembers(ctx context.Context, catalog *change) error {
	var entries []dbfile.Entry
	if layout.IsDatabase(catalog.Path) {
		if err := catalog.assess(ctx); err != nil {
			return err
		}
		entries, _ = d.entries(ctx) // without them, every database is kept
	}
	names := d.databases()
	for _, e := range entries { // what is at their paths may no longer be a database
		names = append(names, e.Name)
	}
	return d.withMembers(entriesNamed(entries, slices.Compact(slices.Sorted(slices.Values(names)))), func(entry dbfile.Entry, m *File) error {
		includes := func(_ context.Context, p replica.Position) (bool, error) { //nolint:unparam // the type is that of Replica.Includes
			return catalog.commits == plan.InHistory && p == positionOf(entry), nil
		}
		return (&change{File: m, request: catalog.request, includes: includes, id: fmt.Sprint(entry.Epoch)}).run(ctx)
	})
}

// stoppedComplete reports whether this host's last stop is known to have been reported as lossless.
func (d *File) stoppedComplete(ctx context.Context) bool {
	if stamp, _ := d.LoadStamp(); stamp.Stopped {
		return true
	}
	epoch := d.Dir.LastEpoch()
	e, err := d.Replica.Epoch(ctx, epoch)
	if err != nil || epoch == 0 {
		return false
	}
	beat, err := d.Replica.Heartbeat(ctx, e)
	return err == nil && beat.Complete
}

// assess finds out whether a sealed file has commits that the history lacks.
func (c *change) assess(ctx context.Context) error {
	marker, _ := dbfile.PeekMarker(c.Path) // a file without one equals no upload
	end, equal, err := c.findEnd(ctx, marker)
	if err != nil {
		return err
	}
	var included bool
	if equal && c.includes != nil {
		if included, err = c.includes(ctx, end); err != nil {
			return err
		}
	}
	switch {
	case included:
		c.commits, c.end, c.id = plan.InHistory, end, cmp.Or(c.id, marker.Database)
	case c.isCatalog(), dbfile.IsBlank(c.Path):
		c.commits = plan.None
	case !equal && (c.request.Complete || c.request.Event == plan.Repair):
		c.commits = plan.Stray
	default:
		c.commits = plan.Own
	}
	return nil
}

// findEnd returns the upload that the file equals. Without a record, it compares the file with a restore of
// Litestream's last one, but only after a clean stop: after any other, the file has probably gone on.
func (c *change) findEnd(ctx context.Context, marker dbfile.Marker) (end replica.Position, equal bool, err error) {
	if end, known := c.recordedEnd(); known {
		return end, true, nil
	}
	end = replica.Position{Epoch: marker.Epoch, TXID: uint64(c.Dir.LastStaged(marker.Epoch).MaxTXID)}
	walIsEmpty := layout.FileSize(c.Path+"-wal") == 0
	worthComparing := walIsEmpty || c.request.Complete && dbfile.FullyCheckpointed(c.Path)
	if end.TXID == 0 || c.includes == nil || !worthComparing {
		return end, false, nil
	}
	p, err := c.Replica.Near(ctx, end, time.Time{})
	if err == nil && p.Position == end {
		err = c.RequireEqual(ctx, p)
	}
	return end, err == nil && p.Position == end, ctx.Err()
}
