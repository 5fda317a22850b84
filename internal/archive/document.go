package archive

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"
	"sync"

	"github.com/holdfast-db/holdfast/internal/infra/bucket"
)

// readDocument returns the decoded contents of a small object.
func (a *Archive) readDocument(ctx context.Context, f File) (data []byte, err error) {
	err = a.Read(ctx, f, func(r io.Reader) error {
		if data, err = io.ReadAll(io.LimitReader(r, maxDocument)); len(data) == maxDocument {
			return Corrupt(f.Key, errors.New("larger than 16 MB"))
		}
		return err
	})
	return data, err
}

// readAhead downloads small objects in parallel. It returns a copy of a whose reads of them need no request.
func (a *Archive) readAhead(ctx context.Context, keys []string) *Archive {
	ahead := &downloaded{Bucket: a.Bucket, keys: keys, bodies: make([][]byte, len(keys)), errs: make([]error, len(keys))}
	var downloads sync.WaitGroup
	for i, key := range keys {
		downloads.Go(func() {
			body, err := a.Bucket.Get(ctx, key)
			if err == nil {
				ahead.bodies[i], err = io.ReadAll(io.LimitReader(body, maxDocument))
				_ = body.Close()
			}
			ahead.errs[i] = err
		})
	}
	downloads.Wait()
	copied := *a
	copied.Bucket = ahead
	return &copied
}

// downloaded is a bucket with the outcomes of some downloads.
type downloaded struct {
	bucket.Bucket
	keys   []string
	bodies [][]byte
	errs   []error
}

func (d *downloaded) Get(ctx context.Context, key string) (io.ReadCloser, error) {
	i := slices.Index(d.keys, key)
	if i < 0 {
		return d.Bucket.Get(ctx, key)
	}
	if d.errs[i] != nil {
		return nil, d.errs[i]
	}
	return io.NopCloser(bytes.NewReader(d.bodies[i])), nil
}

// formatVersion is the version of everything under holdfast/.
const formatVersion = 1

// envelope wraps each JSON document. The checksum covers the version too, so
// that a flipped bit is not mistaken for a newer format.
type envelope struct {
	Format int             `json:"format"`
	SHA256 string          `json:"sha256"`
	Data   json.RawMessage `json:"data"`
}

func (e envelope) checksum() string { return checksum(fmt.Appendf(nil, "%d\n%s", e.Format, e.Data)) }

func encodeJSON[T any](value T) ([]byte, error) {
	data, err := json.Marshal(value)
	if err != nil {
		return nil, err
	}
	e := envelope{Format: formatVersion, Data: data}
	e.SHA256 = e.checksum()
	return json.Marshal(e)
}

func putJSON[T any](ctx context.Context, a *Archive, key string, value T) error {
	data, err := encodeJSON(value)
	if err != nil {
		return err
	}
	return a.Bucket.Put(ctx, key, bytes.NewReader(data))
}

func getJSON[T any](ctx context.Context, a *Archive, key string) (value T, err error) {
	data, err := a.readDocument(ctx, File{Key: key})
	if err != nil {
		return value, err
	}
	var e envelope
	switch err := json.Unmarshal(data, &e); {
	case err != nil:
		return value, Corrupt(key, err)
	case e.SHA256 != e.checksum():
		return value, Corrupt(key, errChecksum)
	case e.Format > formatVersion:
		return value, fmt.Errorf("%s/%s has format %d, and this version reads format %d: upgrade holdfast", a.URL(), key, e.Format, formatVersion)
	}
	if err := json.Unmarshal(e.Data, &value); err != nil {
		return value, Corrupt(key, err)
	}
	return value, nil
}
