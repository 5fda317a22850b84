package buckettest

import (
	"context"
	"io"
	"sync/atomic"

	"github.com/holdfast-db/holdfast/internal/infra/bucket"
)

// Op is a kind of request.
type Op string

// The requests of a bucket.
const (
	OpPut    Op = "put"
	OpGet    Op = "get"
	OpList   Op = "list"
	OpDelete Op = "delete"
)

// Hook runs before a request. An error fails the request.
type Hook func(op Op, key string) error

// Faulty passes requests to a real bucket unless its hook fails them.
type Faulty struct {
	bucket.Bucket
	hook atomic.Pointer[Hook]
}

// SetHook replaces the hook; nil removes it.
func (f *Faulty) SetHook(h Hook) { f.hook.Store(&h) }

func (f *Faulty) before(op Op, key string) error {
	if h := f.hook.Load(); h != nil && *h != nil {
		return (*h)(op, key)
	}
	return nil
}

func (f *Faulty) Put(ctx context.Context, key string, body io.Reader) error {
	if err := f.before(OpPut, key); err != nil {
		return err
	}
	return f.Bucket.Put(ctx, key, body)
}

func (f *Faulty) Get(ctx context.Context, key string) (io.ReadCloser, error) {
	if err := f.before(OpGet, key); err != nil {
		return nil, err
	}
	return f.Bucket.Get(ctx, key)
}

func (f *Faulty) List(ctx context.Context, prefix, after string) ([]bucket.Object, error) {
	if err := f.before(OpList, prefix); err != nil {
		return nil, err
	}
	return f.Bucket.List(ctx, prefix, after)
}

func (f *Faulty) ListFirst(ctx context.Context, prefix, after string, n int) ([]bucket.Object, error) {
	if err := f.before(OpList, prefix); err != nil {
		return nil, err
	}
	return f.Bucket.ListFirst(ctx, prefix, after, n)
}

func (f *Faulty) Delete(ctx context.Context, keys ...string) error {
	for _, key := range keys {
		if err := f.before(OpDelete, key); err != nil {
			return err
		}
	}
	return f.Bucket.Delete(ctx, keys...)
}
