package bucket

import (
	"context"
	"io"
	"strings"
)

// Sub returns the part of b under the directory dir.
func Sub(b Bucket, dir string) Bucket {
	if dir = strings.Trim(dir, "/"); dir == "" {
		return b
	}
	return sub{b, dir + "/"}
}

type sub struct {
	parent Bucket
	prefix string
}

func (s sub) URL() string { return s.parent.URL() + "/" + strings.TrimSuffix(s.prefix, "/") }

func (s sub) Put(ctx context.Context, key string, body io.Reader) error {
	return s.parent.Put(ctx, s.prefix+key, body)
}

func (s sub) Get(ctx context.Context, key string) (io.ReadCloser, error) {
	return s.parent.Get(ctx, s.prefix+key)
}

func (s sub) List(ctx context.Context, prefix, after string) ([]Object, error) {
	return s.trim(s.parent.List(ctx, s.prefix+prefix, s.after(after)))
}

func (s sub) ListFirst(ctx context.Context, prefix, after string, n int) ([]Object, error) {
	return s.trim(s.parent.ListFirst(ctx, s.prefix+prefix, s.after(after), n))
}

func (s sub) after(key string) string {
	if key == "" {
		return ""
	}
	return s.prefix + key
}

func (s sub) trim(objects []Object, err error) ([]Object, error) {
	for i := range objects {
		objects[i].Key = strings.TrimPrefix(objects[i].Key, s.prefix)
	}
	return objects, err
}

func (s sub) Delete(ctx context.Context, keys ...string) error {
	full := make([]string, len(keys))
	for i, key := range keys {
		full[i] = s.prefix + key
	}
	return s.parent.Delete(ctx, full...)
}
