package replica

import (
	"bytes"
	"context"
	"errors"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/holdfast-db/holdfast/internal/infra/bucket"
)

// A bucket with versions keeps an index entry for each deleted key and each overwritten object, and a
// listing reads all those that it passes. This file keeps the routine listings away from them.

const (
	// indexDir has a key that is written once for each record in hostsDir and notifiersDir, which are overwritten all day.
	indexDir = controlDir + "index/"
	// indexRefresh is the silence after which a host stores its key again, because it may have been forgotten.
	indexRefresh = 30 * time.Minute

	slowRecords = 500 * time.Millisecond  // that old versions may add to a listing of records
	slowEpoch   = 2500 * time.Millisecond // that deleted increments may add to Litestream's listings
)

// firstIncrement returns the TXID below which an epoch has no increments left, or 0.
func (r *Replica) firstIncrement(epoch uint64) uint64 {
	r.root.mu.Lock()
	defer r.root.mu.Unlock()
	return r.root.firstIncrements[r.prefix+Dir(epoch)]
}

func (r *Replica) noteFirstIncrement(epoch, txid uint64) {
	r.root.mu.Lock()
	defer r.root.mu.Unlock()
	dir := r.prefix + Dir(epoch)
	r.root.firstIncrements[dir] = max(r.root.firstIncrements[dir], txid)
}

// listLevels lists an epoch's files from its first increment on. Level 0 sorts first, and nearly all deleted keys are there.
func (r *Replica) listLevels(ctx context.Context, epoch uint64) ([]File, error) {
	if first := r.firstIncrement(epoch); first > 0 {
		files, err := r.listFiles(ctx, r.levels(epoch), r.beforeIncrement(Position{epoch, first}))
		if err != nil || lowestIncrement(files) > 0 { // Litestream keeps its last one, so the bucket was otherwise set back
			return files, err
		}
	}
	return r.listFiles(ctx, r.levels(epoch), "")
}

// listRecent is listLevels for counting. The heartbeats of earlier releases name no first increment, so it may leave some out there.
func (r *Replica) listRecent(ctx context.Context, last Position) ([]File, error) {
	const usuallyKept = 4000
	if r.firstIncrement(last.Epoch) == 0 && last.TXID > usuallyKept {
		return r.listFiles(ctx, r.levels(last.Epoch), r.beforeIncrement(Position{last.Epoch, last.TXID - usuallyKept}))
	}
	return r.listLevels(ctx, last.Epoch)
}

// beforeIncrement returns a key between the increment that leads to p and the one before it.
func (r *Replica) beforeIncrement(p Position) string {
	return strings.TrimSuffix(r.Increment(p).Key, ".ltx")
}

// lowestIncrement returns the first TXID in level 0 of sorted files, or 0.
func lowestIncrement(files []File) uint64 {
	for _, f := range files {
		if f.Level == 0 {
			return f.Min
		}
	}
	return 0
}

// learnFirstIncrement lets later listings skip the increments that files lack, if a restore does not need those.
func (r *Replica) learnFirstIncrement(epoch uint64, files []File) {
	if lastTXID(restorable(files, math.MaxUint64)) == lastTXID(files) {
		r.noteFirstIncrement(epoch, lowestIncrement(files))
	}
}

// shareListings adds to a heartbeat what spares its readers the costly listings.
func (r *Replica) shareListings(epoch uint64, h *Heartbeat) {
	h.FirstTXID, h.Indexed = r.firstIncrement(epoch), r.indexed.Load()
	h.Streams = slices.Clone(h.Streams)
	for i, s := range h.Streams {
		h.Streams[i].FirstTXID = r.Streams(s.Epoch).firstIncrement(s.Number)
	}
}

// adoptListings is the reader's side of shareListings.
func (r *Replica) adoptListings(epoch uint64, h Heartbeat) {
	r.noteFirstIncrement(epoch, h.FirstTXID)
	for _, s := range h.Streams {
		r.Streams(s.Epoch).noteFirstIncrement(s.Number, s.FirstTXID)
	}
	if h.Indexed {
		r.indexed.Store(true)
	}
}

// IsAged reports whether deleted increments slow down the listings of Litestream, which cannot skip them. p is a recent position.
func (r *Replica) IsAged(ctx context.Context, p Position) bool {
	level := r.levels(p.Epoch) + "0/"
	return r.isSlower(ctx, listing{level, ""}, listing{level, r.beforeIncrement(p)}, slowEpoch)
}

type listing struct{ prefix, after string }

// isSlower reports whether one listing takes longer than another by margin, twice in a row.
// A bucket that stalls, or that is slow as a whole, does not count.
func (r *Replica) isSlower(ctx context.Context, suspect, control listing, margin time.Duration) bool {
	answers := func(l listing, limit time.Duration) bool {
		ctx, cancel := context.WithTimeout(ctx, limit)
		defer cancel()
		_, err := r.plain.ListFirst(ctx, l.prefix, l.after, 1000)
		return err == nil
	}
	if answers(suspect, margin) {
		return false
	}
	for range 2 {
		began := time.Now()
		if !answers(control, RequestTimeout) || answers(suspect, margin+2*time.Since(began)) {
			return false
		}
	}
	return ctx.Err() == nil
}

func indexKey(key string) string { return indexDir + strings.TrimPrefix(key, controlDir) }

// addToIndex accompanies each write of a host's record. It sends a request only the first time, and after a long silence.
func (r *Replica) addToIndex(ctx context.Context, key string) {
	r.mu.Lock()
	due := time.Since(r.inIndex[key]) > indexRefresh
	r.mu.Unlock()
	if due {
		err := r.Put(ctx, indexKey(key), bytes.NewReader([]byte{'\n'}))
		if err != nil && !errors.Is(err, bucket.ErrDenied) { // the next record tries again
			return
		}
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.inIndex[key] = time.Now()
}

// nodesIn lists the nodes that have a record in dir.
func (r *Replica) nodesIn(ctx context.Context, dir string) ([]string, error) {
	if r.indexed.Load() {
		dir = indexKey(dir)
	}
	return r.listNodes(ctx, dir)
}

// IndexIfAged has all hosts list the index from now on, if old versions slow down the listing of their records.
// Earlier releases do not write the index, so it is not used sooner, and their hosts are first added to it.
func (r *Replica) IndexIfAged(ctx context.Context) {
	isAged := func(dir string) bool {
		return r.isSlower(ctx, listing{dir, ""}, listing{indexKey(dir), ""}, slowRecords)
	}
	dirs := []string{hostsDir, notifiersDir}
	if r.indexed.Load() || !slices.ContainsFunc(dirs, isAged) {
		return
	}
	for _, dir := range dirs {
		nodes, _ := r.listNodes(ctx, dir) // if that is no longer possible, the index is all that there is
		for _, node := range nodes {
			r.addToIndex(ctx, dir+node+".json")
		}
	}
	if ctx.Err() == nil {
		r.indexed.Store(true)
	}
}

func (r *Replica) listNodes(ctx context.Context, dir string) (nodes []string, err error) {
	objects, err := r.List(ctx, dir, "")
	for _, o := range objects {
		if node, ok := strings.CutSuffix(strings.TrimPrefix(o.Key, dir), ".json"); ok {
			nodes = append(nodes, node)
		}
	}
	return nodes, err
}
