package replica

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/superfly/ltx"
	"golang.org/x/sync/errgroup"

	"github.com/holdfast-db/holdfast/internal/infra/bucket"
	"github.com/holdfast-db/holdfast/internal/sqlite/ltxfile"
)

const (
	scrubRate   = 4 << 10 // bytes per second, for reading unchanged files again
	scrubPeriod = 24 * time.Hour
	spotBudget  = 2 << 20 // of files that a spot check reads although they seem unchanged
)

// Verified describes an object as it was when every byte of it was read back.
type Verified struct {
	Key      string    `json:"key"`
	Size     int64     `json:"size"`
	Modified time.Time `json:"modified"` // zero until a listing has shown the object

	read time.Time
}

// Auditor proves that an epoch can be restored, by reading each needed file once and
// again whenever its size or time changes. It is safe for concurrent use.
type Auditor struct {
	// Inspect, if set, runs the download of each file that holds the whole database.
	Inspect func(ctx context.Context, f File, read func(ltxfile.Visitor) (ltx.Header, error)) error

	replica *Replica
	epoch   uint64
	mu      sync.Mutex
	known   map[string]Verified
}

// Auditor returns an auditor that trusts the given earlier results.
func (r *Replica) Auditor(epoch uint64, earlier []Verified) *Auditor {
	a := &Auditor{replica: r, epoch: epoch, known: map[string]Verified{}}
	for _, v := range earlier {
		v.read = time.Now()
		a.known[v.Key] = v
	}
	return a
}

// Verified returns the large files that were read back. Anybody can read the small ones again.
func (a *Auditor) Verified() []Verified {
	a.mu.Lock()
	defer a.mu.Unlock()
	large := slices.DeleteFunc(slices.Collect(maps.Values(a.known)), func(v Verified) bool { return v.Size <= smallFile || v.Modified.IsZero() })
	slices.SortFunc(large, func(a, b Verified) int { return int(b.Size>>10) - int(a.Size>>10) })
	return large[:min(len(large), 256)]
}

// Read verifies one file and remembers the result.
func (a *Auditor) Read(ctx context.Context, f File) (ltx.Header, error) {
	return a.ReadWithProgress(ctx, f, func() {})
}

// ReadWithProgress is Read, and calls progress after every 256 pages.
func (a *Auditor) ReadWithProgress(ctx context.Context, f File, progress func()) (h ltx.Header, err error) {
	v := Verified{Key: f.Key, Modified: f.Modified, read: time.Now()}
	read := func(visit ltxfile.Visitor) (_ ltx.Header, err error) {
		pages := 0
		h, v.Size, err = a.replica.ReadFile(ctx, f, func(h *ltx.Header, pgno uint32, page []byte) error {
			pages++
			if pages%256 == 0 {
				progress()
			}
			return visit(h, pgno, page)
		})
		return h, err
	}
	if f.Min == 1 && a.Inspect != nil {
		err = a.Inspect(ctx, f, read)
	} else {
		_, err = read(func(*ltx.Header, uint32, []byte) error { return nil })
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	if err == nil {
		a.known[f.Key] = v
	} else if errors.Is(err, ErrDamaged) {
		delete(a.known, f.Key)
	}
	return h, err
}

// Depth is how much an audit reads.
type Depth int

const (
	// Minimal reads as little as proves one restore, and the changed files of the usual ones.
	Minimal Depth = iota
	// Spot also reads their new and their small files.
	Spot
	// Routine reads every new or changed file that holdfast or Litestream would restore from, and one old file.
	Routine
	// Full reads all files that holdfast or Litestream would restore from.
	Full
)

// Audit is the result of an audit.
type Audit struct {
	Files  []File
	TXID   uint64 // the last one that can be restored
	Unread int64  // bytes that were over the limit
}

// Audit lists the epoch and fails with ErrDamaged unless it can be restored to its
// last file, which must be at least transaction reached. It reads at most limit bytes.
func (a *Auditor) Audit(ctx context.Context, reached uint64, depth Depth, limit int64) (result Audit, err error) {
	for range 3 { // a listing can race with compaction and uploads
		result, err = a.audit(ctx, reached, depth, limit)
		if _, named := errors.AsType[*DamagedFile](err); named || !errors.Is(err, ErrDamaged) && !errors.Is(err, bucket.ErrNotFound) {
			break
		}
	}
	return result, err
}

func (a *Auditor) audit(ctx context.Context, reached uint64, depth Depth, limit int64) (result Audit, err error) {
	listed := time.Now()
	if result.Files, err = a.replica.Files(ctx, a.epoch); err != nil {
		return result, err
	}
	end := max(reached, lastTXID(result.Files))
	if end == 0 {
		return result, nil
	}
	usual := cheapestPlan(result.Files, end, downloadCost)
	if usual == nil {
		return result, fmt.Errorf("%w: epoch %d reached transaction %d, but files after %d are missing", ErrDamaged, a.epoch, end, lastTXID(restorable(result.Files, end)))
	}
	due, err := a.selectFiles(result.Files, slices.Concat(usual, litestreamPlan(result.Files)), end, depth, listed)
	if err != nil {
		return result, err
	}
	reads, ctx := errgroup.WithContext(ctx)
	reads.SetLimit(parallelism)
	for _, f := range due {
		if f.Size > limit {
			result.Unread += f.Size
			continue
		}
		limit -= f.Size
		reads.Go(func() error {
			_, err := a.Read(ctx, f)
			return err
		})
	}
	result.TXID = end
	return result, reads.Wait()
}

// selectFiles returns the files to read. needed are those of the usual restores.
func (a *Auditor) selectFiles(files, needed []File, end uint64, depth Depth, listed time.Time) (due []File, err error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.reconcile(files, listed)
	trusted := func(f File) bool { v := a.known[f.Key]; return v.Size == f.Size && v.Modified.Equal(f.Modified) }
	if depth <= Spot {
		due = slices.DeleteFunc(cheapestPlan(files, end, func(f File) int64 {
			if trusted(f) {
				return 0
			}
			return downloadCost(f)
		}), trusted)
	}
	budget, oldest, overdue := int64(spotBudget), File{}, time.Duration(0)
	for _, f := range needed {
		v, seen := a.known[f.Key]
		switch {
		case seen && v.Size != f.Size:
			return nil, &DamagedFile{f, fmt.Errorf("%d bytes long, and was uploaded with %d", f.Size, v.Size)}
		case depth == Full, !trusted(f) && (seen || depth >= Spot):
			due = append(due, f)
		case depth == Spot && f.Size <= budget:
			due, budget = append(due, f), budget-f.Size
		case depth == Routine:
			if late := time.Since(v.read) - min(time.Duration(f.Size/scrubRate)*time.Second, scrubPeriod); late > overdue {
				oldest, overdue = f, late
			}
		}
	}
	if overdue > 0 {
		due = append(due, oldest)
	}
	slices.SortFunc(due, func(a, b File) int { return strings.Compare(a.Key, b.Key) })
	return slices.CompactFunc(due, func(a, b File) bool { return a.Key == b.Key }), nil
}

// reconcile forgets deleted files, and adds the time to those that were read by name. The caller holds a.mu.
func (a *Auditor) reconcile(files []File, listed time.Time) {
	present := map[string]bool{}
	for _, f := range files {
		present[f.Key] = true
		if v, ok := a.known[f.Key]; ok && v.Modified.IsZero() && !f.Modified.After(v.read) {
			v.Modified = f.Modified
			a.known[f.Key] = v
		}
	}
	maps.DeleteFunc(a.known, func(key string, v Verified) bool { return !present[key] && v.read.Before(listed) })
}
