package sqlite

import (
	"context"
	"errors"
	"fmt"
	"path"
	"strings"
	"time"

	"github.com/holdfast-db/holdfast/internal/lab/setup"
)

// A position is a Litestream transaction id. The lab reads it from the names of LTX
// files, on the primary and on the S3 server, and so sends no requests of its own.

// highestTXID returns the highest id in file names of the form MIN-MAX.ltx.
func highestTXID(names []string) (highest setup.Position) {
	for _, name := range names {
		var from, to setup.Position
		if _, err := fmt.Sscanf(name, "%x-%x.ltx", &from, &to); err == nil {
			highest = max(highest, to)
		}
	}
	return highest
}

func (r *replicated) ArchiveEnv() setup.ArchiveEnv {
	return setup.ArchiveEnv{Bucket: r.env.Archive.Bucket, Spare: r.spare.Host}
}

// Written trails the last commit by up to one interval.
func (r *replicated) Written(ctx context.Context) (setup.Position, error) {
	names, err := setup.Shell(ctx, r.primary.Host, `find "$1" -ignore_readdir_race -name '*.ltx' -printf '%f\n'`, path.Dir(r.primary.Path))
	return highestTXID(strings.Fields(names)), err
}

func (r *replicated) Archived(ctx context.Context) (setup.Position, error) {
	return r.uploaded(ctx, "*.ltx")
}

func (r *replicated) uploaded(ctx context.Context, pattern string) (setup.Position, error) {
	names, err := r.s3.Find(ctx, r.prefix(), "-path", pattern, "-printf", `%f\n`)
	return highestTXID(names), err
}

// RequestArchive waits for two new LTX files, because the first may have been begun before the call.
func (r *replicated) RequestArchive(ctx context.Context) (setup.Position, error) {
	at, err := r.Written(ctx)
	for i := 0; i < 2 && err == nil; i++ {
		if _, err := r.mark(ctx); err != nil {
			return 0, err
		}
		before := at
		err = r.await(ctx, "Litestream has read the WAL", func(ctx context.Context) (_ bool, err error) {
			at, err = r.Written(ctx)
			return at > before, err
		})
	}
	return at, err
}

func (r *replicated) awaitFile(ctx context.Context, what, pattern string) error {
	return r.await(ctx, what, func(ctx context.Context) (bool, error) {
		at, err := r.uploaded(ctx, pattern)
		return at > 0, err
	})
}

// awaitReplica waits for the first LTX file, which holds the whole database.
func (r *replicated) awaitReplica(ctx context.Context) error {
	return r.awaitFile(ctx, "the bucket has the database", "*.ltx")
}

// awaitCompaction keeps the first compaction and snapshot, which copy the whole database, out of the measurement.
func (r *replicated) awaitCompaction(ctx context.Context) error {
	if r.tuning.SizeMB == 0 {
		return nil
	}
	if err := r.awaitFile(ctx, "Litestream has compacted the first upload", "*/0001/*.ltx"); err != nil {
		return err
	}
	return r.awaitFile(ctx, "Litestream has taken a snapshot", "*/0009/*.ltx")
}

// Restore discards a standby first. The restored copy becomes the primary.
func (r *replicated) Restore(ctx context.Context) (time.Duration, error) {
	if err := r.spare.reset(ctx, r.s3); err != nil {
		return 0, err
	}
	ctx, cancel := r.within(ctx)
	defer cancel()
	began := time.Now()
	r.restoreFailed = r.tool.restore(ctx, r.spare)
	if r.restoreFailed == nil {
		r.restoreFailed = r.spare.Open(ctx)
	}
	r.primary, r.spare = r.spare, r.primary
	return time.Since(began), r.restoreFailed
}

func (r *replicated) Usage(ctx context.Context) (setup.BucketUsage, error) {
	requests, logErr := r.s3.Requests(ctx)
	size, err := r.s3.Size(ctx, r.prefix())
	return setup.BucketUsage{Bytes: size, Requests: requests - r.baseline.Requests, Since: r.baseline.Since}, errors.Join(logErr, err)
}
