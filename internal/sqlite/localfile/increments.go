package localfile

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"os"
	"sync"

	"github.com/holdfast-db/holdfast/internal/infra/bucket"
	"github.com/holdfast-db/holdfast/internal/sqlite/dbfile"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
)

const (
	parallelDownloads = 16
	batchFiles        = 64
	batchBytes        = 128 << 20
	maxIncrement      = 128 << 20 // a larger one is left to a restore, which locks readers out only for changed pages
)

// Unbounded is the limit of an advance that goes as far as the bucket does.
const Unbounded = math.MaxUint64

// ErrGap means that the increments in the bucket cannot bring the standby up to date.
var ErrGap = errors.New("the next increment is unusable")

// increment is a verified download in an unlinked file.
type increment struct {
	spool *os.File
	size  int64
	err   error
}

// Advance applies increments until it reaches limit or the next one does not exist.
// The more it finds, the more it requests at once, so a slow bucket does not leave it behind.
func (c *FileCopy) Advance(ctx context.Context, limit uint64) error {
	var batch []increment
	var size int64
	for found := uint64(0); ; {
		next := c.Dir.Position.TXID + uint64(len(batch)) + 1
		count := min(max(found, 1), parallelDownloads)
		if limit != Unbounded {
			count = min(max(limit+1, next)-next, parallelDownloads)
		}
		if size > batchBytes/8 {
			count = min(count, 2)
		}
		var err error
		for _, i := range c.download(ctx, next, count) {
			if err = cmp.Or(err, i.err); err != nil {
				_ = i.spool.Close()
				continue
			}
			batch, size, found = append(batch, i), size+i.size, found+1
		}
		last := err != nil || count == 0
		if last || len(batch) >= batchFiles || size >= batchBytes {
			if err := c.apply(batch); err != nil {
				return err
			}
			batch, size = nil, 0
		}
		if errors.Is(err, bucket.ErrNotFound) {
			return nil
		} else if last {
			return err
		}
	}
}

// apply applies a run of increments as one transaction, and closes them.
func (c *FileCopy) apply(batch []increment) error {
	var files []*io.SectionReader
	for _, i := range batch {
		defer i.spool.Close()
		files = append(files, io.NewSectionReader(i.spool, 0, i.size))
	}
	if len(files) == 0 {
		return nil
	}
	next := c.Dir.State
	next.Position.TXID += uint64(len(files))
	return c.update(next, func() error {
		applied, err := c.file.Apply(files)
		if err == nil {
			c.upload.At, c.upload.Changed = applied.At, append(c.upload.Changed, applied.Changed...)
		}
		return err
	})
}

// download fetches count increments of the standby's epoch in parallel.
func (c *FileCopy) download(ctx context.Context, first, count uint64) []increment {
	all := make([]increment, count)
	var requests sync.WaitGroup
	for n := range count {
		requests.Go(func() {
			i, p := &all[n], replica.Position{Epoch: c.Dir.Position.Epoch, TXID: first + n}
			key := c.Replica.Increment(p).Key
			i.err = c.Replica.Download(ctx, key, func(body io.Reader) (err error) {
				if i.spool, err = c.Dir.TempFile(); err != nil {
					return err
				}
				if i.size, err = io.Copy(i.spool, io.LimitReader(body, maxIncrement)); err != nil {
					return err
				}
				if i.size == maxIncrement {
					return fmt.Errorf("%w: %s is larger than %d MB", ErrGap, key, maxIncrement>>20)
				}
				if err := dbfile.VerifyLTX(io.NewSectionReader(i.spool, 0, i.size), p.TXID); err != nil {
					return fmt.Errorf("%w: %s: %w", ErrGap, key, err)
				}
				return nil
			})
			if errors.Is(i.err, replica.ErrDamaged) { // it cannot be decrypted
				i.err = fmt.Errorf("%w: %w", ErrGap, i.err)
			}
		})
	}
	requests.Wait()
	return all
}
