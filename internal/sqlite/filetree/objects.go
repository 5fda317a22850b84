package filetree

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/holdfast-db/holdfast/internal/infra/bucket"
)

const (
	objectsDir = "contents/"
	// transferLimit bounds the transfer of one part.
	transferLimit = 3 * time.Minute
	// parallel is the number of files that are transferred at once.
	parallel = 16
	// smallPart is the size up to which a request without an answer is sent again at once.
	smallPart = 256 << 10
)

var errWrongContents = errors.New("the bucket's copy has other contents")

// Objects is the place of the files' contents. Object names are random, so they tell nothing and are never used again.
type Objects struct {
	// Both are the replica's bucket. Small repeats requests that get no answer, and Large does not.
	Small, Large bucket.Bucket
}

func keyOf(object string) string { return objectsDir + object[:2] + "/" + object }

// put stores a part of a file, and reads it back.
func (o Objects) put(ctx context.Context, p Part, data []byte) error {
	ctx, cancel := context.WithTimeout(ctx, transferLimit)
	defer cancel()
	to := o.Large
	if p.Size <= smallPart {
		to = o.Small
	}
	if err := to.Put(ctx, keyOf(p.Object), bytes.NewReader(data)); err != nil {
		return err
	}
	return o.get(ctx, p, io.Discard)
}

// get downloads and verifies a part.
func (o Objects) get(ctx context.Context, p Part, to io.Writer) error {
	ctx, cancel := context.WithTimeout(ctx, transferLimit)
	defer cancel()
	body, err := o.Small.Get(ctx, keyOf(p.Object))
	if err != nil {
		return err
	}
	defer func() { _ = body.Close() }()
	found, err := hashPart(io.TeeReader(body, to), p.Size)
	if errors.Is(err, io.EOF) || err == nil && !p.equal(found) {
		return fmt.Errorf("%s: %w", keyOf(p.Object), errWrongContents)
	}
	return err
}

// Verify downloads the current files of j, and returns the sorted names of those that cannot be restored.
func (o Objects) Verify(ctx context.Context, j Journal) (lost []string, err error) {
	var mu sync.Mutex
	reads, ctx := errgroup.WithContext(ctx)
	reads.SetLimit(parallel)
	for name := range j {
		v := j.current(name)
		if !v.isRegular() {
			continue
		}
		reads.Go(func() error {
			for _, p := range v.Parts {
				if err := o.get(ctx, p, io.Discard); isLost(err) {
					mu.Lock()
					defer mu.Unlock()
					lost = append(lost, name)
					return nil
				} else if err != nil {
					return fmt.Errorf("download %s: %w", name, err)
				}
			}
			return nil
		})
	}
	err = reads.Wait()
	slices.Sort(lost)
	return lost, err
}

// isLost reports whether another attempt to get a part would fail too.
func isLost(err error) bool {
	return errors.Is(err, bucket.ErrNotFound) || errors.Is(err, errWrongContents) || errors.Is(err, bucket.ErrUndecryptable)
}
